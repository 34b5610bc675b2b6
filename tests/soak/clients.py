"""The clients of the soak. They record what they send and see, and judge nothing.

register   One client writes unique numbers to it, with all kinds of commands, and all clients read it.
counter    All clients increment it.
swap       Like a counter, but with `gets` and `cas`.
lock       All clients `add` it.

Unless memory is ample, half of the keys get short TTLs, and one more client keeps the memory full. Locks are then
left out, because an evicted lock has a second winner. With hot keys, there are only a few registers, and each node
gets a further client that does nothing but read them.
"""

import contextlib
import itertools
import random
from collections import Counter, deque
from typing import NamedTuple

from harness import Load, ServerError
from harness.client import REQUEST_TIMEOUT_S

# Five times the deadline of a proxy, which leaves room for a busy machine.
PROXY_TIMEOUT_S = 2
TURNS_PER_S = 400
REGISTERS_PER_CLIENT = 50
COUNTERS = 60
# With full memory there are this many times as many keys, so that most have time to expire or be evicted.
FULL_KEYS_FACTOR = 5
HOT_REGISTERS_PER_CLIENT = 2
# Hot keys are only mirrored if each node reads them several times between two writes.
HOT_TURNS_PER_S = 10
# The distance between the initial values of a counter's incarnations.
INCARNATION_COUNTS = 10**9
# None, already expired, or short.
TTLS_S = (0, -1, 1, 1, 2, 2, 3, 3)
WRITES = {
    "set": 50,
    "delete": 10,
    "replace": 10,
    "add": 6,
    "cas": 6,
    "prepend": 6,
    "touch": 6,
    "gats": 6,
}
PADDING_BYTES = (0, 50, 900, 9000)
LOCKS_PER_S = 4
# With these, an item that nobody reads is evicted within a few seconds, and so is a tombstone.
FILLER_TURNS_PER_S = 100
FILLER_BYTES = 32_000
FILLER_DELETES = 16
# These values are too small for flash by default, and fill the memory in about a minute.
FILLER_SMALL_ITEMS = 8
FILLER_SMALL_BYTES = 500


class Key(NamedTuple):
    name: str
    expires: bool


class Failure(NamedTuple):
    sent_at: float
    server: str
    request: str
    reply: str


class Wait(NamedTuple):
    seconds: float
    what: str


class Keys:
    """The keys of a run, and the numbers that are written to them."""

    def __init__(self, options):
        self.are_forgettable = not options.ample_memory
        factor = FULL_KEYS_FACTOR if self.are_forgettable else 1
        count = HOT_REGISTERS_PER_CLIENT if options.hot_keys else REGISTERS_PER_CLIENT * factor
        self.registers_by_writer = [
            self._series(f"register-{writer}", count) for writer in range(options.clients)
        ]
        self.registers = list(itertools.chain(*self.registers_by_writer))
        self.counters = self._series("counter", COUNTERS * factor)
        self.swaps = self._series("swap", COUNTERS * factor)
        self.numbers = itertools.count(1)

    def _series(self, prefix, count):
        return [
            Key(f"{prefix}-{number}", self.are_forgettable and number % 2 == 1)
            for number in range(count)
        ]


class Clients:
    """All clients of a run. They start with the first call of `use`."""

    def __init__(self, options, history):
        self._history = history
        self._keys = Keys(options)
        self._random = random.Random(options.seed)
        roles = [(Writer, HOT_TURNS_PER_S if options.hot_keys else TURNS_PER_S)] * options.clients
        if options.hot_keys:
            roles += [(Reader, TURNS_PER_S)] * options.nodes
        if self._keys.are_forgettable:
            history.record("forgettable")
            roles.append((FlashFiller if options.flash else Filler, FILLER_TURNS_PER_S))
        self._rates = {}
        for number, (role, rate) in enumerate(roles):
            choices = random.Random(f"{options.seed} {number}")
            self._rates[role(Recorder(number, history), self._keys, choices)] = rate
        self._timeout_s = PROXY_TIMEOUT_S if options.proxies else REQUEST_TIMEOUT_S
        self._loads = []
        self.errors = Counter()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stop()

    def use(self, nodes):
        """Spreads the clients over these nodes or proxies. Afterwards, no request to another is in flight."""
        self._stop()
        nodes = self._random.sample(nodes, len(nodes))
        for role, rate in self._rates.items():
            nodes = [*nodes[1:], nodes[0]]
            role.recorder.move_to(nodes)
            addresses = [node.address for node in nodes]
            self._loads.append(
                Load(role, addresses, clients=1, rate=rate, timeout_s=self._timeout_s)
            )

    def collect_errors(self):
        for load in self._loads:
            self.errors += load.collect().errors

    def take_failures(self):
        """The requests that have failed since the last call."""
        queues = [role.recorder.failures for role in self._rates]
        return sorted(queue.popleft() for queue in queues for _ in range(len(queue)))

    def requests(self):
        return sum(role.recorder.requests for role in self._rates)

    def longest_wait(self):
        return max(role.recorder.longest_wait for role in self._rates)

    def finish(self, nodes):
        """Stops the clients, and reads every key through each of these nodes or proxies."""
        self._stop()
        self._history.record("settled")
        recorder = Recorder(len(self._rates), self._history)
        for node in nodes:
            recorder.move_to([node])
            with node.connect() as client:
                recorder.attach(client)
                for key in self._keys.registers + self._keys.counters + self._keys.swaps:
                    with contextlib.suppress(ServerError):
                        recorder.read(key.name)

    def _stop(self):
        while self._loads:
            self.errors += self._loads.pop().stop().errors


