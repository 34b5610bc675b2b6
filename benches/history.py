"""Clients that record what was acknowledged, and check every reply against that history.

Each kind of key has one rule:

register   One client writes increasing numbers to it, and all clients read it through any node. A read that starts
           after a write was acknowledged returns that write or a later one. It uses all kinds of writes, and one
           that finds nothing counts as a delete. Until a write is acknowledged, one copy may have it and another
           not, so a read may be older than an earlier one. Such reads are counted, but break no guarantee.
counter    All clients increment it. No two increments return the same number, and an increment that starts after
           N were acknowledged returns more than N.
swap       Like a counter, but with `gets` and `cas`: no two clients win the same number.
lock       All clients `add` it, and only one wins.

Under real conditions, half of the keys get short TTLs, and one more client keeps the memory full. Any key may then
miss, but it must never return an old value. A counter that misses is created again, and must not go back to an
earlier incarnation. Locks are left out, because an evicted lock has a second winner.

With hot keys, there are only a few registers, and further clients do nothing but read them through all nodes.

A request that got no reply may have been executed, or may still be until its deadline. If such a late write replaces
one that began before that deadline, the stale reads are counted separately, because they break no guarantee.
"""

import contextlib
import math
import random
import socket
import threading
import time
from collections import Counter, namedtuple

# Longer than the time after which a node returns an error itself.
REQUEST_TIMEOUT_S = 6
# A node executes no request that was forwarded longer ago.
DEADLINE_S = 5
STALL_S = 0.1
THINK_TIME_S = 0.002
RETRY_S = 0.01
REGISTERS_PER_CLIENT = 50
COUNTERS = 60
HOT_REGISTERS_PER_CLIENT = 2
# Hot keys are only mirrored if each node reads them several times between two writes.
HOT_THINK_TIME_S = 0.1
HOT_READERS = 4
HOT_READS_PER_CONNECTION = 100
# Under real conditions there are this many times as many keys, so that most have time to expire or be evicted.
REAL_KEYS_FACTOR = 5
# The distance between the initial values of a counter's incarnations.
INCARNATION_COUNTS = 10**9
SHORT_TTLS_S = (1, 2, 3)
ALREADY_EXPIRED = -1
WRITES = {"set": 50, "delete": 10, "replace": 10, "add": 6, "cas": 6, "prepend": 6, "touch": 6, "gat": 6}
# With these, an item that nobody reads is evicted within a few seconds, and so is a tombstone.
FILLER_PAUSE_S = 0.01
FILLER_BYTES = 32_000
FILLER_DELETES = 16
LOCKS_PER_S = 4
SIZES = (0, 50, 900, 9000)
EXAMPLES_MAX = 5
NOT_EXECUTED = (b"SERVER_ERROR not enough live nodes", b"SERVER_ERROR write refused")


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

    def store(self, verb, key, value, token=b"", ttl=0):
        return self.ask(b"%b %b 0 %d %d%b\r\n%b\r\n" % (verb, key, ttl, len(value), token, value))

    def read(self, key, verb=b"gets"):
        """Returns the value and its CAS token (both None for a miss), or the error line."""
        line = self.ask(b"%b %b\r\n" % (verb, key))
        if not line.startswith(b"VALUE "):
            return (None, None) if line == b"END" else line
        _, _, _, size, token = line.split()
        value = self.reader.read(int(size) + 2)[:-2]
        if self.line() != b"END":
            raise ConnectionError("malformed reply")
        return value, token


# The highest numbers that had been acknowledged and read when a request began.
Minimum = namedtuple("Minimum", "acknowledged seen")
UnansweredWrite = namedtuple("UnansweredWrite", "verb deadline")


class Register:
    """A key with one writer."""

    def __init__(self, name, may_miss, expires):
        self.name = name
        self.may_miss = may_miss
        self.expires = expires
        # Whether the last write was acknowledged and left no item.
        self.is_absent = False
        # The highest number that a write has attempted, that was acknowledged, and that was read.
        self.attempted = self.acknowledged = self.seen = 0
        self.last_delete = 0
        # The verb and the deadline of each write that got no reply and may have landed after the last acknowledged
        # one, by its number.
        self.unanswered = {}

    def acknowledge(self, began_at):
        """Records that the last attempt was acknowledged."""
        self.acknowledged = self.attempted
        self.unanswered = {number: write for number, write in self.unanswered.items() if write.deadline > began_at}

    def minimum(self):
        return Minimum(self.acknowledged, self.seen)

    def check(self, number, minimum):
        """Returns the violation that reading this number (None for a miss) amounts to, or None if it is
        valid."""
        if number is None:
            if self.may_miss or self.last_delete >= minimum.acknowledged:
                return None
            return "late" if any(write.verb == "delete" for write in list(self.unanswered.values())) else "lost"
        if number > self.attempted:
            return "never written"
        if number < minimum.acknowledged:
            return "late" if number in self.unanswered else "old value"
        self.seen = max(self.seen, number)
        return "overtaken" if number < minimum.seen else None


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


