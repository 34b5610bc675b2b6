#!/usr/bin/env python3
"""Compares ringcached with memcached and redis-server in detail, over loopback.

    cargo build --release --workspace
    benches/compare.py                   # everything, about half an hour
    benches/compare.py --quick           # one short round, under a minute
    benches/compare.py --only cpu,idle   # selected parts

Every server gets the same load from `ringcached-bench load`, in interleaved runs.
Markdown goes to stdout, and each run is appended to --out as a line of JSON.
Needs memcached; redis-server is included if it is installed. Linux only, because
CPU time and memory are read from /proc.

The parts:

cpu     Throughput, latency and the server's CPU time per operation. Once with
        the server on one core and the load on another (16 connections), once
        with two server threads and nothing pinned (64 connections). All servers
        stay up, idle until it is their turn. A round runs each of them once, and
        every other round reverses the order. Ratios are computed within a round
        and reported as median, minimum and maximum.
memory  A fresh server is filled with items that all fit. Overhead per item is
        (RSS - RSS of the empty server) / items - key size - value size.
hits    Cache-aside on 10 times more keys than fit. ringcached gets 64 MB, and
        the limits of the others are adjusted until the same fill gives the same
        RSS, within 2 %.
fill    The share of -m that values of one size occupy at the first eviction.
churn   Value sizes change under a fixed -m; reports RSS / -m after each phase.
idle    RSS with 10,000 idle connections, and the p99 of 16 active ones.
"""

import argparse
import json
import os
import platform
import resource
import shlex
import shutil
import socket
import statistics
import sys
import time
from pathlib import Path

import measure
from measure import Failed, merge_options, note, spread, table

MIB = 1 << 20

# Name and load generator options.
CPU_ROWS = [
    ("90/10, no pipeline", "--reads 90%"),
    ("get pipelined 16", "--reads 100% --pipeline 16"),
    ("mg pipelined 16", "--protocol meta --reads 100% --pipeline 16"),
    ("set pipelined 16", "--reads 0% --pipeline 16"),
    ("90/10 pipelined 16", "--reads 90% --pipeline 16"),
    ("multiget of 100", "--reads 100% --multiget 100"),
    ("100 KiB values", "--reads 90% --key-prefix big: --keys 1k --value-bytes 100KiB"),
]
CHURN_PHASES = ["50-150", "800-1200", "100-4000", "10000-60000", "20-60", "50-150"]
HIT_ROWS = [("zipf 0.99", "zipf:0.99", 0), ("zipf 1.0", "zipf:1.0", 0), ("zipf 0.99, 10 % scan", "zipf:0.99", 10),
            ("zipf 1.0, 10 % scan", "zipf:1.0", 10)]
ITEM_BYTES = [32, 100, 1024]
FILL_BYTES = [100, 1000, 10_000, 33_000, 66_000, 262_144, 524_288, 1_048_266]
KEY_BYTES = 16


class Server(measure.Process):
    """A server on a free port."""

    def __init__(self, options, kind, memory_mb, threads=1, connections=1024, cores=None):
        self.kind = kind
        self.memory_mb = memory_mb
        port = measure.free_port()
        super().__init__(options.command(kind, port, memory_mb, threads, connections), port, cores)

    def status(self, field):
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(field + ":"):
                return int(line.split()[1]) * 1024
        raise Failed(f"/proc/{self.pid}/status has no {field}")

    def settled_rss(self, options):
        """The RSS once it is stable within 0.1 %. Hash tables keep growing in the background for a while."""
        deadline = time.monotonic() + 20
        last = self.status("VmRSS")
        while time.monotonic() < deadline:
            time.sleep(0.1 if options.quick else 1)
            now = self.status("VmRSS")
            if abs(now - last) <= last / 1000:
                return now
            last = now
        return last

    def items(self):
        """The number of items that the server reports."""
        return int(self.ask(b"DBSIZE\r\n")[1:]) if self.kind == "redis" else self.statistic("curr_items")

    def statistic(self, name):
        """One counter from memcached's `stats`."""
        lines = self.ask(b"stats\r\n").decode().splitlines()
        return int(dict(line.split(" ", 2)[1:] for line in lines if line.startswith("STAT "))[name])

    def ask(self, request):
        with socket.create_connection(("127.0.0.1", self.port), 5) as client:
            client.sendall(request)
            reply = b""
            while not (reply.endswith(b"END\r\n") or reply.startswith(b":") and reply.endswith(b"\r\n")):
                part = client.recv(65536)
                if not part:
                    raise Failed(f"{self.kind} closed the connection without answering {request}")
                reply += part
        return reply

    def bench(self, options, line, cores=None, **limits):
        """Runs the load once, records the results as JSON and returns them."""
        line = merge_options(line, "--protocol redis" if self.kind == "redis" else "")
        where = f"--server 127.0.0.1:{self.port} --pid {self.pid}"
        results = measure.bench(options.load, self.kind, f"{where} {line}", cores, **limits)
        options.record({"server": self.kind, "memory_mb": self.memory_mb, "line": line, **results})
        return results


