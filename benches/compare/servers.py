#!/usr/bin/env python3
"""Compares ringcached with other servers, under the same load from `ringcached-bench load`.

    benches/compare/servers.py --write   # updates docs/benchmarks.md
    benches/compare/servers.py --quick   # only to see that everything works

overview    One node against memcached, Valkey and Redis, and three against sharded memcached, with
            full memory and packets of 1,500 bytes. Needs root or user namespaces.
cpu         One node against memcached, Valkey and Redis: CPU time, throughput and latency.
cluster     Three nodes against a Redis Cluster that waits for its replicas.
forwarding  The latency of a forwarded read against a local one.
memory      The overhead per item, in a server with room to spare.
hits        The hit ratio at equal RSS, with ten times more keys than fit.
fill        The share of -m that values of one size occupy at the first eviction.
churn       RSS while value sizes change under a fixed -m.
idle        RSS with 10,000 idle connections, and the p99 of 16 active ones.

A round runs each side once, and every other round reverses the order. Ratios are computed within a
round, and reported as median, minimum and maximum. CPU time is that of all of a side's processes, so
it includes replication and gossip, but not the clients. The results go to stdout as Markdown.
"""

from collections.abc import Callable
from typing import NamedTuple

import measure
import memory
import overview
import speed
from harness import ROOT, docs, network, script
from sides import Memcached, Redis, Valkey


class Comparison(NamedTuple):
    # Returns its tables, as Markdown.
    run: Callable
    rivals: list
    is_published: bool = True


COMPARISONS = {
    "overview": Comparison(overview.compare, overview.RIVALS),
    "cpu": Comparison(speed.compare_servers, [Memcached, Valkey, Redis]),
    "cluster": Comparison(speed.compare_clusters, [Redis]),
    "forwarding": Comparison(speed.compare_forwarding, [], is_published=False),
    "memory": Comparison(memory.compare_overhead, [Memcached, Valkey, Redis]),
    "hits": Comparison(memory.compare_hits, [Memcached, Valkey, Redis]),
    "fill": Comparison(memory.compare_fill, [Memcached], is_published=False),
    "churn": Comparison(memory.compare_churn, [Memcached, Valkey, Redis]),
    "idle": Comparison(memory.compare_idle, [Memcached, Valkey, Redis]),
}


def arguments():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--load",
        metavar="PATH",
        type=script.built_program,
        help="ringcached-bench (default: next to the server)",
    )
    parser.add_argument(
        "--only", metavar="NAME,...", type=script.some_of(COMPARISONS), default=list(COMPARISONS)
    )
    parser.add_argument("--rounds", metavar="N", type=int, help="rounds of each load (default: 5)")
    parser.add_argument(
        "--seconds",
        metavar="N",
        type=float,
        help="duration of a run (default: 4, or 1 in the overview)",
    )
    measure.add_out_argument(parser)
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument(
        "--quick", action="store_true", help="one short round; the numbers are not reliable"
    )
    purpose.add_argument("--write", action="store_true", help="put the results into the docs")
    options = parser.parse_args()
    options.load = options.load or measure.load_generator(options.ringcached)
    options.rounds = options.rounds or (1 if options.quick else 5)
    if options.quick:
        options.seconds = options.seconds or 0.2
    return options


def main():
    options = arguments()
    rivals = {rival for name in options.only for rival in COMPARISONS[name].rivals}
    programs = sorted(rival.program for rival in rivals)
    script.require_installed(*programs)
    if options.write:
        measure.require_current(rivals)
    if "overview" in options.only:
        network.isolate()
    measure.print_conditions(options.ringcached, *programs)
    for name in options.only:
        comparison = COMPARISONS[name]
        text = (
            f"{comparison.run(options)}\n\n{docs.conditions(options.ringcached, comparison.rivals)}"
        )
        print(f"\n{text}", flush=True)
        if options.write and comparison.is_published:
            measure.replace_figures(ROOT / "docs/benchmarks.md", f"servers.py --only {name}", text)


if __name__ == "__main__":
    script.run(main)
