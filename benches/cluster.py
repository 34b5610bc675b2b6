#!/usr/bin/env python3
"""Compares three ringcached nodes with two copies against other multi-server setups:
a Redis Cluster of three primaries with one replica each, and Debian's nutcracker
(twemproxy) in front of three memcached servers.

    cargo build --release --workspace
    benches/cluster.py                   # about ten minutes
    benches/cluster.py --quick           # one short round; the numbers are not reliable

Both sides of a row get the same load from `ringcached-bench load`, one after the
other, and every other round reverses the order. Ratios are computed within a round
and reported as median, minimum and maximum. CPU time is the total for all of a
side's processes as counted by the kernel's scheduler, so it includes gossip and
replication but not the load generator. Nothing is pinned, and each server has one
worker thread. Markdown goes to stdout, and each run is appended to --out as a line
of JSON. Linux only; needs redis-server, redis-cli, memcached and nutcracker.

ring-aware   Each connection goes to one node and only requests keys for which that
             node is the primary. Batches are the same size for Redis and ringcached.
thin         Connections are spread over all nodes and request any key, so two out of
             three requests are forwarded. nutcracker's clients only know the
             proxy's address.
WAIT each    `WAIT 1 0` after every set, so that each is acknowledged once a replica
             has it, as with --write-ack all. A set's latency includes its WAIT.
WAIT batch   One `WAIT 1 0` after all sets of a batch, for clients that can afford
             to wait.
"""

import argparse
import json
import os
import platform
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import measure
from measure import Failed, Node, Process, merge_options, note, spread, table

REDIS = "redis-server --bind 127.0.0.1 --cluster-enabled yes --save  --appendonly no"
BATCH = "--pipeline 16"
RING = "--ring=primary"
THIN = "--ring=any"

# Name, our side and its load options, their side and its load options.
ROWS = [
    ("90/10 pipelined 16, one / asynchronous", "one", f"{RING} {BATCH}", "redis", f"{RING} {BATCH}"),
    ("90/10 pipelined 16, all / WAIT each", "all", f"{RING} {BATCH}", "redis", f"{RING} {BATCH} --wait each"),
    ("90/10 pipelined 16, all / WAIT batch", "all", f"{RING} {BATCH}", "redis", f"{RING} {BATCH} --wait batch"),
    ("set pipelined 16, all / WAIT each", "all", f"{RING} {BATCH} --reads 0%", "redis",
     f"{RING} {BATCH} --reads 0% --wait each"),
    ("set pipelined 16, all / WAIT batch", "all", f"{RING} {BATCH} --reads 0%", "redis",
     f"{RING} {BATCH} --reads 0% --wait batch"),
    ("set, no pipeline, all / WAIT each", "all", f"{RING} --reads 0%", "redis", f"{RING} --reads 0% --wait each"),
    ("get, no pipeline, thin / nutcracker", "all", f"{THIN} --reads 100%", "proxy", "--reads 100%"),
    ("get pipelined 16, thin / nutcracker", "all", f"{THIN} {BATCH} --reads 100%", "proxy", f"{BATCH} --reads 100%"),
    ("multiget of 100, thin / nutcracker", "all", f"{THIN} --reads 100% --multiget 100",
     "proxy", "--reads 100% --multiget 100"),
    ("multiget of 100 pipelined 16, thin / nutcracker", "all", f"{THIN} {BATCH} --reads 100% --multiget 100",
     "proxy", f"{BATCH} --reads 100% --multiget 100"),
]
ATTEMPTS_MAX = 3


class Side:
    """Servers that are measured together."""

    def __init__(self, options, name, extra):
        self.options = options
        self.name = name
        self.extra = extra
        self.folder = tempfile.TemporaryDirectory(prefix="cluster-bench-")
        self.processes = []
        try:
            self.address = self.start()
        except BaseException:
            self.stop()
            raise

    def track(self, process):
        self.processes.append(process)
        return process

    def stop(self):
        for process in reversed(self.processes):
            process.stop()
        self.folder.cleanup()

    def bench(self, line):
        pids = ",".join(str(process.pid) for process in self.processes)
        line = merge_options(f"--connections 15 --threads 1 --key-prefix {self.name}:", self.extra, line)
        where = f"--server {self.address} --pid {pids}"
        for _ in range(ATTEMPTS_MAX):
            rejoins = self.rejoins()
            results = {}
            failure = ""
            try:
                results = measure.bench(self.options.load, self.name, f"{where} {line}")
            except Failed as error:
                failure = str(error)
            rejoins = self.rejoins() - rejoins
            self.options.record({"side": self.name, "line": line, "upsets": rejoins, "failed": failure, **results})
            if results and not rejoins:
                return results
            note(f"{self.name}: nodes rejoined {rejoins} times; {failure or 'retrying'}")
            self.await_healthy()
        raise Failed(f"{self.name}: {failure or 'nodes keep rejoining'}")

    def rejoins(self):
        """How many times one of the servers lost contact with its cluster and rejoined."""
        return 0

    def await_healthy(self):
        """Waits until all servers are healthy."""


