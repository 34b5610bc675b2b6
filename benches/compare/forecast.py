#!/usr/bin/env python3
"""Compares the forecast of a three-node cluster with the clusters that it describes.

    cargo build --release --workspace
    benches/compare/forecast.py [--ringcached PATH] [--trace FILE.xz] [--scenarios all]

Every cluster gets the same reads, and a write after each miss. The first half warms it up, and both the forecast and
the real hit ratios cover the second half, so the machine need not be quiet. A trace holds one big-endian 32-bit key
for each read. Exits with 1 if a forecast is off by more than two points."""

import array
import collections
import itertools
import lzma
import random
import re
import sys
import time
from pathlib import Path

from harness import Cluster, note, script, table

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
    "replicate_hot": Shape(flags="--copies hot"),
    "replicate_one": Shape(flags="--copies 1"),
}


def workloads(args):
    """Yields the name and the keys of each load."""
    if args.trace:
        with lzma.open(args.trace) as trace:
            keys = array.array("i", trace.read(4 * args.reads))
        if sys.byteorder == "little":
            keys.byteswap()
        yield Path(args.trace).name, keys
        return
    for exponent in map(float, args.zipf.split(",")):
        weights = [rank**-exponent for rank in range(1, KEYS + 1)]
        yield f"zipf {exponent}", random.Random(1).choices(range(KEYS), weights, k=args.reads)


def replay(nodes, keys, value):
    """Returns the reads and the misses. As behind a load balancer, a refill goes to another node than its miss."""
    connections = [node.connect() for node in nodes]
    turns = itertools.cycle(zip(connections, connections[1:] + connections[:1], strict=True))
    reads = misses = 0
    for at, (reader, writer) in zip(range(0, len(keys), KEYS_PER_GET), turns, strict=False):
        wanted = [f"k{key}" for key in keys[at : at + KEYS_PER_GET]]
        found = reader.get_many(wanted)
        missed = [key for key in wanted if key not in found]
        reads += len(wanted)
        misses += len(missed)
        writer.set_many(dict.fromkeys(missed, value).items())
    for connection in connections:
        connection.close()
    return reads, misses


def simulated_misses(nodes):
    time.sleep(PUBLISH_S)
    misses = collections.Counter()
    for node in nodes:
        text = node.http_get("/metrics")
        for scenario, count in re.findall(
            r'^ringcached_forecast_misses_total\{.*scenario="(\w+)".* (\d+)$', text, re.MULTILINE
        ):
            misses[scenario] += int(count)
    return misses


def hit_ratios(args, shape, keys):
    """The hit ratios of one cluster in percent, by scenario. All but `current` are forecasts."""
    with Cluster(
        args.ringcached, "-t1", "-m", int(args.memory * shape.memory_factor), *shape.flags.split()
    ) as cluster:
        nodes = cluster.grow_to(shape.nodes)
        value = "v" * args.value_bytes
        replay(nodes, keys[: len(keys) // 2], value)
        before = simulated_misses(nodes)
        reads, misses = replay(nodes, keys[len(keys) // 2 :], value)
        simulated = simulated_misses(nodes) - before
    return {
        name: 100 - 100 * (misses + simulated[name] - simulated["current"]) / reads
        for name in ["current", *SCENARIOS]
    }


def main():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--trace", metavar="FILE.xz", help="replay this trace instead of Zipf loads"
    )
    parser.add_argument(
        "--zipf", metavar="S,...", default="0.8,0.99,1.2", help="exponents (default: %(default)s)"
    )
    parser.add_argument(
        "--reads",
        metavar="N",
        type=int,
        default=600_000,
        help="reads per cluster (default: %(default)s)",
    )
    parser.add_argument(
        "--memory",
        metavar="MB",
        type=int,
        default=16,
        help="memory per node (default: %(default)s)",
    )
    parser.add_argument(
        "--value-bytes",
        metavar="N",
        type=int,
        default=2000,
        help="size of values (default: %(default)s)",
    )
    parser.add_argument(
        "--scenarios",
        metavar="NAME,...",
        default="half_the_memory,twice_the_memory",
        help="or `all` (default: %(default)s)",
    )
    args = parser.parse_args()
    scenarios = list(SCENARIOS) if args.scenarios == "all" else args.scenarios.split(",")
    if not set(scenarios) <= set(SCENARIOS):
        parser.error(f"the scenarios are {', '.join(SCENARIOS)}")
    rows = []
    errors = []
    for name, keys in workloads(args):
        forecast = hit_ratios(args, Shape(), keys)
        for scenario in scenarios:
            real = hit_ratios(args, SCENARIOS[scenario], keys)["current"]
            errors.append(forecast[scenario] - real)
            ratios = (f"{ratio:.1f}%" for ratio in (forecast["current"], forecast[scenario], real))
            rows.append([name, scenario, *ratios, f"{errors[-1]:+.1f}"])
            note(" ".join(rows[-1]))
    table("Hit ratios", ["load", "scenario", "now", "forecast", "real", "error"], rows)
    return int(max(map(abs, errors)) > ERROR_POINTS_MAX)


if __name__ == "__main__":
    script.run(main)