class Incarnation:
    """One life of a counter, from its creation until it expires or is evicted."""

    def __init__(self):
        # When the first reply showed that it exists.
        self.created_by = math.inf
        self.highest = 0
        self.won = set()


# What had been acknowledged when a request for a counter began.
Known = namedtuple("Known", "at emptied_at incarnation highest")


class ForgettableTally:
    """A counter that may expire or be evicted. Each incarnation starts at a number of its own, so a count tells
    which one it belongs to. Callers hold `lock`."""

    def __init__(self, name, expires):
        self.key = name
        self.expires = expires
        self.lock = threading.Lock()
        self.incarnations = []
        self.current = None
        # The latest start of an acknowledged request that found nothing. What existed before must not return.
        self.emptied_at = 0
        # Increments that are in flight, or whose outcome is unknown.
        self.open = 0

    def known(self):
        return Known(time.monotonic(), self.emptied_at, self.current, self.current.highest if self.current else 0)

    def next_initial_count(self):
        self.incarnations.append(Incarnation())
        return (len(self.incarnations) - 1) * INCARNATION_COUNTS

    def record_absence(self, known):
        self.emptied_at = max(self.emptied_at, known.at)

    def record_count(self, number, known):
        """Records that a request wrote this number. Returns the violation that this amounts to, or None."""
        index, count = divmod(number, INCARNATION_COUNTS)
        if index >= len(self.incarnations):
            return "never written"
        incarnation = self.current = self.incarnations[index]
        if count in incarnation.won:
            return "won twice"
        incarnation.won.add(count)
        incarnation.highest = max(incarnation.highest, count)
        incarnation.created_by = min(incarnation.created_by, time.monotonic())
        return self.check(number, known)

    def check(self, number, known):
        """Returns the violation that seeing this number amounts to, or None."""
        index, count = divmod(number, INCARNATION_COUNTS)
        if index >= len(self.incarnations):
            return "never written"
        incarnation = self.incarnations[index]
        if incarnation.created_by < known.emptied_at:
            return "old count"
        if incarnation is known.incarnation and count < known.highest:
            return "count lost"
        increments = len(incarnation.won) - (0 in incarnation.won)
        return "count wrong" if count > increments + self.open else None