class Options:
    """The command-line options, and the settings derived from them."""

    def __init__(self, args):
        self.quick = args.quick
        self.rounds = args.rounds
        self.seconds = args.seconds
        self.ringcached = shlex.split(args.ringcached) if args.ringcached else [measure.release_binary()]
        measure.require_built(self.ringcached[0])
        self.load = measure.load_generator(self.ringcached, args.load)
        measure.require_installed("memcached")
        self.kinds = ["ringcached", "memcached"]
        if shutil.which("redis-server") and not args.no_redis:
            self.kinds.append("redis")
        self.out = open(args.out, "a", encoding="utf-8")

    def record(self, entry):
        print(json.dumps(entry), file=self.out, flush=True)

    def command(self, kind, port, memory_mb, threads, connections):
        """The command line that starts a server."""
        if kind == "redis":
            limits = f"--maxmemory {int(memory_mb * MIB)} --maxmemory-policy allkeys-lfu"
            no_persistence = ["--save", "", "--appendonly", "no"]
            line = f"redis-server --port {port} --bind 127.0.0.1 --maxclients {connections} {limits}"
            return line.split() + no_persistence
        program = self.ringcached if kind == "ringcached" else ["memcached"]
        user = measure.memcached_user_flags() if kind == "memcached" else []
        return program + user + f"-p {port} -l 127.0.0.1 -t {threads} -m {round(memory_mb)} -c {connections}".split()

    def versions(self):
        lines = []
        for command in (self.ringcached + ["--version"], ["memcached", "--version"], ["redis-server", "--version"]):
            if command[0] != "redis-server" or "redis" in self.kinds:
                lines.append(measure.version(command))
        return lines


class Servers:
    """One server of each kind, all running at the same time."""

    def __init__(self, options, **settings):
        self.all = {}
        try:
            for kind in options.kinds:
                self.all[kind] = Server(options, kind, **settings)
        except BaseException:
            self.__exit__()
            raise

    def __enter__(self):
        return self.all

    def __exit__(self, *_):
        for server in self.all.values():
            server.stop()


def compare_cpu(options):
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        raise Failed("two cores are needed: one for the server, one for the load")
    pinned = {"threads": 1, "cores": {cores[0]}}
    cpu_rows(options, "One server core, 16 connections", pinned, "--connections 16 --threads 1", {cores[1]})
    unpinned = {"threads": 2, "cores": set(cores[:2])}
    cpu_rows(options, "Two cores, unpinned, 64 connections", unpinned, "--connections 64 --threads 2", set(cores[:2]))


def cpu_rows(options, title, settings, line, load_cores):
    keys = "10k" if options.quick else "100k"
    rows = []
    with Servers(options, memory_mb=1024, **settings) as servers:
        for name, extra in CPU_ROWS:
            note(f"{title}: {name}")
            load_options = f"--keys {keys} {line} {extra}"
            if not rows or "--key-prefix" in extra:
                for server in servers.values():
                    server.bench(options, f"{load_options} --preload --requests 64", load_cores)
            rounds = cpu_rounds(options, servers, load_options, load_cores)
            rows.append(cpu_row(name, rounds))
    redis = ["redis CPU us/op"] if "redis" in options.kinds else []
    columns = ["load", "CPU us/op", "memcached", "CPU ratio", "throughput ratio", "p50 ratio", "p99 ratio"]
    table(title, columns + ["p99 us, ringcached / memcached"] + redis, rows)


