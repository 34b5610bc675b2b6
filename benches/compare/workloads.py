"""The clients of elastic.py, which check every reply.

Keys are stored beforehand and never deleted, so a miss is a fault. Each write of a key has a higher
version than the last, so reading a version below the acknowledged one means that a write was lost.
"""

import itertools
import math
import multiprocessing
import random
import threading
import time
from array import array
from collections import Counter
from contextlib import ExitStack, contextmanager
from multiprocessing.managers import BaseManager

from harness import Client, Load, ServerError

REQUEST_TIMEOUT_S = 8
KEY_BYTES = 12
VALUE_BYTES = 100
READ_SHARE = 0.9
KEYS_PER_READ = 100
SWEEPS_PER_S = 100


def key(number):
    return f"key-{number:08}"


def value(number, version):
    return f"{number} {version} ".ljust(VALUE_BYTES, ".")


@contextmanager
def in_own_process(kind, *arguments):
    """A proxy for a workload in another process, where our own work doesn't add to its latencies."""
    BaseManager.register("workload", kind)
    # Spawn instead of forking, because the driver has threads.
    with BaseManager(ctx=multiprocessing.get_context("spawn")) as process:
        yield process.workload(*arguments)


class Workload:
    """Requests at a steady rate. Subclasses say what they are, and how many clients send them."""

    def __init__(self, addresses, rate):
        self._addresses = addresses
        self._rate = rate
        # Only the first counts towards the latencies.
        self._loads = []
        self._collected_at = time.monotonic()

    def start(self):
        self._loads = [
            Load(
                self._request,
                self._addresses,
                clients=self.CLIENTS,
                rate=self._rate,
                timeout_s=REQUEST_TIMEOUT_S,
            )
        ]

    def stop(self):
        for load in self._loads:
            load.stop()

    def move_to(self, addresses):
        self._addresses = addresses
        for load in self._loads:
            load.move_to(addresses)

    def collect(self, until=None):
        """Sums up the time since the last call. Replies after `until` don't count towards the latencies."""
        began_at = self._collected_at
        self._collected_at = time.monotonic()
        results, *others = (load.collect() for load in self._loads)
        took = [
            latency.seconds
            for latency in results.latencies
            if latency.done_at <= (until or math.inf)
        ]
        for other in others:
            results.add(other)
        # A slow reply holds up the requests that fall due meanwhile ("coordinated omission").
        interval_s = self.CLIENTS / self._rate
        due = [
            seconds - held * interval_s
            for seconds in took
            for held in range(math.ceil(seconds / interval_s))
        ]
        counts = ("reads", "writes", "increments", "misses", "stale", "duplicates")
        return {
            "seconds": self._collected_at - began_at,
            "client_cpu_s": time.process_time(),
            "replies": len(took),
            "p50_s": percentile(took, 0.5),
            "p99_s": percentile(took, 0.99),
            "max_s": max(took, default=None),
            "due_p99_s": percentile(due, 0.99),
            "errors": results.errors.total(),
            "disconnects": results.disconnects,
            "commonest_errors": dict(results.errors.most_common(10)),
            "examples": results.examples,
            **{name: results.counts[name] for name in counts},
        }

    @contextmanager
    def _connect_to_all(self):
        with ExitStack() as stack:
            yield [
                stack.enter_context(Client(address, REQUEST_TIMEOUT_S))
                for address in self._addresses
            ]


