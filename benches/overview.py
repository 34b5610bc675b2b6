#!/usr/bin/env python3
"""Makes the comparison in the README: what a request costs in server CPU time.

    cargo build --release --workspace
    benches/overview.py                  # about six minutes
    benches/overview.py --write          # also updates the README, docs/benchmarks.md and the chart
    benches/overview.py --quick          # one short round, only to see that it works

One node runs beside memcached, Valkey and Redis. Three nodes with two copies run beside
three memcacheds that the clients shard themselves; the nodes get twice the memory, so
that both sides have room for the same data.

Each server has one worker thread and a host of its own, with packets of 1,500 bytes.
Its memory is full and evicting, items have a TTL, and keys follow a Zipf distribution.
All sides get the same requests, one side after the other, and every other round reverses
the order. CPU time includes replication and gossip, but not the clients.

Needs memcached, valkey-server, redis-server and iproute2 on the PATH, and either root or
unprivileged user namespaces. conda-forge has current versions of Valkey and Redis.
"""

import argparse
import itertools
import os
import re
import socket
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import bar_chart
import hosts
import measure
from measure import ROOT, Failed, note, spread

MIB = 1 << 20
KEY_BYTES = 24
# There are this many keys for each one that fits, so that writes keep evicting.
KEYS_PER_FITTING_KEY = 1.5
# No server stores an item with less than this beside its key and value.
OVERHEAD_BYTES_MIN = 40


@dataclass(frozen=True)
class Load:
    name: str
    value_bytes: int
    options: str = ""

    def memory_mb(self):
        """Enough for hundreds of items, and little enough to fill in seconds."""
        return 64 if self.value_bytes < 100_000 else 256

    def keys(self):
        fitting = self.memory_mb() * MIB / (KEY_BYTES + self.value_bytes + OVERHEAD_BYTES_MIN)
        return int(fitting * KEYS_PER_FITTING_KEY)

    def data(self):
        return f"--keys {self.keys()} --key-bytes {KEY_BYTES} --value-bytes {self.value_bytes} --ttl 1h --dist zipf:0.99"


SMALL = Load("100 B values", 100)
PIPELINED = Load("100 B values, pipelines of 16", 100, "--pipeline 16 --protocol meta")
WRITES = Load("100 B values, writes only", 100, "--reads 0%")
MULTIGET = Load("1 kB values, 30 keys per read", 1000, "--multiget 30")
LARGE = Load("100 kB values", 100_000)
HUGE = Load("1 MB values", 1_000_000)


class Server(measure.Process):
    """A server on a host of its own. Subclasses say how it starts and what it speaks."""

    protocol = ""

    def __init__(self, host, port, command):
        self.address = f"{host.address}:{port}"
        super().__init__(host.command(command), port, address=host.address)

    def ask(self, request):
        with socket.create_connection(self.endpoint, 5) as connection:
            connection.sendall(request + b"\r\nquit\r\n")
            return connection.makefile().read()

    def statistic(self, name):
        return int(re.search(rf"^STAT {name} (\d+)", self.ask(b"stats"), re.MULTILINE)[1])

    def items(self):
        return self.statistic("curr_items")

    def evictions(self):
        return self.statistic("evictions")

    def rss_bytes(self):
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def cpu_s(self):
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


class Ringcached(Server):
    name = "ringcached"
    program = "ringcached"
    colour = "#2563eb"

    def __init__(self, host, memory_mb, cluster=()):
        self._folder = tempfile.TemporaryDirectory()
        self._ready_file = Path(self._folder.name) / "ready"
        line = f"-l {host.address} -t 1 -m {memory_mb} --ready-file {self._ready_file}"
        super().__init__(host, 11211, [self.program, *line.split(), *cluster])

    def is_ready(self):
        return self._ready_file.exists()

    def stop(self):
        # SIGTERM would first hand the items over to the other nodes.
        self.process.kill()
        self.process.wait()
        self._folder.cleanup()


class Memcached(Server):
    name = "memcached"
    program = "memcached"
    colour = "#7b8794"

    def __init__(self, host, memory_mb):
        line = f"-u root -l {host.address} -p 21211 -t 1 -m {memory_mb}"
        super().__init__(host, 21211, [self.program, *line.split()])


class Redis(Server):
    name = "Redis"
    program = "redis-server"
    colour = "#e8a09a"
    protocol = "--protocol redis"
    port = 6379

    def __init__(self, host, memory_mb):
        line = f"--bind {host.address} --port {self.port} --protected-mode no"
        limit = f"--maxmemory {memory_mb * MIB} --maxmemory-policy allkeys-lfu"
        super().__init__(host, self.port, [self.program, *line.split(), *limit.split(), "--save", ""])

    def items(self):
        return int(re.match(r":(\d+)", self.ask(b"dbsize"))[1])

    def evictions(self):
        return int(re.search(r"evicted_keys:(\d+)", self.ask(b"info stats"))[1])


