"""Clients that load a cluster at a steady, modest rate. They run in a separate process, so that the driver's own
work doesn't show up in their latencies.

They check every reply. Keys are stored beforehand and never deleted, so a miss is a fault. Each write of a key has
a higher version than the last, so reading a version below the acknowledged one means that a write was lost."""

import asyncio
import multiprocessing
import random
import time
from array import array
from collections import Counter

from measure import Failed

# The request timeout is longer than the 5 s after which a node returns an error itself.
REQUEST_TIMEOUT_S = 8
CONNECT_TIMEOUT_S = 1
RETRY_HOME_S = 0.5
PIPELINE_DEPTH = 200
KEYS_PER_READ = 100
EXAMPLES_MAX = 5
VALUE_BYTES = 100
CLIENTS = 10
# The request rate of the sweeper, which uses multigets to catch faults that single reads would miss. Its
# requests don't count towards the latencies.
SWEEPS_PER_S = 100
ERRORS = (b"SERVER_ERROR", b"CLIENT_ERROR", b"ERROR")


def key(number):
    return b"key-%08d" % number


KEY_BYTES = len(key(0))


def value(number, version):
    """A value that contains its key's number and its version, so that a reader can check it."""
    return (b"%d %d " % (number, version)).ljust(VALUE_BYTES, b".")


class Disconnected(Exception):
    """The connection closed before the reply, so the request may or may not have been executed."""


class TimedOut(Exception):
    """No reply arrived in time, so the request may or may not have been executed."""


class Connection(asyncio.Protocol):
    """One request, or one pipeline, at a time."""

    def __init__(self):
        self.buffer = bytearray()
        self.lines = 0
        self.waiting = None
        self.transport = None
        self.done_at = 0.0

    @classmethod
    async def connect(cls, address):
        host, port = address.rsplit(":", 1)
        connecting = asyncio.get_running_loop().create_connection(cls, host, int(port))
        return (await asyncio.wait_for(connecting, CONNECT_TIMEOUT_S))[1]

    def connection_made(self, transport):
        self.transport = transport

    def is_open(self):
        return not self.transport.is_closing()

    def data_received(self, data):
        self.buffer += data
        if self.waiting and self.is_complete():
            # Take the time here, so that the latency excludes the delay until the waiting task wakes up.
            self.done_at = time.monotonic()
            reply = bytes(self.buffer)
            self.buffer = bytearray()
            self.complete(lambda waiting: waiting.set_result(reply))

    def is_complete(self):
        if not self.buffer.endswith(b"\r\n"):
            return False
        if self.lines:
            return self.buffer.count(b"\n") >= self.lines
        last = self.buffer[self.buffer.rfind(b"\n", 0, -1) + 1:]
        return last.startswith((b"END", *ERRORS))

    def connection_lost(self, _):
        self.complete(lambda waiting: waiting.set_exception(Disconnected()))

    def time_out(self):
        self.complete(lambda waiting: waiting.set_exception(TimedOut()))
        # A late reply would be mistaken for the reply to the next request.
        self.transport.abort()

    def complete(self, resolve):
        waiting = self.waiting
        self.waiting = None
        if waiting and not waiting.done():
            resolve(waiting)

    async def ask(self, request, lines=0):
        """Sends a request and returns a reply of `lines` lines, or the complete reply to a get if `lines` is
        0."""
        loop = asyncio.get_running_loop()
        self.lines = lines
        self.waiting = loop.create_future()
        timer = loop.call_later(REQUEST_TIMEOUT_S, self.time_out)
        try:
            self.transport.write(request)
            return await self.waiting
        finally:
            timer.cancel()


class Measurements:
    """What the clients observed since the last collection, with the arrival time of each reply."""

    def __init__(self):
        self.began = time.monotonic()
        self.counts = Counter()
        self.errors = Counter()
        self.examples = []
        # Latencies from the time of sending, and from the time a request was due. The latter include the
        # requests that a slow reply held up, which corrects for coordinated omission.
        self.done_at = array("d")
        self.took = array("d")
        self.due_done_at = array("d")
        self.due_took = array("d")

    def record_latency(self, sent_at, due, interval, done_at):
        self.done_at.append(done_at)
        self.took.append(done_at - sent_at)
        self.due_done_at.append(done_at)
        self.due_took.append(done_at - sent_at)
        while (due := due + interval) < done_at:
            self.due_done_at.append(done_at)
            self.due_took.append(done_at - due)

    def fault(self, what, example):
        self.counts[what] += 1
        if len(self.examples) < EXAMPLES_MAX:
            self.examples.append(f"{what}: {example}")