def cpu_rounds(options, servers, load_options, load_cores):
    """The results of each server, round by round."""
    timing = f"--duration {options.seconds}s --warm-up {min(options.seconds / 4, 1)}s"
    rounds = []
    for number in range(options.rounds):
        order = list(servers) if number % 2 == 0 else list(reversed(servers))
        line = f"{load_options} {timing} --seed {number}"
        rounds.append({kind: servers[kind].bench(options, line, load_cores) for kind in order})
    return rounds


def cpu_row(name, rounds):
    def ratio(field):
        return spread([run["ringcached"][field] / run["memcached"][field] for run in rounds])

    def median(kind, field, digits):
        return f"{statistics.median(run[kind][field] for run in rounds):.{digits}f}"

    cost = "server_cpu_us_per_op"
    tails = f"{median('ringcached', 'p99_us', 0)} / {median('memcached', 'p99_us', 0)}"
    row = [name, median("ringcached", cost, 2), median("memcached", cost, 2), ratio(cost)]
    row += [ratio("ops_per_s"), ratio("p50_us"), ratio("p99_us"), tails]
    return row + ([median("redis", cost, 2)] if "redis" in rounds[0] else [])


def compare_memory(options):
    items = 50_000 if options.quick else 1_000_000
    rows = []
    for value_bytes in ITEM_BYTES[1:2] if options.quick else ITEM_BYTES:
        row = [f"{value_bytes} B"]
        overheads = {}
        for kind in options.kinds:
            note(f"memory: {kind}, values of {value_bytes} bytes")
            with Server(options, kind, memory_mb=4096) as server:
                overheads[kind] = overhead(options, server, items, value_bytes)
            row.append(f"{overheads[kind]:.1f}")
        row.insert(3, f"{overheads['ringcached'] / overheads['memcached']:.2f}")
        rows.append(row)
    others = ["redis"] if "redis" in options.kinds else []
    columns = ["values", "ringcached", "memcached", "ratio"] + others
    table(f"Overhead per item in bytes, {items:,} items with keys of {KEY_BYTES} bytes", columns, rows)


def overhead(options, server, items, value_bytes):
    data = f"--keys {items} --key-bytes {KEY_BYTES} --value-bytes {value_bytes} --connections 4"
    # Allocate the connection and thread buffers first, so that they don't count as item overhead.
    server.bench(options, f"{data} --reads 100% --requests 1k")
    empty = server.settled_rss(options)
    server.bench(options, f"{data} --preload --reads 100% --requests 1k --verify")
    full = server.settled_rss(options)
    held = server.items()
    if held != items:
        raise Failed(f"{server.kind} holds {held} of {items} items")
    options.record({"server": server.kind, "items": items, "value_bytes": value_bytes, "rss_empty": empty, "rss": full})
    return (full - empty) / items - KEY_BYTES - value_bytes


def compare_hits(options):
    keys, memory_mb, requests = (200_000, 8, "100k") if options.quick else (4_000_000, 64, "12M")
    data = f"--keys {keys} --value-bytes 100 --connections 16 --pipeline 16"
    limits = {"ringcached": memory_mb}
    target_rss = filled_rss(options, "ringcached", memory_mb, data, keys)
    for kind in options.kinds[1:]:
        limits[kind] = limit_for_rss(options, kind, memory_mb, data, keys, target_rss)
    rows = []
    for name, distribution, scan in HIT_ROWS[3:] if options.quick else HIT_ROWS:
        row = [name]
        for kind in options.kinds:
            note(f"hits: {kind}, {name}")
            with Server(options, kind, limits[kind]) as server:
                line = f"--protocol meta {data} --reads 100% --cache-aside --dist {distribution} --scan {scan}%"
                run = server.bench(options, f"{line} --warm-up {requests} --requests {requests}")
                ratio = run["hit_ratio_without_scan"]
                row.append(f"{ratio:.4f} at {run['server_rss_bytes'] / MIB:.0f} MiB")
        rows.append(row)
    names = [f"{kind}, limit {limits[kind]:.0f} MB" for kind in options.kinds]
    table(f"Hit ratio, cache-aside, {keys:,} keys of 100 bytes, at equal RSS (scanned keys not counted)",
          ["load", *names], rows)