class Valkey(Redis):
    name = "Valkey"
    program = "valkey-server"
    colour = "#b7a6e0"
    port = 6380


KINDS = [Ringcached, Memcached, Valkey, Redis]


@dataclass
class Run:
    cpu_us_per_request: float
    hit_ratio: float | None


class Side:
    """Servers that are measured together. Each gets keys of its own, as from clients that shard by a hash."""

    def __init__(self, servers, generator):
        self.name = servers[0].name
        self._servers = servers
        self._generator = generator
        self._empty_rss_bytes = sum(server.rss_bytes() for server in servers)

    def fill(self, load):
        """Writes every key, then lets the server learn which keys are popular. A slower side must get
        as many requests for that as a faster one, or its hit ratio would be lower."""
        pipeline = 16 if load.value_bytes < 100_000 else 1
        self._send(f"{load.data()} --preload --cache-aside --pipeline {pipeline} --requests {2 * load.keys()}")
        if not all(server.evictions() for server in self._servers):
            raise Failed(f"{self.name} evicts nothing, although its memory should be full")

    def bytes_per_item(self):
        used = sum(server.rss_bytes() for server in self._servers) - self._empty_rss_bytes
        return used / sum(server.items() for server in self._servers)

    def run(self, load, seconds, seed):
        before = self._cpu_s()
        results = self._send(f"{load.data()} {load.options} --duration {seconds}s --seed {seed}")
        used = self._cpu_s() - before
        hit_ratios = [result["hit_ratio"] for result in results if result["hit_ratio"] is not None]
        requests = sum(result["operations"] for result in results)
        return Run(used / requests * 1e6, statistics.mean(hit_ratios) if hit_ratios else None)

    def _cpu_s(self):
        return sum(server.cpu_s() for server in self._servers)

    def _send(self, line):
        def send(shard):
            server = self._servers[shard]
            where = f"--server {server.address} --key-prefix {shard}: --connections {15 // len(self._servers)}"
            options = measure.merge_options(line, where, server.protocol, "--threads 1 --warm-up 0s --timeout 20s")
            return measure.bench(self._generator, self.name, options)

        with ThreadPoolExecutor() as pool:
            return list(pool.map(send, range(len(self._servers))))


def start_single_servers(machines, memory_mb, running):
    return [[running.enter_context(kind(machines[0], memory_mb))] for kind in KINDS]


def start_clusters(machines, memory_mb, running):
    def start_node(host):
        join = [] if host is machines[0] else ["--join", f"{machines[0].address}:7946"]
        return Ringcached(host, 2 * memory_mb, ["--peer-listen", f"{host.address}:7946", *join])

    nodes = [running.enter_context(start_node(host)) for host in machines]
    return [nodes, [running.enter_context(Memcached(host, memory_mb)) for host in machines]]


class Comparison:
    """The runs of several sides under several loads."""

    def __init__(self, start, loads):
        self._start = start
        self._loads = loads
        # A round that repeated an earlier sequence of keys would find them all. The fill uses seed 0.
        self._seeds = itertools.count(1)
        self.runs = {}
        self.bytes_per_item = {}

    def measure(self, machines, generator, rounds, seconds):
        for value_bytes in sorted({load.value_bytes for load in self._loads}):
            loads = [load for load in self._loads if load.value_bytes == value_bytes]
            with ExitStack() as running:
                sides = [Side(servers, generator) for servers in self._start(machines, loads[0].memory_mb(), running)]
                for side in sides:
                    note(f"filling {side.name} with values of {value_bytes:,} bytes")
                    side.fill(loads[0])
                self.bytes_per_item[value_bytes] = {side.name: side.bytes_per_item() for side in sides}
                for load in loads:
                    self._measure_load(sides, load, rounds, seconds)

    def _measure_load(self, sides, load, rounds, seconds):
        note(load.name)
        runs = self.runs[load] = {side.name: [] for side in sides}
        for number, seed in zip(range(rounds), self._seeds):
            for side in sides if number % 2 == 0 else reversed(sides):
                runs[side.name].append(side.run(load, seconds, seed))

    def cpu_us(self, load):
        return {name: statistics.median(run.cpu_us_per_request for run in runs) for name, runs in self.runs[load].items()}

    def ratios(self, load, name, baseline=Memcached.name):
        """One side's CPU time over another's, round by round."""
        pairs = zip(self.runs[load][name], self.runs[load][baseline])
        return [run.cpu_us_per_request / other.cpu_us_per_request for run, other in pairs]

    def panel(self, title):
        def bars(load):
            # From the same medians as the README's tables, so that the chart never contradicts them.
            cpu_us = self.cpu_us(load)
            return {name: us / cpu_us[Memcached.name] for name, us in cpu_us.items()}

        return bar_chart.Panel(title, {load.name: bars(load) for load in self.runs})