class Recorder:
    """Sends the requests of one client, and logs each with its reply or its failure."""

    def __init__(self, number, history):
        self.number = number
        self.history = history
        self.requests = 0
        self.failures = deque()
        self.longest_wait = Wait(0, "nothing")
        self._names = {}
        self._home = None
        self._node = None
        self._client = None

    def move_to(self, nodes):
        """The client uses the first of these nodes whenever it can."""
        self._names = {node.address: node.name for node in nodes}
        self._home = nodes[0].name
        self._client = None

    def attach(self, client):
        # A load quietly replaces a connection that the node has closed, but an application would notice.
        if self._client not in (None, client) and self._node == self._home:
            self._record_failure(self.history.now(), "gets any", "NOT_SENT the connection was lost")
        self._client = client
        self._node = self._names[client.address]

    def ask(self, request):
        with self._attempt(request) as record:
            reply = self._client.ask(request)
            record(reply)
        return reply

    def store(self, verb, key, value, ttl=0, cas=None):
        token = "" if cas is None else f" {cas}"
        with self._attempt(f"{verb} {key} {ttl} {first_word(value)}{token}") as record:
            record(self._client.store(verb, key, value, ttl, cas))

    def read(self, key):
        return self._retrieve("gets", key, f"gets {key}")

    def read_and_touch(self, key, ttl):
        return self._retrieve(f"gats {ttl}", key, f"gats {key} {ttl}")

    def fill(self, requests):
        """Sends a pipeline that starts with a write, and logs it only if that fails."""
        with self._attempt("set filler 0 0"):
            if (reply := self._client.pipeline(requests)[0].line) != "STORED":
                raise ServerError(reply)

    def measure_wait(self, since, what):
        """Keeps the longest wait, unless the client's own node was frozen or starting."""
        if not any(
            self.history.has_stalled_since(node, since) for node in (self._home, self._node)
        ):
            wait = Wait(
                self.history.now() - since, f"{what} through {self._node}, at {since:.0f} s"
            )
            self.longest_wait = max(self.longest_wait, wait)

    def _retrieve(self, verb, key, request):
        with self._attempt(request) as record:
            item = self._client.retrieve(verb, [key]).get(key)
            record(f"VALUE {first_word(item.value)} {item.cas}" if item else "END")
        return item

    @contextlib.contextmanager
    def _attempt(self, request):
        self.requests += 1
        sent_at = self.history.now()
        try:
            yield lambda reply: self._record(sent_at, request, reply)
        except OSError as error:
            self._record_failure(sent_at, request, f"NO_REPLY {error}")
            self._client = None
            raise
        except ServerError as error:
            self._record_failure(sent_at, request, str(error))
            self.measure_wait(sent_at, first_word(request))
            raise
        self.measure_wait(sent_at, first_word(request))

    def _record_failure(self, sent_at, request, reply):
        self.failures.append(Failure(sent_at, self._node, request, reply))
        self._record(sent_at, request, reply)

    def _record(self, sent_at, request, reply):
        self.history.record_request(sent_at, self.number, self._node, request, reply)


class Role:
    """The workload of one client. Subclasses say in `take_turn` what it sends."""

    def __init__(self, recorder, keys, choices):
        self.recorder = recorder
        self._keys = keys
        self._random = choices

    def __call__(self, client, _results):
        self.recorder.attach(client)
        self.take_turn()


