#!/usr/bin/env python3
"""Measures what another node buys: the CPU time per request as a cluster grows, beside its rivals.

    benches/compare/scale_out.py --write   # updates the README and the docs
    benches/compare/scale_out.py --quick   # only to see that everything works

Each node is a host with packets of 1,500 bytes, and brings 32 connections and 100,000 keys. Memory
is full, keys follow a Zipf distribution, a tenth of the requests are writes, and so is the request
after a miss. Nothing is pipelined. On each host, the sides run:

ringcached with its proxy     One node, and a proxy for that host's clients.
ringcached without a proxy    One node, which its clients ask for all keys.
sharded memcached             One server. Its clients go straight to the right one.
memcached with twemproxy      A memcached, and a proxy in front of all of them.
Valkey Cluster                A primary, and the replica of another. Its clients go straight to the primary.

The sides take turns, and ratios are computed within a round. Needs root or user namespaces.
"""

import dataclasses
import itertools
from functools import partial

import chart
import measure
import sides
from harness import ROOT, docs, network, script
from harness.script import markdown_table
from measure import spread
from rounds import CPU, Contender, Data, Row, Suite

OURS = "ringcached with its proxy"
BASELINE = "sharded memcached"
SIDES = {
    OURS: sides.ringcached_behind_proxies,
    "ringcached without a proxy": sides.ringcached_for_any_client,
    BASELINE: sides.sharded_memcached,
    "memcached with twemproxy": sides.sharded_proxies,
    "Valkey Cluster": sides.sharded_valkey,
}
COLOURS = dict(zip(SIDES, ["#1d4ed8", "#0891b2", "#616e7c", "#b7791f", "#8b5cf6"], strict=True))
RIVALS = [sides.Memcached, sides.Valkey, sides.Twemproxy]
# Of both ringcached and memcached.
DEFAULT_THREADS = 4
CONNECTIONS = 32
LOAD = f"--value-bytes 300 --key-bytes 24 --ttl 1h --connections {CONNECTIONS} --threads 1 --timeout 20s"
DATA = Data(
    "--keys 100k --dist zipf:0.99 --reads 90% --cache-aside",
    "--connections 2 --pipeline 32 --requests 100k",
    memory_mb=32,
    overflows=True,
)
PICTURE = "docs/pictures/scale-out.svg"


def places(hosts):
    """Goes round the hosts again and again, with other ports each time."""
    for port in itertools.count(network.RESERVED_PORT_MIN, 1000):
        for host in hosts:
            yield dataclasses.replace(
                host, client_port=port, admin_port=port + 1, peer_port=port + 2
            )


def compare(options, hosts):
    contenders = [
        Contender(name, partial(start, shards=len(hosts))) for name, start in SIDES.items()
    ]
    row = Row("taking turns", DATA, contenders)
    suite = Suite(f"Size {len(hosts)}", [row], LOAD, warms_up=False, server_threads=options.threads)
    [outcome] = suite.measure(options, places(hosts))
    return outcome


def over_baseline(outcome, name):
    rounds = zip(outcome.runs[name], outcome.runs[BASELINE], strict=True)
    return [run[CPU] / baseline[CPU] for run, baseline in rounds]


def details(outcomes):
    names = [name for name in SIDES if name != BASELINE]

    def cells(outcome):
        hit_ratios = outcome.medians("hit_ratio").values()
        return [
            f"{outcome.medians(CPU)[BASELINE]:.0f} µs",
            *(spread(over_baseline(outcome, name), 1) for name in names),
            f"{100 * min(hit_ratios):.0f} to {100 * max(hit_ratios):.0f}%",
        ]

    rows = [[size, *cells(outcome)] for size, outcome in outcomes.items()]
    return markdown_table(["Hosts", BASELINE, *names, "hit ratios"], rows)


def draw(outcomes):
    return chart.draw(
        f"CPU time per request, relative to {BASELINE}",
        "Lower is better. Servers and proxies together, with full memory, skewed keys and 90% reads.",
        COLOURS,
        "Hosts",
        {
            name: {size: over_baseline(outcome, name) for size, outcome in outcomes.items()}
            for name in SIDES
        },
    )


def argument_parser(description, sizes):
    parser = script.argument_parser(description)
    script.add_program_argument(parser)
    parser.add_argument(
        "--sizes",
        metavar="N,...",
        type=lambda text: sorted(map(int, text.split(","))),
        default=sizes,
        help="numbers of nodes (default: %(default)s)",
    )
    parser.add_argument(
        "-t",
        "--threads",
        metavar="N",
        type=int,
        default=DEFAULT_THREADS,
        help="-t of the servers that have it (default: %(default)s)",
    )
    parser.add_argument(
        "--seconds",
        metavar="N",
        type=float,
        default=1,
        help="duration of a run (default: %(default)s)",
    )
    measure.add_out_argument(parser)
    return parser


def arguments(description, sizes, quick_sizes, **defaults):
    parser = argument_parser(description, sizes)
    parser.set_defaults(**defaults)
    parser.add_argument(
        "--rounds", metavar="N", type=int, default=5, help="rounds of each size (default: 5)"
    )
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument("--quick", action="store_true", help="one short round with few nodes")
    purpose.add_argument(
        "--write", action="store_true", help="put the results into the README and the docs"
    )
    if parser.parse_args().quick:
        parser.set_defaults(sizes=quick_sizes, rounds=1, seconds=0.3)
    options = parser.parse_args()
    options.load = measure.load_generator(options.ringcached)
    return options


def compare_sizes(options, rivals, compare_on):
    """The outcomes of `compare_on(options, hosts)` for each size of cluster."""
    script.require_installed(*(kind.program for kind in rivals))
    if options.write:
        measure.require_current(rivals)
    network.isolate()
    hosts = network.create_hosts(max(options.sizes))
    return {size: compare_on(options, hosts[:size]) for size in options.sizes}


def main():
    options = arguments(__doc__, sizes="1,2,3,6,10", quick_sizes="1,3")
    outcomes = compare_sizes(options, RIVALS, compare)
    image = f"![Line chart of CPU time per request as a cluster grows, relative to {BASELINE}]({PICTURE})"
    pages = {"README.md": image, "docs/benchmarks.md": details(outcomes)}
    footer = docs.conditions(options.ringcached, RIVALS)
    print(details(outcomes), footer, sep="\n\n")
    if options.write:
        (ROOT / PICTURE).write_text(draw(outcomes))
        for page, figures in pages.items():
            measure.replace_figures(ROOT / page, "scale_out.py", f"{figures}\n\n{footer}")


if __name__ == "__main__":
    script.run(main)