def figure(value):
    return f"{value:.1f}" if value < 100 else f"{value:,.0f}"


def markdown_table(columns, rows):
    lines = [columns, ["---", *["---:"] * (len(columns) - 1)], *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def summary(single, cluster):
    """The tables of the README."""
    rows = [[load.name, *(f"{figure(us)} µs" for us in single.cpu_us(load).values())] for load in single.runs]
    memory = single.bytes_per_item[SMALL.value_bytes].values()
    rows.append([f"memory per item, {KEY_BYTES + SMALL.value_bytes} B of key and value", *(f"{it:.0f} B" for it in memory)])
    cluster_rows = [
        [load.name, *(f"{figure(us)} µs" for us in cluster.cpu_us(load).values()), spread(cluster.ratios(load, Ringcached.name), 1)]
        for load in cluster.runs
    ]
    return "\n\n".join([
        markdown_table(["One server: CPU per request", *(kind.name for kind in KINDS)], rows),
        markdown_table(["Three servers: CPU per request", "ringcached, two copies", "sharded memcached", "ratio in a round (range)"], cluster_rows),
        conditions(),
    ])


def details(single, cluster):
    """The tables of docs/benchmarks.md."""
    def table(title, comparison):
        def row(load):
            runs = comparison.runs[load]
            hits = [statistics.median(run.hit_ratio or 0 for run in side) for side in runs.values()]
            ratios = [spread(comparison.ratios(load, Ringcached.name, peer)) for peer in peers]
            return [load.name, *ratios, " / ".join(f"{100 * it:.0f}" for it in hits) if any(hits) else "–"]

        _, *peers = next(iter(comparison.runs.values()))
        return markdown_table([title, *(f"CPU vs. {peer}" for peer in peers), "hit ratios, %"], map(row, comparison.runs))

    return "\n\n".join([table("One node", single), table("Three nodes", cluster), conditions()])


def conditions():
    def version(kind):
        return kind.name + " " + re.search(r"\d+\.\d+\.\d+", measure.version([kind.program, "--version"]))[0]

    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{len(os.sched_getaffinity(0))} cores" + (f" ({processor[1]})" if processor else "")
    *others, last = map(version, KINDS[1:])
    return f"Measured on {time.strftime('%Y-%m-%d')} against {', '.join(others)} and {last}, on {machine}."


def chart(single, cluster):
    return bar_chart.draw(
        "Server CPU time per request, relative to memcached",
        "Shorter is better. Full memory, skewed keys, 90 % reads, packets of 1,500 bytes. The two panels have different scales.",
        {kind.name: kind.colour for kind in KINDS},
        [single.panel("One server"), cluster.panel("Three servers (ringcached keeps two copies)")],
    )


def replace_tables(page, tables):
    marked = re.compile(r"(<!-- made by benches/overview.py -->\n).*?(<!-- end -->)", re.DOTALL)
    text, count = marked.subn(lambda found: f"{found[1]}{tables}\n{found[2]}", page.read_text())
    if count != 1:
        raise Failed(f"{page} does not say where the tables go")
    page.write_text(text)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="PATH", default=measure.release_binary(), help="the server (default: release build)")
    parser.add_argument("--rounds", metavar="N", type=int, default=5, help="rounds of each load (default: 5)")
    parser.add_argument("--seconds", metavar="N", type=float, default=1.0, help="duration of each run (default: 1)")
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument("--quick", action="store_true", help="one short round of two loads; the numbers are not reliable")
    purpose.add_argument("--write", action="store_true", help="update the README, docs/benchmarks.md and the chart")
    return parser.parse_args()


def compare(args):
    Ringcached.program = args.ringcached
    measure.require_built(args.ringcached)
    measure.require_installed(*(kind.program for kind in KINDS))
    generator = measure.load_generator([args.ringcached])
    hosts.isolate()
    machines = hosts.create(3)
    os.environ["RINGCACHED_SECRET"] = os.urandom(16).hex()

    single = Comparison(start_single_servers, [SMALL] if args.quick else [SMALL, PIPELINED, MULTIGET, LARGE])
    cluster = Comparison(start_clusters, [MULTIGET] if args.quick else [SMALL, WRITES, MULTIGET, LARGE, HUGE])
    for comparison in (single, cluster):
        comparison.measure(machines, generator, *((1, 0.2) if args.quick else (args.rounds, args.seconds)))

    print(summary(single, cluster), details(single, cluster), sep="\n\n")
    if args.write:
        replace_tables(ROOT / "README.md", summary(single, cluster))
        replace_tables(ROOT / "docs/benchmarks.md", details(single, cluster))
        (ROOT / "docs/pictures/comparison.svg").write_text(chart(single, cluster))


def main():
    try:
        compare(arguments())
    except Failed as error:
        note(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