def filled_rss(options, kind, memory_mb, data, keys):
    """RSS after half of all keys were written, which is more than fit."""
    with Server(options, kind, memory_mb) as server:
        server.bench(options, f"{data} --reads 0% --dist sequential --requests {keys // 2}")
        return server.settled_rss(options)


def limit_for_rss(options, kind, memory_mb, data, keys, target_rss):
    """The memory limit at which a server has the same RSS as ringcached."""
    limit = memory_mb
    for _ in range(6):
        rss = filled_rss(options, kind, limit, data, keys)
        note(f"hits: {kind} with {limit:.1f} MB takes {rss / MIB:.1f} MiB, target {target_rss / MIB:.1f}")
        if abs(rss / target_rss - 1) <= 0.02:
            break
        # The fixed overhead doesn't grow with the limit, so adjust by the difference, not the ratio.
        limit = max(limit + (target_rss - rss) / MIB * 0.9, 2)
    return limit


def compare_fill(options):
    kinds = [kind for kind in options.kinds if kind != "redis"]
    limits = [64] if options.quick else [64, 128, 1024]
    rows = []
    for value_bytes in FILL_BYTES:
        row = [f"{value_bytes:,}"]
        for memory_mb in limits:
            for kind in kinds:
                note(f"fill: {kind} -m {memory_mb}, values of {value_bytes:,} bytes")
                with Server(options, kind, memory_mb, threads=4) as server:
                    share = filled_share(server, value_bytes)
                    rss = server.status("VmRSS") / (memory_mb * MIB)
                results = {"value_bytes": value_bytes, "share": share, "rss": rss}
                options.record({"server": kind, "memory_mb": memory_mb, **results})
                row.append(f"{share:.3f}, {rss:.2f}")
        rows.append(row)
    columns = [f"{kind} -m {memory_mb}" for memory_mb in limits for kind in kinds]
    table("Share of -m that values take at the first eviction, and RSS / -m", ["bytes", *columns], rows)