class Items:
    """Reads and writes of many keys, each of which is written by one client at a time."""

    def __init__(self, count, reads):
        self.count = count
        self.reads = reads
        self.attempted = array("I", [1]) * count
        self.acknowledged = array("I", [0]) * count
        self.being_written = set()

    async def fill(self, connections):
        await distribute(connections, range(0, self.count, PIPELINE_DEPTH), self.fill_batch)

    async def fill_batch(self, connection, first):
        numbers = range(first, min(first + PIPELINE_DEPTH, self.count))
        sets = (b"set %b 0 0 %d\r\n%b\r\n" % (key(n), VALUE_BYTES, value(n, 1)) for n in numbers)
        reply = await connection.ask(b"".join(sets), len(numbers))
        if reply.count(b"STORED\r\n") != len(numbers):
            wrong = next(line for line in reply.split(b"\r\n") if line != b"STORED")
            raise Failed(f"cannot fill the cluster: {wrong.decode()}")
        for number in numbers:
            self.acknowledged[number] = 1

    async def send_one(self, ask, measurements, node):
        number = random.randrange(self.count)
        while number in self.being_written:
            number = random.randrange(self.count)
        if random.random() < self.reads:
            await self.read(ask, measurements, node, number)
        else:
            await self.write(ask, measurements, number)

    async def write(self, ask, measurements, number):
        measurements.counts["writes"] += 1
        self.attempted[number] += 1
        version = self.attempted[number]
        self.being_written.add(number)
        try:
            request = b"set %b 0 0 %d\r\n%b\r\n" % (key(number), VALUE_BYTES, value(number, version))
            reply = await ask(request, 1)
        finally:
            self.being_written.discard(number)
        if reply == b"STORED\r\n":
            self.acknowledged[number] = version
        elif reply:
            measurements.errors[reply.strip().decode()] += 1

    async def read(self, ask, measurements, node, number):
        measurements.counts["reads"] += 1
        acknowledged = self.acknowledged[number]
        reply = await ask(b"get %b\r\n" % key(number), 0)
        if reply is None:
            return
        if reply.startswith(ERRORS):
            measurements.errors[reply.strip().decode()] += 1
        elif reply == b"END\r\n":
            measurements.fault("misses", f"{key(number).decode()} at {node}")
        elif not self.is_valid(number, acknowledged, reply.split(b"\r\n")[1]):
            measurements.fault("stale", f"{key(number).decode()} at {node}, acknowledged {acknowledged}: {reply[:60]}")

    async def sweep(self, ask, measurements, node, first):
        """Reads a batch of keys starting at `first`, and returns where the next batch starts."""
        numbers = range(first, min(first + KEYS_PER_READ, self.count))
        acknowledged = self.acknowledged[numbers.start:numbers.stop]
        reply = await ask(b"get %b\r\n" % b" ".join(map(key, numbers)), 0)
        if reply is not None and reply.startswith(ERRORS):
            measurements.errors[reply.strip().decode()] += 1
        elif reply is not None:
            measurements.counts["reads"] += len(numbers)
            found = parse_values(reply)
            for number, minimum in zip(numbers, acknowledged):
                stored = found.get(key(number))
                if stored is None:
                    measurements.fault("misses", f"{key(number).decode()} at {node}, in a multiget")
                elif not self.is_valid(number, minimum, stored):
                    measurements.fault("stale", f"{key(number).decode()} at {node}, acknowledged {minimum}: {stored[:40]}")
        return numbers.stop % self.count

    def is_valid(self, number, acknowledged, stored):
        fields = stored.split(b" ", 2)
        return len(stored) == VALUE_BYTES and int(fields[0]) == number and acknowledged <= int(fields[1]) <= self.attempted[number]

    async def verify(self, connections):
        """Reads every key. Keys that a multiget misses are retried individually."""
        found = Counter(keys=self.count)
        await distribute(connections, range(0, self.count, KEYS_PER_READ), self.verify_batch, found)
        return dict(found)

    async def verify_batch(self, connection, first, found):
        numbers = range(first, min(first + KEYS_PER_READ, self.count))
        acknowledged = self.acknowledged[numbers.start:numbers.stop]
        values = parse_values(await connection.ask(b"get %b\r\n" % b" ".join(map(key, numbers))))
        for number, minimum in zip(numbers, acknowledged):
            stored = values.get(key(number))
            if stored is None:
                stored = await self.verify_single(connection, number, found)
            if stored is not None and not self.is_valid(number, minimum, stored):
                found["stale"] += 1

    async def verify_single(self, connection, number, found):
        """Tells a miss from an error, because a multiget reports an unreachable key as a miss."""
        reply = await connection.ask(b"get %b\r\n" % key(number))
        if reply.startswith(b"VALUE "):
            found["at_second_try"] += 1
            return reply.split(b"\r\n")[1]
        found["unanswered" if reply.startswith(ERRORS) else "missing"] += 1
        return None


