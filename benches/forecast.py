#!/usr/bin/env python3
"""Compares the forecast of a three-node cluster with the clusters that it describes.

    cargo build --release --workspace
    benches/forecast.py [--ringcached PATH] [--trace FILE.xz] [--scenarios all]

Every cluster gets the same reads, and a write after each miss. The first half warms it up, and both the forecast and
the real hit ratios cover the second half, so the machine need not be quiet. A trace holds one big-endian 32-bit key
for each read. Exits with 1 if a forecast is off by more than two points."""

import argparse
import array
import collections
import itertools
import lzma
import random
import re
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import measure
from measure import Failed, Node, note, table
from nodes import Connection

ERROR_POINTS_MAX = 2
KEYS = 500_000
KEYS_PER_GET = 40
# Nodes publish their simulated misses once a second.
PUBLISH_S = 1.5

Shape = collections.namedtuple("Shape", "nodes memory_factor flags", defaults=(3, 1, ""))
SCENARIOS = {
    "half_the_memory": Shape(memory_factor=0.5),
    "twice_the_memory": Shape(memory_factor=2),
    "one_more_node": Shape(nodes=4),
    "one_fewer_node": Shape(nodes=2),
    "replicate_hot": Shape(flags="--replicate hot"),
    "replicate_one": Shape(flags="--replicate 1"),
}


def workloads(args):
    """Yields the name and the keys of each load."""
    if args.trace:
        keys = array.array("i", lzma.open(args.trace).read(4 * args.reads))
        if sys.byteorder == "little":
            keys.byteswap()
        yield Path(args.trace).name, keys
        return
    for exponent in map(float, args.zipf.split(",")):
        weights = [rank**-exponent for rank in range(1, KEYS + 1)]
        yield f"zipf {exponent}", random.Random(1).choices(range(KEYS), weights, k=args.reads)


def replay(nodes, keys, value):
    """Returns the reads and the misses. As behind a load balancer, a refill goes to another node than its miss."""
    connections = [Connection(node.ready_info["client"]) for node in nodes]
    turns = itertools.cycle(zip(connections, connections[1:] + connections[:1]))
    reads = misses = 0
    for at, (reader, writer) in zip(range(0, len(keys), KEYS_PER_GET), turns):
        wanted = [b"k%d" % key for key in keys[at : at + KEYS_PER_GET]]
        found = {line.split()[1] for line in reader.lines(b"get %s\r\n" % b" ".join(wanted))[::2]}
        missed = [key for key in wanted if key not in found]
        reads += len(wanted)
        misses += len(missed)
        writes = (b"ms %s %d q\r\n%s\r\n" % (key, len(value), value) for key in dict.fromkeys(missed))
        if (reply := writer.line(b"".join(writes) + b"mn\r\n")) != b"MN":
            raise Failed(f"a write failed: {reply.decode()}")
    for connection in connections:
        connection.close()
    return reads, misses


def simulated_misses(nodes):
    time.sleep(PUBLISH_S)
    misses = collections.Counter()
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for node in nodes:
        text = direct.open(f"http://{node.ready_info['admin']}/metrics").read().decode()
        for scenario, count in re.findall(r'^ringcached_forecast_misses_total\{.*scenario="(\w+)".* (\d+)$', text, re.M):
            misses[scenario] += int(count)
    return misses


def hit_ratios(args, shape, keys):
    """The hit ratios of one cluster in percent, by scenario. That of `current` is real, and the others are forecasts."""
    nodes = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            for number in range(shape.nodes):
                join = f"--join {nodes[0].ready_info['peer']}" if nodes else ""
                ports = "-p 0 --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0"
                line = f"{ports} -t 1 -m {int(args.memory * shape.memory_factor)} --cluster forecast {shape.flags} {join}"
                nodes.append(Node([args.ringcached], line, Path(folder) / f"node-{number}"))
            value = b"v" * args.value_bytes
            replay(nodes, keys[: len(keys) // 2], value)
            before = simulated_misses(nodes)
            reads, misses = replay(nodes, keys[len(keys) // 2 :], value)
            simulated = simulated_misses(nodes) - before
        finally:
            for node in nodes:
                node.process.kill()
                node.process.wait()
    return {name: 100 - 100 * (misses + simulated[name] - simulated["current"]) / reads for name in ["current", *SCENARIOS]}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="PATH", default=measure.release_binary(), help="server binary (default: release build)")
    parser.add_argument("--trace", metavar="FILE.xz", help="replay this trace instead of Zipf loads")
    parser.add_argument("--zipf", metavar="S,...", default="0.8,0.99,1.2", help="exponents (default: %(default)s)")
    parser.add_argument("--reads", metavar="N", type=int, default=600_000, help="reads per cluster (default: %(default)s)")
    parser.add_argument("--memory", metavar="MB", type=int, default=16, help="memory per node (default: %(default)s)")
    parser.add_argument("--value-bytes", metavar="N", type=int, default=2000, help="size of values (default: %(default)s)")
    parser.add_argument("--scenarios", metavar="NAME,...", default="half_the_memory,twice_the_memory", help="or `all` (default: %(default)s)")
    args = parser.parse_args()
    scenarios = list(SCENARIOS) if args.scenarios == "all" else args.scenarios.split(",")
    if not set(scenarios) <= set(SCENARIOS):
        parser.error(f"the scenarios are {', '.join(SCENARIOS)}")
    rows = []
    errors = []
    try:
        measure.require_built(args.ringcached)
        for name, keys in workloads(args):
            forecast = hit_ratios(args, Shape(), keys)
            for scenario in scenarios:
                real = hit_ratios(args, SCENARIOS[scenario], keys)["current"]
                errors.append(forecast[scenario] - real)
                ratios = (f"{ratio:.1f}%" for ratio in (forecast["current"], forecast[scenario], real))
                rows.append([name, scenario, *ratios, f"{errors[-1]:+.1f}"])
                note(" ".join(rows[-1]))
    except Failed as error:
        note(f"error: {error}")
        return 1
    table("Hit ratios", ["load", "scenario", "now", "forecast", "real", "error"], rows)
    return int(max(map(abs, errors)) > ERROR_POINTS_MAX)


if __name__ == "__main__":
    sys.exit(main())
