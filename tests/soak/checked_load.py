"""Clients that check every reply as it arrives.

Keys are stored beforehand and never deleted, so a miss is a fault. Each write of a key has a higher
version than the last, so reading a version below the acknowledged one means that a write was lost.
"""

import itertools
import multiprocessing
import random
import threading
from array import array
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from multiprocessing.managers import BaseManager

from harness import Client, Load, ServerError

REQUEST_TIMEOUT_S = 8
CLIENTS = 10
REQUESTS_PER_S = 1000
KEY_BYTES = 12
VALUE_BYTES = 100
ITEM_BYTES = KEY_BYTES + VALUE_BYTES
READ_SHARE = 0.9
KEYS_PER_VERIFY = 1000
KEYS_PER_SWEEP = 100
SWEEPS_PER_S = 100


def key(number):
    return f"key-{number:08}"


def value(number, version):
    return f"{number} {version} ".ljust(VALUE_BYTES, ".")


@contextmanager
def in_own_process(addresses, count):
    """A `CheckedLoad` in another process, where our own work doesn't add to its latencies."""
    BaseManager.register("checked_load", CheckedLoad)
    with BaseManager(ctx=multiprocessing.get_context("spawn")) as process:
        yield process.checked_load(addresses, count)


class CheckedLoad:
    """Stores `count` keys, and then reads and writes them at a steady rate until the process ends.

    One more client sweeps all keys, to catch what single reads miss.
    """

    def __init__(self, addresses, count):
        self._addresses = addresses
        self._attempted = array("I", [1]) * count
        self._acknowledged = array("I", [1]) * count
        self._being_written = set()
        self._lock = threading.Lock()
        with Client(addresses[0], REQUEST_TIMEOUT_S) as client:
            client.set_many((key(number), value(number, 1)) for number in range(count))
        batches = itertools.cycle(self._batches(KEYS_PER_SWEEP))

        def sweep(client, results):
            self._check(client, results, next(batches))

        self._requests = Load(
            self._request,
            addresses,
            clients=CLIENTS,
            rate=REQUESTS_PER_S,
            timeout_s=REQUEST_TIMEOUT_S,
        )
        self._sweep = Load(
            sweep, addresses, clients=1, rate=SWEEPS_PER_S, timeout_s=REQUEST_TIMEOUT_S
        )

    def move_to(self, addresses):
        self._addresses = addresses
        self._requests.move_to(addresses)
        self._sweep.move_to(addresses)

    def collect(self):
        """The results since the last call. They count "misses" and "stale", and leave out the sweep's latencies."""
        results = self._requests.collect()
        results.add(replace(self._sweep.collect(), latencies=[]))
        return results

    def verify(self):
        """Reads every key, and counts the faults by kind.

        A write that fails removes its key. Such a miss is counted as "removed".
        """
        faults = Counter()
        with ExitStack() as stack:
            clients = [
                stack.enter_context(Client(address, REQUEST_TIMEOUT_S))
                for address in self._addresses
            ]
            for numbers, client in zip(self._batches(KEYS_PER_VERIFY), itertools.cycle(clients)):
                faults += self._verify(client, numbers)
        return faults

    def _batches(self, size):
        numbers = range(len(self._attempted))
        return [numbers[first : first + size] for first in numbers[::size]]

    def _verify(self, client, numbers):
        acknowledged = self._acknowledged[numbers[0]]
        try:
            faults = self._read(client, numbers)
        except ServerError:
            faults = dict.fromkeys(numbers, "unanswered")
        if len(numbers) == 1:
            if "misses" in faults.values() and acknowledged < self._attempted[numbers[0]]:
                return Counter(removed=1)
            return Counter(faults.values())
        # A multiget reports an unreachable key as a miss, and only a single read tells them apart.
        doubtful = [number for number, fault in faults.items() if fault != "stale"]
        stale = Counter(stale=len(faults) - len(doubtful))
        return sum((self._verify(client, [number]) for number in doubtful), stale)

    def _request(self, client, results):
        if random.random() < READ_SHARE:
            self._check(client, results, [self._idle_key()])
            return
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