def parse_values(reply):
    """The values in the reply to a get, by key."""
    lines = reply.split(b"\r\n")
    return dict(zip((line.split(b" ")[1] for line in lines[0:-2:2]), lines[1:-2:2]))


class Counters:
    """Increments of a few counters, by several clients at a time."""

    def __init__(self, count):
        self.count = count
        self.acknowledged = [0] * count
        self.unknown = [0] * count
        self.seen = [set() for _ in range(count)]

    async def fill(self, connections):
        for number in range(self.count):
            if await connections[0].ask(b"set %b 0 0 1\r\n0\r\n" % key(number), 1) != b"STORED\r\n":
                raise Failed("cannot store a counter")

    async def send_one(self, ask, measurements, node):
        number = random.randrange(self.count)
        measurements.counts["increments"] += 1
        self.unknown[number] += 1
        reply = await ask(b"incr %b 1\r\n" % key(number), 1)
        if reply is None:
            return
        if reply.startswith(ERRORS):
            measurements.errors[reply.strip().decode()] += 1
            return
        self.unknown[number] -= 1
        if not reply.strip().isdigit():
            measurements.fault("misses", f"{key(number).decode()} at {node}: {reply.strip().decode()}")
            return
        self.acknowledged[number] += 1
        if int(reply) in self.seen[number]:
            measurements.fault("told_twice", f"{key(number).decode()} at {node}: {int(reply)}")
        self.seen[number].add(int(reply))

    async def verify(self, connections):
        """Reads every counter through every node, and returns the worst result."""
        acknowledged = list(self.acknowledged)
        unknown = list(self.unknown)
        worst = Counter(acknowledged=sum(acknowledged), unknown=sum(unknown), lost=0, too_many=0, missing=0)
        for connection in connections:
            totals = Counter()
            for number in range(self.count):
                reply = await connection.ask(b"get %b\r\n" % key(number))
                if not reply.startswith(b"VALUE "):
                    totals["missing"] += 1
                    totals["lost"] += acknowledged[number]
                    continue
                actual = int(reply.split(b"\r\n")[1])
                totals["lost"] += max(0, acknowledged[number] - actual)
                totals["too_many"] += max(0, actual - acknowledged[number] - unknown[number])
            worst |= totals
        return dict(worst)


async def distribute(connections, pieces, action, *args):
    """Hands each piece of work to whichever connection is free."""
    pieces = iter(pieces)

    async def work(connection):
        for piece in pieces:
            await action(connection, piece, *args)

    await asyncio.gather(*(work(connection) for connection in connections))


class Client:
    """Sends requests to its home node, and fails over to another while that one is unreachable."""

    def __init__(self, clients, index):
        self.clients = clients
        self.index = index
        self.connection = None
        self.node = None
        self.retry_home_at = 0.0

    async def run(self):
        await asyncio.sleep(random.random() * self.interval())
        due = time.monotonic()
        while True:
            due = max(due + self.interval(), time.monotonic())
            await asyncio.sleep(due - time.monotonic())
            await self.clients.running.wait()
            await self.run_once(time.monotonic())

    async def run_once(self, due):
        measurements = self.clients.measurements
        if not await self.ensure_connected():
            measurements.errors["cannot connect to any node"] += 1
            return
        self.clients.in_flight += 1
        try:
            await self.send_next(lambda request, lines: self.ask(request, lines, due), measurements)
        finally:
            self.clients.in_flight -= 1

    async def send_next(self, ask, measurements):
        await self.clients.workload.send_one(ask, measurements, self.node)

    def interval(self):
        return self.clients.interval()

    def record_latency(self, measurements, sent_at, due, done_at):
        measurements.record_latency(sent_at, due, self.interval(), done_at)

    async def ask(self, request, lines, due):
        """Returns the reply. If there is none, counts the failure and returns None."""
        measurements = self.clients.measurements
        sent_at = time.monotonic()
        try:
            reply = await self.connection.ask(request, lines)
        except Disconnected:
            measurements.counts["cut"] += 1
            return None
        except TimedOut:
            measurements.errors["timed out"] += 1
            self.record_latency(measurements, sent_at, due, time.monotonic())
            return None
        self.record_latency(measurements, sent_at, due, self.connection.done_at)
        return reply

    async def ensure_connected(self):
        nodes = self.clients.nodes
        home = nodes[self.index % len(nodes)]
        is_open = self.connection is not None and self.connection.is_open()
        if is_open and self.node in nodes and (self.node == home or time.monotonic() < self.retry_home_at):
            return True
        self.retry_home_at = time.monotonic() + RETRY_HOME_S
        for step in range(len(nodes)):
            node = nodes[(self.index + step) % len(nodes)]
            if is_open and node == self.node:
                return True
            try:
                connection = await Connection.connect(node)
            except (OSError, asyncio.TimeoutError):
                continue
            if self.connection is not None:
                self.connection.transport.close()
            self.connection = connection
            self.node = node
            return True
        return False


