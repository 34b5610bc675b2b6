#!/usr/bin/env python3
"""Measures what spare worker threads cost, and how soon they help.

cost  The load of scale_out.py on a cluster with `-t N`, over the same on one with `-t 1`.
help  An idle node suddenly gets more load than one core can serve. The time runs from the start of
      the first 20 ms that keep its first worker busy, until another one has worked for 5 ms.

Needs root or user namespaces.
"""

import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import measure
from harness import Failed, network, script, table
from measure import spread
from rounds import CPU, Contender, Row, Suite
from scale_out import DATA, LOAD, argument_parser, places
from sides import Ringcached, Testbed, ringcached_for_any_client

SUDDEN_LOADS = {
    "32 connections": "--connections 32 --pipeline 16",
    "1,000 connections": "--connections 1000 --pipeline 4",
    "2 heavy connections": "--connections 2 --pipeline 200",
}
SUDDEN = "--keys 100k --reads 0% --threads 1 --warm-up 0s --duration 1s"
SAMPLE_S = 0.004
BUSY_SAMPLES = 5
BUSY_SHARE = 0.8
HELP_S = 0.005


def cost_row(options, hosts):
    def start(testbed, threads):
        testbed.threads = threads
        return ringcached_for_any_client(testbed, len(hosts))

    contenders = [
        Contender(f"-t {threads}", partial(start, threads=threads))
        for threads in (options.threads, 1)
    ]
    suite = Suite(
        f"Size {len(hosts)}", [Row("taking turns", DATA, contenders)], LOAD, warms_up=False
    )
    [outcome] = suite.measure(options, places(hosts))
    return [len(hosts), spread(outcome.ratios(CPU))]


def worker_clocks(node):
    """A function that returns the CPU seconds of each worker, in the order of their numbers."""
    threads = Path(f"/proc/{node.pid}/task").iterdir()
    named = sorted(((thread / "comm").read_text(), thread / "schedstat") for thread in threads)
    files = [file for name, file in named if name.startswith("worker-")]
    return lambda: [int(file.read_text().split()[0]) / 1e9 for file in files]


def time_until_helped(node, load):
    """Milliseconds, or None if the load has ended without ever saturating the first worker alone."""
    clocks = worker_clocks(node)
    idle_s = sum(clocks()[1:])
    samples = deque(maxlen=BUSY_SAMPLES + 1)
    busy_since = None
    while not load.done():
        now = time.monotonic()
        first, *others = clocks()
        if sum(others) - idle_s >= HELP_S:
            return busy_since and 1000 * (now - busy_since)
        samples.append((now, first))
        then, before = samples[0]
        is_busy = len(samples) > BUSY_SAMPLES and first - before >= BUSY_SHARE * (now - then)
        if is_busy and not busy_since:
            busy_since = then
        time.sleep(SAMPLE_S)
    if busy_since:
        raise Failed("the first worker was busy, but got no help")
    return None


def help_row(options, name, load):
    times = []
    for _ in range(options.rounds):
        with (
            Testbed(options, 256, threads=options.threads) as testbed,
            ThreadPoolExecutor() as pool,
        ):
            server = Ringcached.start(testbed)
            line = f"--server {server.address} {SUDDEN} {load}"
            running = pool.submit(measure.run_load, options.load, line)
            times.append(time_until_helped(server.process, running))
            running.result()
    times = [ms for ms in times if ms]
    return [name, len(times), spread(times, 0) if times else ""]


def main():
    parser = argument_parser(__doc__, sizes="3,10")
    parser.add_argument(
        "--rounds", metavar="N", type=int, default=7, help="rounds of each row (default: 7)"
    )
    options = parser.parse_args()
    options.load = measure.load_generator(options.ringcached)
    network.isolate()
    measure.print_conditions(options.ringcached)
    rows = [help_row(options, name, load) for name, load in SUDDEN_LOADS.items()]
    table("Until a second worker helps", ["Load", "Rounds that count", "ms"], rows)
    hosts = network.create_hosts(max(options.sizes))
    rows = [cost_row(options, hosts[:size]) for size in options.sizes]
    table("The cost of spare workers", ["Nodes", f"CPU of -t {options.threads} over -t 1"], rows)


if __name__ == "__main__":
    script.run(main)
