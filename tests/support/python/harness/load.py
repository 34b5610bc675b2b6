"""Clients that keep sending requests while a script does something to the cluster.

This is for loads that check their replies. For throughput, there is `ringcached-bench load`.
"""

import contextlib
import random
import select
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from .client import REQUEST_TIMEOUT_S, Client, ServerError

CONNECT_TIMEOUT_S = 1
RECONNECT_INTERVAL_S = 0.01
RETURN_HOME_INTERVAL_S = 0.5
EXAMPLES_MAX = 5


class Load:
    """Threads that call `workload(client, results)` until `stop` or the end of a `with` block.

    A workload sends one request, and may record what it finds. The load times it, and counts
    errors. Clients are spread over `addresses`, by default one for each, and fail over while their
    own is unreachable. Together they send `rate` requests a second, or else as many as they can.
    """

    def __init__(
        self, workload, addresses, *, clients=None, rate=None, timeout_s=REQUEST_TIMEOUT_S
    ):
        clients = clients or len(addresses)
        self._workload = workload
        self._addresses = addresses
        self._interval_s = clients / rate if rate else 0
        self._results = Results()
        self._crash = None
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=[_Failover(number, timeout_s)], daemon=True)
            for number in range(clients)
        ]
        for thread in self._threads:
            thread.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def move_to(self, addresses):
        self._addresses = addresses

    def collect(self):
        """Returns the results since the last call, or raises what a workload has raised."""
        if self._crash:
            raise self._crash
        with self._lock:
            results = self._results
            self._results = Results()
        return results

    def stop(self):
        """Waits for the requests in flight, and collects the results."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        return self.collect()

    def _run(self, failover):
        due_at = time.monotonic() + random.random() * self._interval_s
        try:
            while not self._stopping.wait(due_at - time.monotonic()):
                results = self._request(failover)
                with self._lock:
                    self._results.add(results)
                due_at = max(due_at + self._interval_s, time.monotonic())
        except Exception as error:
            self._crash = error
        finally:
            failover.disconnect()

    def _request(self, failover):
        results = Results(requests=1)
        client = failover.connect(self._addresses)
        if not client:
            results.errors["cannot connect to any node"] += 1
            self._stopping.wait(RECONNECT_INTERVAL_S)
            return results
        sent_at = time.monotonic()
        try:
            self._workload(client, results)
        except ServerError as error:
            results.errors[str(error)] += 1
        except TimeoutError:
            results.errors["timed out"] += 1
            failover.disconnect()
        except OSError:
            results.errors["disconnected"] += 1
            results.disconnects[client.address] += 1
            failover.disconnect()
        done_at = time.monotonic()
        results.latencies.append(Latency(done_at - sent_at, done_at))
        return results


class Latency(NamedTuple):
    seconds: float
    done_at: float


@dataclass
class Results:
    requests: int = 0
    latencies: list[Latency] = field(default_factory=list)
    # Failed requests, by their error.
    errors: Counter = field(default_factory=Counter)
    # Those of them whose connection ended, by the node's address.
    disconnects: Counter = field(default_factory=Counter)
    # Whatever the workload counts.
    counts: Counter = field(default_factory=Counter)
    examples: list[str] = field(default_factory=list)

    def record_fault(self, what, example):
        self.counts[what] += 1
        self.examples.append(f"{what}: {example}")

    def add(self, other):
        self.requests += other.requests
        self.latencies += other.latencies
        self.errors += other.errors
        self.disconnects += other.disconnects
        self.counts += other.counts
        self.examples = (self.examples + other.examples)[:EXAMPLES_MAX]

    def slowest_s(self):
        return max((latency.seconds for latency in self.latencies), default=0)

    def failure_rate(self):
        return self.errors.total() / max(1, self.requests)


class _Failover:
    """Keeps a client connected to its home node, or to the next one that is reachable."""

    def __init__(self, number, timeout_s):
        self._number = number
        self._timeout_s = timeout_s
        self._client = None
        self._return_home_at = 0

    def connect(self, addresses):
        """Returns None if no node is reachable."""
        if self._client and (self._client.address not in addresses or self._was_closed()):
            self.disconnect()
        if self._client and time.monotonic() < self._return_home_at:
            return self._client
        self._return_home_at = time.monotonic() + RETURN_HOME_INTERVAL_S
        home = self._number % len(addresses)
        for address in addresses[home:] + addresses[:home]:
            if self._client and self._client.address == address:
                break
            with contextlib.suppress(OSError):
                client = Client(address, self._timeout_s, CONNECT_TIMEOUT_S)
                self.disconnect()
                self._client = client
                break
        return self._client

    def disconnect(self):
        if self._client:
            self._client.close()
        self._client = None

    def _was_closed(self):
        # Between requests, the only thing to read is the end of the stream.
        readable, _, _ = select.select([self._client], [], [], 0)
        return bool(readable)