class Ringcached(Side):
    def start(self):
        join = ""
        for number in range(3):
            cluster = f"--peer-listen 127.0.0.1:0 --cluster {self.name} --node-id node-{number} {join}"
            line = f"-p 0 -t 1 -m 1024 --copies 2 --write-ack {self.name} {cluster}"
            node = self.track(Node(self.options.ringcached, line, Path(self.folder.name) / f"node-{number}"))
            join = f"--join {node.ready_info['peer']}"
        self.await_healthy()
        return self.processes[0].ready_info["client"]

    def rejoins(self):
        # A node that stalls for a second assumes that it was declared down, and rejoins.
        return sum(node.log().count("this node was out of contact") for node in self.processes)

    def await_healthy(self):
        for node in self.processes:
            node.await_until(lambda: self.is_healthy(node), "did not become healthy", 30)

    def is_healthy(self, node):
        command = [*self.options.ringcached, "status", "--server", node.ready_info["client"], "-o", "json"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return result.returncode == 0 and len(json.loads(result.stdout)["members"]) == 3


class Redis(Side):
    def start(self):
        for number in range(6):
            folder = Path(self.folder.name) / str(number)
            folder.mkdir()
            port = measure.free_port()
            ports = f"--port {port} --cluster-port {measure.free_port()} --repl-diskless-sync-delay 0"
            # The double space in REDIS passes an empty argument to --save, which disables snapshots.
            self.track(Process([*REDIS.split(" "), *ports.split(), "--dir", str(folder)], port))
        servers = [f"127.0.0.1:{process.port}" for process in self.processes]
        command = ["redis-cli", "--cluster", "create", *servers, "--cluster-replicas", "1", "--cluster-yes"]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        if result.returncode:
            raise Failed(f"{shlex.join(command)}: {result.stdout} {result.stderr}")
        for process in self.processes:
            process.await_until(lambda: self.is_healthy(process.port), "did not join the cluster", 30)
        return servers[0]

    def is_healthy(self, port):
        state = redis_cli(port, "CLUSTER INFO")
        role = redis_cli(port, "INFO replication")
        linked = "connected_slaves:1" if "role:master" in role else "master_link_status:up"
        return "cluster_state:ok" in state and linked in role


def redis_cli(port, command):
    result = subprocess.run(["redis-cli", "-p", str(port), *command.split()], capture_output=True, text=True, check=False)
    return result.stdout


class Proxy(Side):
    def start(self):
        servers = []
        for number in range(3):
            port = measure.free_port()
            command = ["memcached", *measure.memcached_user_flags(), *f"-p {port} -l 127.0.0.1 -t 1 -m 1024".split()]
            self.track(Process(command, port))
            servers.append(f"   - 127.0.0.1:{port}:1 m{number}")
        port = measure.free_port()
        admin = measure.free_port()
        file = Path(self.folder.name) / "nutcracker.yml"
        config = ["pool:", f"  listen: 127.0.0.1:{port}", "  hash: fnv1a_64", "  distribution: ketama",
                "  preconnect: true", "  timeout: 5000", "  servers:", *servers]
        file.write_text("\n".join(config) + "\n")
        self.track(Process(["nutcracker", "-c", str(file), "-s", str(admin), "-a", "127.0.0.1"], port))
        return f"127.0.0.1:{port}"


class Options:
    """The command-line options, and the settings derived from them."""

    def __init__(self, args):
        self.quick = args.quick
        self.rounds = args.rounds
        self.seconds = args.seconds
        self.ringcached = shlex.split(args.ringcached) if args.ringcached else [measure.release_binary()]
        self.only = args.only
        measure.require_built(self.ringcached[0])
        self.load = measure.load_generator(self.ringcached, args.load)
        measure.require_installed("memcached", "nutcracker", "redis-server", "redis-cli")
        self.out = open(args.out, "a", encoding="utf-8")

    def record(self, entry):
        print(json.dumps(entry), file=self.out, flush=True)


class Sides(dict):
    """All sides, running at the same time. Each is idle until it is its turn."""

    def __init__(self, options):
        super().__init__()
        kinds = {"one": (Ringcached, ""), "all": (Ringcached, ""), "redis": (Redis, "--protocol redis"),
                 "proxy": (Proxy, "")}
        try:
            for name, (kind, extra) in kinds.items():
                note(f"starting {name}")
                self[name] = kind(options, name, extra)
        except BaseException:
            self.__exit__()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for side in self.values():
            side.stop()


def compare(options):
    keys = "10k" if options.quick else "100k"
    timing = f"--keys {keys} --duration {options.seconds}s --warm-up {min(options.seconds / 4, 1)}s"
    rows = []
    words = [word for word in options.only.split(",") if word]
    with Sides(options) as sides:
        for name, side in sides.items():
            ring = "" if name == "proxy" else RING
            side.bench(f"--keys {keys} {ring} --preload --requests 64")
        for row in ROWS:
            if not words or any(word in row[0] for word in words):
                note(row[0])
                try:
                    rows.append(measure_row(options, sides, row, timing))
                except Failed as error:
                    # Carry on, because the remaining rows are still useful.
                    note(str(error))
                    rows.append([row[0], "gave up", "", "", "", "", "", ""])
        columns = ["load", "CPU us/op", "baseline", "CPU ratio", "throughput ratio", "p50 us", "p99 us", "p99.9 us"]
        if rows:
            table("CPU of the whole cluster, ringcached / baseline", columns, rows)
        if not words or "forwarded" in words:
            note("forwarded")
            measure_forwarding(options, sides["all"], timing)


def measure_row(options, sides, row, timing):
    name, our_side, our_line, their_side, their_line = row
    rounds = []
    for number in range(options.rounds):
        pair = [(our_side, our_line), (their_side, their_line)]
        order = pair if number % 2 == 0 else pair[::-1]
        run = {side: sides[side].bench(f"{timing} --seed {number} {line}") for side, line in order}
        rounds.append((run[our_side], run[their_side]))

    def ratio(field):
        return spread([ours[field] / theirs[field] for ours, theirs in rounds])

    def both(field, digits=0):
        return " / ".join(f"{median(runs, field):.{digits}f}" for runs in zip(*rounds))

    cost = "server_cpu_us_per_op"
    ours, theirs = (f"{median(runs, cost):.2f}" for runs in zip(*rounds))
    latencies = [both(field) for field in ("p50_us", "p99_us", "p999_us")]
    return [name, ours, theirs, ratio(cost), ratio("ops_per_s"), *latencies]


def median(runs, field):
    return statistics.median(run[field] for run in runs)


def measure_forwarding(options, side, timing):
    """Compares the latency of local and forwarded gets. One connection sends one request at a time, so the
    machine is otherwise idle."""
    line = f"{timing} --connections 1 --reads 100%"
    rounds = []
    for number in range(options.rounds):
        places = ["primary", "other"] if number % 2 == 0 else ["other", "primary"]
        run = {place: side.bench(f"{line} --seed {number} --ring={place}") for place in places}
        rounds.append((run["primary"], run["other"]))
    fields = ["p50_us", "p99_us", "p999_us"]
    rows = [[name, *(f"{median(runs, field):.0f}" for field in fields)]
            for name, runs in zip(["local", "forwarded"], zip(*rounds))]
    extra_us = [spread([other[field] - local[field] for local, other in rounds], 0) for field in fields]
    table("Get latency on one connection, local and forwarded, in microseconds",
          ["key", "p50", "p99", "p99.9"], [*rows, ["forwarded minus local", *extra_us]])


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="CMD", help="command that starts ringcached (default: release build)")
    parser.add_argument("--load", metavar="PATH", help="path of ringcached-bench (default: next to the server)")
    parser.add_argument("--only", metavar="WORD,...", default="", help="rows whose name contains one of these, or `forwarded`")
    parser.add_argument("--rounds", metavar="N", type=int, help="rounds (default: 5)")
    parser.add_argument("--seconds", metavar="N", type=float, help="duration of each run (default: 4)")
    parser.add_argument("--quick", action="store_true", help="one short round; the numbers are not reliable")
    parser.add_argument("--out", metavar="FILE", default="cluster.jsonl", help="file to append each run to")
    args = parser.parse_args()
    args.rounds = args.rounds or (1 if args.quick else 5)
    args.seconds = args.seconds or (0.2 if args.quick else 4.0)
    return args


def main():
    args = arguments()
    try:
        options = Options(args)
        programs = [options.ringcached + ["--version"], ["redis-server", "--version"], ["nutcracker", "--version"],
                    ["memcached", "--version"]]
        versions = "; ".join(measure.version(command) for command in programs)
        print(f"`{shlex.join(['benches/cluster.py', *sys.argv[1:]])}`: {versions}.")
        print(f"{len(os.sched_getaffinity(0))} cores, Linux {platform.release()}, {time.strftime('%Y-%m-%d')}.")
        compare(options)
    except Failed as error:
        note(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
