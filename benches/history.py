"""Clients that record what was acknowledged, and check every reply against that history.

Each kind of key has one rule:

register   One client writes increasing numbers to it, and all clients read it through any node. A read that starts
           after a write was acknowledged, or after another read saw it, returns that write or a later one.
counter    All clients increment it. No two increments return the same number, and an increment that starts after
           N were acknowledged returns more than N.
swap       Like a counter, but with `gets` and `cas`: no two clients win the same number.
lock       All clients `add` it, and only one wins.

A request that got no reply may have been executed, may be executed later, or may never be. Stale reads caused by
such a late write are counted separately, because they break no guarantee.
"""

import random
import socket
import threading
import time
from collections import Counter

# Longer than the time after which a node returns an error itself.
REQUEST_TIMEOUT_S = 6
STALL_S = 0.1
THINK_TIME_S = 0.002
RETRY_S = 0.01
REGISTERS_PER_CLIENT = 50
COUNTERS = 60
LOCKS_PER_S = 4
SIZES = (0, 50, 900, 9000)
EXAMPLES_MAX = 5
NOT_EXECUTED = (b"SERVER_ERROR not enough live nodes",)


class Refused(Exception):
    """The node says that it did not execute the request."""


class OutcomeUnknown(Exception):
    """The request may or may not have been executed."""