def filled_share(server, value_bytes):
    """Writes values until one is evicted. Returns the share of -m that all of them would take."""
    memory = server.memory_mb * MIB
    batch_size = max(1, memory // value_bytes // 400)
    value = b"x" * value_bytes
    written = 0
    with socket.create_connection(("127.0.0.1", server.port), 60) as client:
        while not server.statistic("evictions"):
            if written * value_bytes > 2 * memory:
                raise Failed(f"{server.kind} evicted nothing after twice its memory limit was written")
            keys = range(written, written + batch_size)
            sets = [b"set %d 0 0 %d noreply\r\n%s\r\n" % (key, value_bytes, value) for key in keys]
            client.sendall(b"".join(sets) + b"mn\r\n")
            if client.recv(4, socket.MSG_WAITALL) != b"MN\r\n":
                raise Failed(f"{server.kind} refuses values of {value_bytes} bytes")
            written += batch_size
    return written * value_bytes / memory


def compare_churn(options):
    memory_mb, turnovers = (32, 1) if options.quick else (400, 2)
    rows = []
    ratios = {kind: [] for kind in options.kinds}
    for kind in options.kinds:
        with Server(options, kind, memory_mb) as server:
            for number, sizes in enumerate(CHURN_PHASES):
                note(f"churn: {kind}, {sizes} bytes")
                low, high = map(int, sizes.split("-"))
                requests = int(turnovers * memory_mb * MIB / ((low + high) / 2 + KEY_BYTES + 40))
                line = f"--reads 0% --dist sequential --keys {requests} --requests {requests}"
                # Redis 8 rejects some writes when the values get larger. That is logged, and the run goes on.
                server.bench(options, f"{line} --value-bytes {sizes} --key-prefix {number}: --pipeline 8", error_share_max=0.5)
                ratios[kind].append(server.status("VmRSS") / (memory_mb * MIB))
            ratios[kind].append(server.status("VmHWM") / (memory_mb * MIB))
    for number, sizes in enumerate([*CHURN_PHASES, "peak of all"]):
        rows.append([sizes] + [f"{ratios[kind][number]:.3f}" for kind in options.kinds])
    table(f"RSS / -m {memory_mb} after each phase of value sizes", ["bytes", *options.kinds], rows)


def compare_idle(options):
    idle = 1000 if options.quick else 10_000
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard_limit != resource.RLIM_INFINITY and hard_limit < idle + 500:
        note(f"idle: skipped, because the open file limit is only {hard_limit}")
        return
    resource.setrlimit(resource.RLIMIT_NOFILE, (idle + 500, hard_limit))
    cores = sorted(os.sched_getaffinity(0))
    line = f"--keys 10k --connections 16 --duration {options.seconds}s --warm-up 500ms"
    rows = []
    for kind in options.kinds:
        note(f"idle: {kind}")
        with Server(options, kind, 256, connections=idle + 200, cores={cores[0]}) as server:
            server.bench(options, "--keys 10k --preload --requests 64")
            runs = []
            for _ in range(options.rounds):
                baseline = server.bench(options, line, {cores[-1]})
                runs.append((baseline, server.bench(options, f"{line} --idle {idle}", {cores[-1]})))
        first_baseline, first_with_idle = runs[0]
        bytes_each = (first_with_idle["server_rss_bytes"] - first_baseline["server_rss_bytes"]) / idle
        rss_max = max(with_idle["server_rss_bytes"] for _, with_idle in runs)
        p99 = spread([with_idle["p99_us"] / baseline["p99_us"] for baseline, with_idle in runs])
        rows.append([kind, f"{rss_max / MIB:.1f} MiB", f"{bytes_each:.0f}", p99])
    table(f"{idle:,} idle connections", ["server", "RSS", "bytes each", "p99 of 16 active, with / without idle"], rows)


PARTS = {
    "cpu": compare_cpu,
    "memory": compare_memory,
    "hits": compare_hits,
    "fill": compare_fill,
    "churn": compare_churn,
    "idle": compare_idle,
}


def parts(text):
    names = text.split(",")
    unknown = [name for name in names if name not in PARTS]
    if unknown:
        raise argparse.ArgumentTypeError(f"unknown part `{unknown[0]}`; choose from: {', '.join(PARTS)}")
    return names


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="CMD", help="command that starts ringcached (default: release build)")
    parser.add_argument("--load", metavar="PATH", help="path of ringcached-bench (default: next to the server)")
    parser.add_argument("--only", metavar="PART,...", type=parts, default=list(PARTS), help=", ".join(PARTS))
    parser.add_argument("--rounds", metavar="N", type=int, help="rounds of cpu and idle (default: 5)")
    parser.add_argument("--seconds", metavar="N", type=float, help="duration of each cpu and idle run (default: 4)")
    parser.add_argument("--quick", action="store_true", help="one short round; the numbers are not reliable")
    parser.add_argument("--no-redis", action="store_true", help="skip redis-server")
    parser.add_argument("--out", metavar="FILE", default="compare.jsonl", help="file to append each run to")
    args = parser.parse_args()
    args.rounds = args.rounds or (1 if args.quick else 5)
    args.seconds = args.seconds or (0.2 if args.quick else 4.0)
    return args


def main():
    args = arguments()
    try:
        options = Options(args)
        print(f"`{shlex.join(['benches/compare.py', *sys.argv[1:]])}`: {'; '.join(options.versions())}.")
        print(f"{len(os.sched_getaffinity(0))} cores, Linux {platform.release()}, {time.strftime('%Y-%m-%d')}.")
        for name in args.only:
            PARTS[name](options)
    except Failed as error:
        note(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
