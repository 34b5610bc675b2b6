#!/usr/bin/env python3
"""Measures the CPU time of reads, writes and large values through the proxy, beside memcached with twemproxy.

    benches/compare/proxied.py --write   # updates the README and the docs
    benches/compare/proxied.py --quick   # only to see that everything works

Each node is a host with packets of 1,500 bytes, and brings a proxy and 32 connections. All clients
share their keys, which follow a Zipf distribution. A miss is followed by a write, and nothing is
pipelined. The CPU time is that of the servers and the proxies together.

The sides take turns, and ratios are computed within a round. Needs root or user namespaces.
"""

from functools import partial

import measure
import scale_out
import sides
from harness import ROOT, docs, script
from harness.script import markdown_table
from measure import spread
from rounds import CPU, Contender, Data, Row, Suite

OURS = "ringcached with its proxy"
THEIRS = "memcached with twemproxy"
RIVALS = [sides.Memcached, sides.Twemproxy]
LOAD = f"{scale_out.LOAD} --dist zipf:0.99 --cache-aside"
SMALL = Data("--keys 5k", "--connections 2 --pipeline 32 --requests 5k", memory_mb=32)
LARGE = Data("--keys 40 --value-bytes 200000", "--connections 2 --requests 40", memory_mb=32)
ROWS = {
    "Reads of 300 B": (SMALL, "--reads 100%"),
    "Writes of 300 B": (SMALL, "--reads 0%"),
    "90% reads, memory full": (scale_out.DATA, ""),
    "90% reads of 200 kB": (LARGE, "--reads 90%"),
}


def compare(options, hosts):
    contenders = [
        Contender(OURS, partial(sides.ringcached_behind_proxies, shards=len(hosts))),
        Contender(THEIRS, partial(sides.sharded_proxies, shards=len(hosts))),
    ]
    rows = [Row(name, data, contenders, load) for name, (data, load) in ROWS.items()]
    suite = Suite(f"Size {len(hosts)}", rows, LOAD, warms_up=False, server_threads=options.threads)
    return suite.measure(options, scale_out.places(hosts))


def table(outcomes, cell):
    """A row for each load, and a column for each size."""
    rows = [
        [name, *map(cell, row)]
        for name, row in zip(ROWS, zip(*outcomes.values(), strict=True), strict=True)
    ]
    return markdown_table(["Load", *(f"{size} hosts" for size in outcomes)], rows)


def summary(outcome):
    return spread(outcome.ratios(CPU), 1)


def details(outcome):
    ours, theirs = outcome.medians(CPU).values()
    return f"{spread(outcome.ratios(CPU))}: {ours:.0f} / {theirs:.0f} µs"


def main():
    options = scale_out.arguments(__doc__, sizes="3,10", quick_sizes="3", threads=1, seconds=2)
    outcomes = scale_out.compare_sizes(options, RIVALS, compare)
    pages = {"README.md": table(outcomes, summary), "docs/benchmarks.md": table(outcomes, details)}
    footer = docs.conditions(options.ringcached, RIVALS)
    print(table(outcomes, details), footer, sep="\n\n")
    if options.write:
        for page, results in pages.items():
            measure.replace_figures(ROOT / page, "proxied.py", f"{results}\n\n{footer}")


if __name__ == "__main__":
    script.run(main)