class Connection:
    """One request at a time."""

    def __init__(self, address):
        self.socket = socket.create_connection(address, timeout=REQUEST_TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def line(self):
        line = self.reader.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the node closed the connection")
        return line.rstrip()

    def ask(self, request):
        self.socket.sendall(request)
        return self.line()

    def store(self, verb, key, value, token=b""):
        return self.ask(b"%b %b 0 0 %d%b\r\n%b\r\n" % (verb, key, len(value), token, value))

    def read(self, key):
        """Returns the value and its CAS token (both None for a miss), or the error line."""
        line = self.ask(b"gets %b\r\n" % key)
        if not line.startswith(b"VALUE "):
            return (None, None) if line == b"END" else line
        _, _, _, size, token = line.split()
        value = self.reader.read(int(size) + 2)[:-2]
        if self.line() != b"END":
            raise ConnectionError("malformed reply")
        return value, token


class Register:
    """A key with one writer."""

    def __init__(self, name):
        self.name = name
        # The highest number that a write has attempted, that was acknowledged, and that was read.
        self.attempted = self.acknowledged = self.seen = 0
        self.last_delete = 0
        self.unanswered = set()
        self.has_late_delete = False

    def minimum(self):
        return max(self.acknowledged, self.seen)

    def check(self, number, minimum):
        """Returns the violation that reading this number (None for a miss) amounts to, or None if it is
        valid."""
        if number is None:
            if self.last_delete >= minimum:
                return None
            return "late" if self.has_late_delete else "lost"
        if number > self.attempted:
            return "never written"
        if number < minimum:
            return "late" if number in self.unanswered else "lost"
        self.seen = max(self.seen, number)
        return None


class Tally:
    """A counter that is incremented with `incr` or with `cas`."""

    def __init__(self, name):
        self.name = name
        self.round = 0
        self.lock = threading.Lock()
        self.reset()

    def reset(self):
        """Switches to a fresh key, so that a violation is counted once instead of by every later request."""
        self.round += 1
        self.key = b"%b-%d" % (self.name, self.round)
        self.exists = False
        self.acknowledged = 0
        self.unanswered = 0
        self.won = set()

    def check(self, number, minimum):
        if number in self.won:
            return "won twice"
        self.won.add(number)
        self.acknowledged += 1
        return "count lost" if number <= minimum else None


class History:
    """The state that all clients share."""

    def __init__(self, seed, clients, nodes):
        """`nodes` is a function that returns the nodes which clients may currently use."""
        self.nodes = nodes
        self.stopping = threading.Event()
        self.started_at = time.monotonic()
        self.counts = Counter()
        self.faults = Counter()
        self.errors = Counter()
        self.examples = []
        self.stalls = []
        self.counters = [Tally(b"counter-%d" % number) for number in range(COUNTERS)]
        self.swaps = [Tally(b"swap-%d" % number) for number in range(COUNTERS)]
        self.locks = {}
        self.lock = threading.Lock()
        self.clients = [Client(self, seed, number) for number in range(clients)]
        self.registers = [register for client in self.clients for register in client.registers]
        for client in self.clients:
            client.start()

    def fault(self, what, example):
        with self.lock:
            self.faults[what] += 1
            if len(self.examples) < EXAMPLES_MAX or what not in {kind for _, kind, _ in self.examples}:
                self.examples.append((time.monotonic() - self.started_at, what, example))

    def record_stall(self, seconds, what):
        with self.lock:
            self.stalls = sorted([*self.stalls, (seconds, time.monotonic() - self.started_at, what)], reverse=True)[:EXAMPLES_MAX]

    def await_idle(self, nodes, timeout_s=2 * REQUEST_TIMEOUT_S):
        """Waits until no client has a request in flight to these nodes, which `self.nodes()` must already
        exclude."""
        deadline = time.monotonic() + timeout_s
        while any(client.busy_node in nodes for client in self.clients) and time.monotonic() < deadline:
            time.sleep(THINK_TIME_S)

    def finish(self):
        """Stops the clients, and reads every key through every node."""
        self.stopping.set()
        for client in self.clients:
            client.join()
        for node in self.nodes():
            connection = Connection(node.client)
            for register in self.registers:
                self.check_read(register, connection.read(register.name), register.minimum(), node)
            for tally in (*self.counters, *self.swaps):
                self.check_total(tally, connection.read(tally.key), node)
            connection.close()

    def check_read(self, register, reply, minimum, node):
        if isinstance(reply, bytes):
            return self.fault("unreadable", f"{register.name.decode()} at {node.name}: {reply.decode()}")
        value, _ = reply
        number = None if value is None else int(value.split(b" ")[0])
        if violation := register.check(number, minimum):
            self.fault(violation, f"{register.name.decode()} at {node.name} is {number}, but {minimum} was acknowledged or read")

    def check_total(self, tally, reply, node):
        if not tally.exists:
            return
        count = int(reply[0]) if not isinstance(reply, bytes) and reply[0] is not None else -1
        if not tally.acknowledged <= count <= tally.acknowledged + tally.unanswered:
            example = f"{tally.key.decode()} at {node.name} is {count}: {tally.acknowledged} acknowledged, {tally.unanswered} unanswered"
            self.fault("count wrong", example)


class Client(threading.Thread):
    """Uses one node until a request fails, and then picks another."""

    def __init__(self, history, seed, number):
        super().__init__(daemon=True)
        self.history = history
        self.number = number
        self.random = random.Random(f"{seed} {number}")
        self.registers = [Register(b"register-%d-%d" % (number, key)) for key in range(REGISTERS_PER_CLIENT)]
        self.node = self.connection = self.busy_node = None
        self.saw_frozen_at = 0

    def run(self):
        kinds = (self.write, self.read, self.count, self.swap, self.add)
        while not self.history.stopping.is_set():
            self.random.choices(kinds, (35, 45, 10, 6, 4))[0]()
            time.sleep(THINK_TIME_S)
        self.disconnect()

    def ask(self, what, request):
        """Calls `request` with a connection and returns its reply."""
        history = self.history
        started_at = time.monotonic()
        history.counts[what] += 1
        try:
            self.connect()
            reply = request(self.connection)
        except (OSError, ValueError) as error:
            history.errors[f"{what}: {type(error).__name__}"] += 1
            self.disconnect()
            raise OutcomeUnknown from error
        finally:
            if self.busy_node and self.busy_node.was_frozen_since(started_at):
                self.saw_frozen_at = time.monotonic()
            self.busy_node = None
        self.record_stall(started_at, what)
        if isinstance(reply, bytes) and b"ERROR" in reply[:12]:
            history.errors[f"{what}: {reply.decode()}"] += 1
            raise Refused if reply.startswith(NOT_EXECUTED) else OutcomeUnknown
        return reply

    def connect(self):
        nodes = self.history.nodes()
        if self.node not in nodes:
            self.disconnect()
            self.node = self.random.choice(nodes)
        # Publish the node before checking again: a partition first excludes the node, and then waits on this
        # field.
        self.busy_node = self.node
        if self.node not in self.history.nodes():
            raise ConnectionError("the node is about to be partitioned")
        if self.connection is None:
            self.connection = Connection(self.node.client)

    def record_stall(self, started_at, what):
        """Records a stall, unless the client's own node was frozen."""
        seconds = time.monotonic() - started_at
        if seconds > STALL_S and self.saw_frozen_at < started_at:
            self.history.record_stall(seconds, f"{what} at {self.node.name}")

    def disconnect(self):
        if self.connection:
            self.connection.close()
        self.node = self.connection = None

    def write(self):
        """Retries a write until it is acknowledged, as an application would if a user were waiting for it."""
        register = self.random.choice(self.registers)
        started_at = time.monotonic()
        deletes = self.random.random() < 0.1
        while not self.history.stopping.is_set():
            register.attempted += 1
            number = register.attempted
            if deletes:
                register.last_delete = number
                request = lambda connection: connection.ask(b"delete %b\r\n" % register.name)
            else:
                value = b"%d " % number + b"x" * self.random.choice(SIZES)
                request = lambda connection, value=value: connection.store(b"set", register.name, value)
            try:
                if self.ask("delete" if deletes else "set", request) in (b"STORED", b"DELETED", b"NOT_FOUND"):
                    register.acknowledged = number
                    break
            except Refused:
                pass
            except OutcomeUnknown:
                register.unanswered.add(number)
                register.has_late_delete |= deletes
            time.sleep(RETRY_S)
        self.record_stall(started_at, "a write including retries")

    def read(self):
        register = self.random.choice(self.history.registers)
        minimum = register.minimum()
        try:
            reply = self.ask("get", lambda connection: connection.read(register.name))
        except (Refused, OutcomeUnknown):
            return
        self.history.check_read(register, reply, minimum, self.node)

    def count(self):
        self.tally(self.random.choice(self.history.counters), "incr", self.increment)

    def increment(self, tally):
        return self.ask("incr", lambda connection: connection.ask(b"incr %b 1\r\n" % tally.key))

    def swap(self):
        self.tally(self.random.choice(self.history.swaps), "cas", self.compare_and_swap)

    def compare_and_swap(self, tally):
        try:
            value, token = self.ask("gets", lambda connection: connection.read(tally.key))
        except OutcomeUnknown as error:
            raise Refused from error
        if value is None:
            return b"NOT_FOUND"
        number = b"%d" % (int(value) + 1)
        swap = lambda connection: connection.store(b"cas", tally.key, number, b" " + token)
        return number if self.ask("cas", swap) == b"STORED" else None

    def tally(self, tally, what, change):
        with tally.lock:
            if not tally.exists:
                return self.create_counter(tally)
            key = tally.key
            minimum = tally.acknowledged
        try:
            reply = change(tally)
        except Refused:
            return
        except OutcomeUnknown:
            with tally.lock:
                tally.unanswered += key == tally.key
            return
        with tally.lock:
            if reply is None or key != tally.key:
                return
            violation = tally.check(int(reply), minimum) if reply.isdigit() else f"{what} missed"
            if violation:
                self.history.fault(violation, f"{key.decode()} at {self.node.name}: {reply.decode()} after {minimum} acknowledged")
                tally.reset()

    def create_counter(self, tally):
        """Creates a counter at zero. If the outcome is unknown, switches to a fresh key."""
        try:
            tally.exists = self.ask("set", lambda connection: connection.store(b"set", tally.key, b"0")) == b"STORED"
        except (Refused, OutcomeUnknown):
            tally.reset()

    def add(self):
        key = b"lock-%d" % int((time.monotonic() - self.history.started_at) * LOCKS_PER_S)
        try:
            reply = self.ask("add", lambda connection: connection.store(b"add", key, b"%d" % self.number))
        except (Refused, OutcomeUnknown):
            return
        if reply == b"STORED":
            with self.history.lock:
                winner = self.history.locks.setdefault(key, self.number)
            if winner != self.number:
                self.history.fault("two winners", f"{key.decode()}: clients {winner} and {self.number}")
