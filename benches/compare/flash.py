#!/usr/bin/env python3
"""Compares the flash tier with memcached's extstore, at the same -m and the same disk for each copy.

    benches/compare/flash.py --write   # updates docs/sizing.md

The files go to the temporary folder. extstore reads through the page cache, so they are dropped from there ten
times a second, as they would be on a machine without spare RAM. Values are written slowly, because extstore evicts
what it can't write in time.
"""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import measure
from harness import ROOT, Client, Cluster, Failed, docs, script
from measure import MIB, spread
from sides import Memcached, Testbed, Twemproxy

MEMORY_MIB = 64
FILE_MIB = 512
FILL_BYTES_PER_S = 30_000_000
KEY_BYTES = 24
READS = "--reads 100% --connections 16 --duration 2s --warm-up 0s --verify"
# Four times more data than fits, and enough requests to fill the files twice before the measurement.
ZIPF = (
    "--keys 200k --value-bytes 32000 --dist zipf:0.99 --reads 100% --cache-aside "
    "--rate 5000/s --warm-up 300000 --requests 60k"
)


class FlashSide:
    """Servers with flash files, and the address through which clients reach them."""

    def __init__(self, options, address, processes, servers):
        self._options = options
        self._address = address
        self._processes = processes
        self._servers = servers

    def run(self, *load):
        pids = ",".join(str(process.pid) for process in self._processes)
        where = f"--server {self._address} --pid {pids} --key-bytes {KEY_BYTES}"
        return measure.run_load(self._options.load, *load, where)

    def total(self, name):
        total = 0
        for address in self._servers:
            with Client(address) as client:
                total += int(client.stats()[name])
        return total


@contextmanager
def uncached(folder):
    stopping = threading.Event()

    def run():
        while not stopping.wait(0.1):
            for path in folder.glob("*.flash"):
                with path.open("rb") as file:
                    os.fdatasync(file)
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


def start_ringcached(testbed, nodes):
    cluster = testbed.enter_context(Cluster(testbed.options.ringcached, *testbed.limit_flags()))
    for number in range(nodes):
        cluster.add(f"--flash={cluster.folder}/{number}.flash:{min(nodes, 2) * FILE_MIB}m")
    cluster.wait_until_settled()
    entry = cluster.add_proxy() if nodes > 1 else cluster.nodes[0]
    addresses = [node.address for node in cluster.nodes]
    return FlashSide(testbed.options, entry.address, [*cluster.nodes, *cluster.proxies], addresses)


def start_memcached(testbed, nodes):
    folder = testbed.new_folder()
    servers = [
        Memcached.start(testbed, "-o", f"ext_path={folder}/{number}.flash:{FILE_MIB}m")
        for number in range(nodes)
    ]
    testbed.enter_context(uncached(folder))
    proxies = [Twemproxy.start(testbed, servers)] if nodes > 1 else []
    processes = [server.process for server in servers + proxies]
    addresses = [server.address for server in servers]
    return FlashSide(testbed.options, (proxies or servers)[0].address, processes, addresses)


@contextmanager
def both_sides(options, nodes):
    with Testbed(options, MEMORY_MIB) as testbed:
        yield start_ringcached(testbed, nodes), start_memcached(testbed, nodes)


def on_both(sides, *load):
    """For loads whose time doesn't matter."""
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda side: side.run(*load), sides))


def read_row(options, nodes, value_bytes):
    keys = 5 * nodes * MEMORY_MIB * MIB // value_bytes
    data = f"--keys {keys} --value-bytes {value_bytes}"
    rate = nodes * FILL_BYTES_PER_S // value_bytes
    fill = f"--reads 0% --dist sequential --connections 1 --rate {rate}/s --requests {keys}"
    with both_sides(options, nodes) as sides:
        on_both(sides, data, fill, "--warm-up 0s --verify")
        rounds = []
        for number in range(options.rounds):
            order = sides if number % 2 else sides[::-1]
            runs = {side: side.run(data, READS, f"--seed {number}") for side in order}
            rounds.append([runs[side] for side in sides])
        ours = sides[0]
        written = ours.total("extstore_bytes_written") / (
            ours.total("extstore_objects_used") * value_bytes
        )
    if any(run["hit_ratio"] < 0.99 for run, _ in rounds):
        raise Failed(f"values of {value_bytes} bytes were lost")

    def ratios(name):
        return spread([run[name] / theirs[name] for run, theirs in rounds])

    where = "1" if nodes == 1 else f"{nodes}, through a proxy"
    size = f"{value_bytes // 1000} kB"
    return [where, size, ratios("server_cpu_us_per_op"), ratios("p99_us"), f"{written:.2f}"]


def zipf_sentence(options):
    with both_sides(options, 3) as sides:
        ours, theirs = (run["hit_ratio"] for run in on_both(sides, ZIPF))
    return (
        "With Zipf keys and four times more data than fits, three nodes with two copies and twice the disk hit\n"
        f"{ours:.1%} of the time, and extstore {theirs:.1%}."
    )


def main():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument("--rounds", metavar="N", type=int, default=5, help="(default: 5)")
    parser.add_argument("--write", action="store_true", help="put the results into the docs")
    options = parser.parse_args()
    options.load = measure.load_generator(options.ringcached)
    rivals = [Memcached, Twemproxy]
    script.require_installed(*(rival.program for rival in rivals))
    if options.write:
        measure.require_current(rivals)
    rows = [read_row(options, nodes, size) for nodes in (1, 3) for size in (4000, 100_000)]
    table = measure.captioned_table(
        "Uniform reads with five times as much data as memory, relative to extstore (behind twemproxy on three nodes)",
        ["Nodes", "Values", "CPU per read", "p99", "Bytes written per byte on flash"],
        rows,
    )
    print(table, flush=True)
    rest = f"{zipf_sentence(options)}\n\n{docs.conditions(options.ringcached, rivals)}"
    print(f"\n{rest}")
    if options.write:
        measure.replace_figures(ROOT / "docs/sizing.md", "flash.py", f"{table}\n\n{rest}")


if __name__ == "__main__":
    script.run(main)