class Items(Workload):
    """Reads and writes of many keys. One more client sweeps all keys, to catch what single reads miss."""

    CLIENTS = 10

    def __init__(self, addresses, rate, count):
        super().__init__(addresses, rate)
        self._attempted = array("I", [1]) * count
        self._acknowledged = array("I", [1]) * count
        self._being_written = set()
        self._lock = threading.Lock()
        self._batches = [
            range(first, min(first + KEYS_PER_READ, count))
            for first in range(0, count, KEYS_PER_READ)
        ]
        with Client(addresses[0], REQUEST_TIMEOUT_S) as client:
            client.set_many((key(number), value(number, 1)) for number in range(count))

    def start(self):
        super().start()
        batches = itertools.cycle(self._batches)

        def sweep(client, results):
            self._check(client, results, next(batches))

        self._loads.append(
            Load(sweep, self._addresses, clients=1, rate=SWEEPS_PER_S, timeout_s=REQUEST_TIMEOUT_S)
        )

    def verify(self):
        """Reads every key, and counts the faults by kind."""
        faults = Counter()
        with self._connect_to_all() as clients:
            for numbers, client in zip(self._batches, itertools.cycle(clients)):
                faults += self._verify(client, numbers)
        return faults

    def _verify(self, client, numbers):
        try:
            faults = self._read(client, numbers)
        except ServerError:
            faults = dict.fromkeys(numbers, "unanswered")
        if len(numbers) == 1:
            return Counter(faults.values())
        # A multiget reports an unreachable key as a miss, and only a single read tells them apart.
        doubtful = [number for number, fault in faults.items() if fault != "stale"]
        stale = Counter(stale=len(faults) - len(doubtful))
        return sum((self._verify(client, [number]) for number in doubtful), stale)

    def _request(self, client, results):
        if random.random() < READ_SHARE:
            self._check(client, results, [self._idle_key()])
            return
        results.counts["writes"] += 1
        with self._lock:
            number = self._idle_key()
            self._being_written.add(number)
        try:
            self._attempted[number] += 1
            client.set(key(number), value(number, self._attempted[number]))
            self._acknowledged[number] = self._attempted[number]
        finally:
            self._being_written.remove(number)

    def _idle_key(self):
        while True:
            number = random.randrange(len(self._attempted))
            if number not in self._being_written:
                return number

    def _check(self, client, results, numbers):
        results.counts["reads"] += len(numbers)
        for number, fault in self._read(client, numbers).items():
            results.record_fault(
                fault, f"{key(number)} at {client.address}, in a get of {len(numbers)}"
            )

    def _read(self, client, numbers):
        """Returns the kind of fault for each key that has one."""
        acknowledged = {number: self._acknowledged[number] for number in numbers}
        found = client.get_many(map(key, numbers))
        faults = {}
        for number, oldest in acknowledged.items():
            stored = found.get(key(number))
            versions = range(oldest, self._attempted[number] + 1)
            if not any(stored == value(number, version) for version in versions):
                faults[number] = "misses" if stored is None else "stale"
        return faults


class Counters(Workload):
    """Increments of a few counters, by several clients at a time."""

    CLIENTS = 8

    def __init__(self, addresses, rate, count):
        super().__init__(addresses, rate)
        self._keys = [key(number) for number in range(count)]
        self._acknowledged = Counter()
        self._unknown = Counter()
        self._seen = set()
        self._lock = threading.Lock()
        with Client(addresses[0], REQUEST_TIMEOUT_S) as client:
            client.set_many((counter, "0") for counter in self._keys)

    def verify(self):
        """Reads every counter through every node, and returns the worst result. Call `stop` first."""
        worst = Counter(acknowledged=self._acknowledged.total(), unknown=self._unknown.total())
        with self._connect_to_all() as clients:
            for client in clients:
                actual = Counter(
                    {counter: int(count) for counter, count in client.get_many(self._keys).items()}
                )
                worst |= Counter(
                    misses=len(self._keys) - len(actual),
                    lost=(self._acknowledged - actual).total(),
                    too_many=(actual - self._acknowledged - self._unknown).total(),
                )
        return worst

    def _request(self, client, results):
        counter = random.choice(self._keys)
        results.counts["increments"] += 1
        with self._lock:
            self._unknown[counter] += 1
        reply = client.ask(f"incr {counter} 1")
        example = f"{counter} at {client.address}: {reply}"
        with self._lock:
            self._unknown[counter] -= 1
            if not reply.isdigit():
                results.record_fault("misses", example)
                return
            self._acknowledged[counter] += 1
            if (counter, reply) in self._seen:
                results.record_fault("duplicates", example)
            self._seen.add((counter, reply))


def percentile(values, share):
    return sorted(values)[int(len(values) * share)] if values else None