class History:
    """The state that all clients share."""

    def __init__(self, seed, clients, nodes, is_real, has_hot_keys=False):
        """`nodes` is a function that returns the nodes which clients may currently use. `is_real` selects real
        conditions, in which items expire and are evicted."""
        self.is_real = is_real
        self.has_hot_keys = has_hot_keys
        self.hits = 0
        self.nodes = nodes
        self.stopping = threading.Event()
        self.started_at = time.monotonic()
        self.counts = Counter()
        self.faults = Counter()
        self.errors = Counter()
        self.examples = []
        self.stalls = []
        self.counters = self.tallies(b"counter")
        self.swaps = self.tallies(b"swap")
        self.locks = {}
        self.lock = threading.Lock()
        self.clients = [Client(self, seed, number) for number in range(clients)]
        self.registers = [register for client in self.clients for register in client.registers]
        if is_real:
            self.clients.append(Filler(self, seed, clients))
        if has_hot_keys:
            self.clients += [Reader(self, seed, clients + 1 + number) for number in range(HOT_READERS)]
        for client in self.clients:
            client.start()

    def tallies(self, kind):
        if not self.is_real:
            return [Tally(b"%b-%d" % (kind, number)) for number in range(COUNTERS)]
        numbers = range(COUNTERS * REAL_KEYS_FACTOR)
        return [ForgettableTally(b"%b-%d" % (kind, number), expires=number % 2 == 1) for number in numbers]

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
                check = self.check_count if self.is_real else self.check_total
                check(tally, connection.read(tally.key), node)
            connection.close()

    def check_read(self, register, reply, minimum, node):
        if isinstance(reply, bytes):
            return self.fault("unreadable", f"{register.name.decode()} at {node.name}: {reply.decode()}")
        value, _ = reply
        self.hits += value is not None
        number = None if value is None else int(value.split(b" ")[0])
        if violation := register.check(number, minimum):
            self.fault(violation, f"{register.name.decode()} at {node.name} is {number}, after {minimum.acknowledged} was acknowledged and {minimum.seen} read")

    def check_count(self, tally, reply, node):
        if isinstance(reply, bytes):
            self.fault("unreadable", f"{tally.key.decode()} at {node.name}: {reply.decode()}")
        elif reply[0] is not None and (violation := tally.check(int(reply[0]), tally.known())):
            self.fault(violation, f"{tally.key.decode()} at {node.name} is {int(reply[0])} in the end")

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
        is_real = history.is_real
        registers = REGISTERS_PER_CLIENT * (REAL_KEYS_FACTOR if is_real else 1)
        self.registers = [
            Register(b"register-%d-%d" % (number, key), may_miss=is_real, expires=is_real and key % 2 == 1)
            for key in range(HOT_REGISTERS_PER_CLIENT if history.has_hot_keys else registers)
        ]
        self.node = self.connection = self.busy_node = None
        self.saw_frozen_at = 0

    def run(self):
        kinds = (self.write, self.read, self.count, self.swap, self.add)
        weights = (35, 45, 10, 6, 0 if self.history.is_real else 4)
        while not self.history.stopping.is_set():
            self.random.choices(kinds, weights)[0]()
            time.sleep(HOT_THINK_TIME_S if self.history.has_hot_keys else THINK_TIME_S)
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

    def choose(self, keys):
        """Under real conditions a few keys are written all the time, and most of them rarely."""
        skew = 3 if self.history.is_real else 1
        return keys[int(len(keys) * self.random.random() ** skew)]

    def draw_ttl(self, key):
        return self.random.choice((0, ALREADY_EXPIRED, *SHORT_TTLS_S * 2)) if key.expires else 0

    def write(self):
        """Retries a write until it is acknowledged, as an application would if a user were waiting for it."""
        register = self.choose(self.registers)
        started_at = time.monotonic()
        verb = self.random.choices(list(WRITES), WRITES.values())[0]
        while not self.history.stopping.is_set():
            register.attempted += 1
            number = register.attempted
            minimum = register.minimum()
            if verb == "delete":
                register.last_delete = number
            began_at = time.monotonic()
            try:
                reply = self.ask(verb, lambda connection: self.send_write(connection, verb, register, number))
                self.record_write(register, verb, reply, minimum, began_at)
                break
            except Refused:
                pass
            except OutcomeUnknown:
                register.unanswered[number] = UnansweredWrite(verb, time.monotonic() + DEADLINE_S)
                register.is_absent = False
            time.sleep(RETRY_S)
        self.record_stall(started_at, "a write including retries")

    def send_write(self, connection, verb, register, number):
        """Returns the reply line, or for `gat` what a read returns."""
        key = register.name
        ttl = self.draw_ttl(register)
        if verb == "delete":
            return connection.ask(b"delete %b\r\n" % key)
        if verb == "touch":
            return connection.ask(b"touch %b %d\r\n" % (key, ttl))
        if verb == "gat":
            return connection.read(key, b"gats %d" % ttl)
        token = b""
        if verb == "cas":
            found = connection.read(key)
            if isinstance(found, bytes):
                return found
            # After a miss any token will do: the reply tells whether there is an item.
            token = b" " + (found[1] or b"1")
        padding = b"" if verb == "prepend" else b"x" * self.random.choice(SIZES)
        return connection.store(verb.encode(), key, b"%d %b" % (number, padding), token, ttl)

    def record_write(self, register, verb, reply, minimum, began_at):
        """Checks what an acknowledged write found, and records what it left."""
        if verb == "gat":
            self.history.check_read(register, reply, minimum, self.node)
            return
        found_nothing = reply == b"STORED" if verb == "add" else reply in (b"NOT_FOUND", b"NOT_STORED")
        if found_nothing:
            self.history.check_read(register, (None, None), minimum, self.node)
        elif verb != "set" and register.is_absent:
            example = f"{register.name.decode()} at {self.node.name} was gone, but {verb} returned {reply.decode()}"
            self.history.fault("late" if register.unanswered else "old value", example)
        register.is_absent = reply == b"DELETED" or (found_nothing and verb != "add")
        if register.is_absent:
            register.last_delete = register.attempted
        if register.is_absent or reply == b"STORED":
            register.acknowledge(began_at)

    def read(self, register=None):
        register = register or self.random.choice(self.history.registers)
        minimum = register.minimum()
        try:
            reply = self.ask("get", lambda connection: connection.read(register.name))
        except (Refused, OutcomeUnknown):
            return
        self.history.check_read(register, reply, minimum, self.node)

    def count(self):
        self.tally(self.choose(self.history.counters), "incr", self.increment)

    def increment(self, tally):
        return self.ask("incr", lambda connection: connection.ask(b"incr %b 1\r\n" % tally.key))

    def swap(self):
        self.tally(self.choose(self.history.swaps), "cas", self.compare_and_swap)

    def compare_and_swap(self, tally):
        try:
            value, token = self.ask("gets", lambda connection: connection.read(tally.key))
        except OutcomeUnknown as error:
            raise Refused from error
        if value is None:
            return b"END"
        number = b"%d" % (int(value) + 1)
        swap = lambda connection: connection.store(b"cas", tally.key, number, b" " + token)
        reply = self.ask("cas", swap)
        return {b"STORED": number, b"EXISTS": None}.get(reply, reply)

    def tally(self, tally, what, change):
        if self.history.is_real:
            return self.change_forgettable(tally, change)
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

    def change_forgettable(self, tally, change):
        """Increments a counter, or creates it again if it is missing."""
        with tally.lock:
            known = tally.known()
            tally.open += 1
        try:
            reply = change(tally)
        except Refused:
            reply = None
        except OutcomeUnknown:
            return
        with tally.lock:
            tally.open -= 1
            if reply == b"NOT_FOUND":
                tally.record_absence(known)
            elif reply and reply.isdigit():
                self.record_count(tally, int(reply), known)
        # Some stay missing for a while, because a new incarnation would cover up an old copy.
        if reply in (b"NOT_FOUND", b"END") and self.random.random() < 0.5:
            self.create_incarnation(tally)

    def create_incarnation(self, tally):
        with tally.lock:
            known = tally.known()
            initial = tally.next_initial_count()
        ttl = self.draw_ttl(tally)
        try:
            reply = self.ask("add", lambda connection: connection.store(b"add", tally.key, b"%d" % initial, ttl=ttl))
        except (Refused, OutcomeUnknown):
            return
        if reply == b"STORED":
            with tally.lock:
                tally.record_absence(known)
                self.record_count(tally, initial, known)

    def record_count(self, tally, number, known):
        if violation := tally.record_count(number, known):
            self.history.fault(violation, f"{tally.key.decode()} at {self.node.name} is {number}")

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