class Writer(Role):
    """Uses all kinds of keys."""

    _pending_write = None

    def take_turn(self):
        if self._pending_write:
            self._finish_write()
            return
        actions = (self._write, self._read, self._increment, self._swap, self._lock)
        weights = (35, 45, 10, 6, 0 if self._keys.are_forgettable else 4)
        self._random.choices(actions, weights)[0]()

    def _write(self):
        """A write is retried until it is acknowledged, as it would be if a user were waiting for it."""
        key = self._choose(self._keys.registers_by_writer[self.recorder.number])
        verb = self._random.choices(list(WRITES), WRITES.values())[0]
        self._pending_write = (verb, key, self.recorder.history.now())
        self._finish_write()

    def _finish_write(self):
        verb, key, began_at = self._pending_write
        ttl = self._draw_ttl(key)
        padding = "" if verb == "prepend" else "x" * self._random.choice(PADDING_BYTES)
        value = f"{next(self._keys.numbers)} {padding}"
        match verb:
            case "delete":
                self.recorder.ask(f"delete {key.name}")
            case "touch":
                self.recorder.ask(f"touch {key.name} {ttl}")
            case "gats":
                self.recorder.read_and_touch(key.name, ttl)
            case "cas":
                item = self.recorder.read(key.name)
                # After a miss any token will do: the reply tells whether there is an item.
                self.recorder.store(verb, key.name, value, ttl, item.cas if item else 1)
            case _:
                self.recorder.store(verb, key.name, value, ttl)
        self._pending_write = None
        self.recorder.measure_wait(began_at, f"{verb} with its retries")

    def _read(self):
        self.recorder.read(self._random.choice(self._keys.registers).name)

    def _increment(self):
        key = self._choose(self._keys.counters)
        if self.recorder.ask(f"incr {key.name} 1") == "NOT_FOUND":
            self._create_counter(key)

    def _swap(self):
        key = self._choose(self._keys.swaps)
        if item := self.recorder.read(key.name):
            self.recorder.store("cas", key.name, str(int(item.value) + 1), cas=item.cas)
        else:
            self._create_counter(key)

    def _create_counter(self, key):
        # Some stay missing for a while, because a new incarnation would cover up an old copy.
        if self._random.getrandbits(1):
            initial = (
                next(self._keys.numbers) * INCARNATION_COUNTS if self._keys.are_forgettable else 1
            )
            self.recorder.store("add", key.name, str(initial), self._draw_ttl(key))

    def _lock(self):
        key = f"lock-{int(self.recorder.history.now() * LOCKS_PER_S)}"
        self.recorder.store("add", key, str(next(self._keys.numbers)))

    def _choose(self, keys):
        """If keys can be forgotten, a few are written all the time, and most of them rarely."""
        skew = 3 if self._keys.are_forgettable else 1
        return keys[int(len(keys) * self._random.random() ** skew)]

    def _draw_ttl(self, key):
        return self._random.choice(TTLS_S) if key.expires else 0


class Reader(Role):
    """Only reads, so it goes on while writes wait. It prefers registers that do not expire."""

    def take_turn(self):
        weights = [1 if key.expires else 5 for key in self._keys.registers]
        self.recorder.read(self._random.choices(self._keys.registers, weights)[0].name)


class Filler(Role):
    """Keeps the memory full, with large values and with tombstones."""

    def take_turn(self):
        self.recorder.fill(self._requests(f"filler-{next(self._keys.numbers)}"))

    def _requests(self, key):
        requests = [f"set {key} 0 0 {FILLER_BYTES}\r\n{'x' * FILLER_BYTES}"]
        # Only items that were read displace others that were read, and only tombstones displace tombstones.
        if self._random.getrandbits(1):
            requests.append(f"mg {key} s")
        return requests + [f"delete {name}" for name in long_keys(key, FILLER_DELETES)]


class FlashFiller(Filler):
    """Adds small items, because the large values move to flash instead of evicting anything from memory."""

    def _requests(self, key):
        return super()._requests(key) + [
            f"set {name} 0 0 {FILLER_SMALL_BYTES}\r\n{'x' * FILLER_SMALL_BYTES}"
            for name in long_keys(f"{key}-small", FILLER_SMALL_ITEMS)
        ]


def long_keys(prefix, count):
    return [f"{prefix}-{number}-".ljust(250, "x") for number in range(count)]


def first_word(text):
    return text.partition(" ")[0]