class Sweeper(Client):
    """Reads all keys in batches, in an endless loop."""

    def __init__(self, clients):
        super().__init__(clients, 0)
        self.first = 0

    def interval(self):
        return 1 / SWEEPS_PER_S

    def record_latency(self, *_):
        pass

    async def send_next(self, ask, measurements):
        self.first = await self.clients.workload.sweep(ask, measurements, self.node, self.first)


class Clients:
    """All clients, and the commands that the driver can send them."""

    def __init__(self, pipe, workload, nodes, clients, rate):
        self.pipe = pipe
        self.workload = workload
        self.nodes = nodes
        self.rate = rate
        self.measurements = Measurements()
        self.in_flight = 0
        self.clients = [Client(self, index) for index in range(clients)]
        self.sweepers = [Sweeper(self)] if hasattr(workload, "sweep") else []
        self.running = asyncio.Event()

    def interval(self):
        return len(self.clients) / self.rate

    async def handle_commands(self):
        loop = asyncio.get_running_loop()
        commands = asyncio.Queue()
        loop.add_reader(self.pipe.fileno(), self.receive_command, commands)
        tasks = [asyncio.ensure_future(client.run()) for client in (*self.clients, *self.sweepers)]
        while (command := await commands.get()) is not None:
            for task in tasks:
                if task.done():
                    task.result()
            name, *args = command
            try:
                self.pipe.send(("ok", await getattr(self, name)(*args)))
            except (Failed, Disconnected, TimedOut, OSError) as error:
                self.pipe.send(("failed", f"{name}: {error!r}"))

    def receive_command(self, commands):
        try:
            commands.put_nowait(self.pipe.recv())
        except EOFError:
            commands.put_nowait(None)
            asyncio.get_running_loop().remove_reader(self.pipe.fileno())

    async def fill(self):
        return await self.with_connections(self.workload.fill)

    async def verify(self):
        return await self.with_connections(self.workload.verify)

    async def with_connections(self, action):
        connections = [await Connection.connect(node) for node in self.nodes]
        try:
            return await action(connections)
        finally:
            for connection in connections:
                connection.transport.close()

    async def run(self):
        self.running.set()

    async def pause(self):
        """Pauses the clients and waits for the requests in flight."""
        self.running.clear()
        while self.in_flight:
            await asyncio.sleep(0.01)

    async def set_nodes(self, nodes):
        self.nodes = nodes

    async def collect(self):
        """Returns the measurements since the last call, and starts new ones."""
        measurements = self.measurements
        self.measurements = Measurements()
        return {"seconds": self.measurements.began - measurements.began, "cpu_s": time.process_time(), **vars(measurements)}


def serve(pipe, kind, arguments, nodes, clients, rate):
    """The entry point of the client process."""
    workload = {"items": Items, "counters": Counters}[kind](*arguments)

    async def run():
        await Clients(pipe, workload, nodes, clients, rate).handle_commands()

    asyncio.run(run())


class Load:
    """The driver's handle to the client process."""

    def __init__(self, kind, arguments, nodes, rate, clients=CLIENTS):
        # Spawn instead of forking, because the driver has threads.
        spawn = multiprocessing.get_context("spawn")
        self.pipe, child_end = spawn.Pipe()
        self.process = spawn.Process(target=serve, args=(child_end, kind, arguments, nodes, clients, rate), daemon=True)
        self.process.start()
        child_end.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.pipe.close()
        self.process.join(2)
        self.process.kill()
        self.process.join()

    def send(self, command, *args):
        """Sends a command. Call `receive` before sending another one."""
        self.pipe.send((command, *args))

    def receive(self, timeout_s=900):
        try:
            if not self.pipe.poll(timeout_s):
                raise Failed("the client process is not responding")
            status, reply = self.pipe.recv()
        except (EOFError, ConnectionError) as error:
            raise Failed("the client process exited") from error
        if status == "failed":
            raise Failed(f"clients: {reply}")
        return reply

    def ask(self, command, *args):
        self.send(command, *args)
        return self.receive()