class Reader(Client):
    """Only reads, so it goes on while writes wait. It prefers registers that do not expire, which are usually there."""

    def run(self):
        registers = self.history.registers
        weights = [1 if register.expires else 5 for register in registers]
        while not self.history.stopping.is_set():
            for register in self.random.choices(registers, weights, k=HOT_READS_PER_CONNECTION):
                self.read(register)
                time.sleep(THINK_TIME_S)
            self.disconnect()


class Filler(Client):
    """Keeps the memory full, with large values and with tombstones. Its requests are not checked."""

    def run(self):
        rounds = 0
        while not self.history.stopping.wait(FILLER_PAUSE_S):
            rounds += 1
            with contextlib.suppress(Refused, OutcomeUnknown):
                self.ask("filler", lambda connection: self.fill(connection, b"filler-%d" % rounds))
        self.disconnect()

    def fill(self, connection, key):
        requests = [b"set %b 0 0 %d\r\n%b\r\n" % (key, FILLER_BYTES, b"x" * FILLER_BYTES)]
        # Only items that were read displace others that were read, and only tombstones displace tombstones.
        if self.random.random() < 0.5:
            requests.append(b"mg %b s\r\n" % key)
        requests += [b"delete %b\r\n" % (b"%b-%d-" % (key, number)).ljust(250, b"x") for number in range(FILLER_DELETES)]
        connection.socket.sendall(b"".join(requests))
        return [connection.line() for _ in requests][0]
