#!/usr/bin/env python3
"""Measures what another node buys: the CPU time per request as a cluster grows, beside its rivals.

    benches/compare/scale_out.py --write   # updates the README and the docs
    benches/compare/scale_out.py --quick   # only to see that everything works

Each node is a host with packets of 1,500 bytes, and brings 32 connections with 100,000 keys of their
own. Memory is full, keys follow a Zipf distribution, a tenth of the requests are writes, and so is
the request after a miss. Nothing is pipelined. On each host, the sides run:

ringcached         One node. Its clients don't know the ring.
sharded memcached  One server. Its clients go straight to the right one.
Valkey Cluster     A primary, and the replica of another. Its clients go straight to the primary.
twemproxy          A memcached, and a proxy in front of all of them.

The sides take turns, and ratios are computed within a round. Needs root or user namespaces.
"""

import dataclasses
import itertools
import statistics
import time
from functools import partial

import line_chart
import measure
import sides
from harness import ROOT, network, script
from harness.script import markdown_table
from measure import spread
from rounds import CPU, Contender, Data, Row, Suite

OURS = "ringcached"
BASELINE = "sharded memcached"
SIDES = {
    OURS: sides.sharded_ringcached,
    BASELINE: sides.sharded_memcached,
    "Valkey Cluster": sides.sharded_valkey,
    "twemproxy": sides.sharded_proxies,
}
COLOURS = dict(zip(SIDES, ["#2563eb", "#7b8794", "#b7a6e0", "#e0a030"], strict=True))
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


def summary(outcomes):
    names = [name for name in SIDES if name != BASELINE]
    rows = [
        [
            f"{size} node{'s' if size > 1 else ''}",
            *(spread(over_baseline(outcome, name), 1) for name in names),
        ]
        for size, outcome in outcomes.items()
    ]
    return markdown_table([f"CPU per request vs. {BASELINE} (range)", *names], rows)


def details(outcomes):
    _, *rivals = SIDES
    rows = [
        [
            size,
            *(spread(outcome.ratios(CPU, rival)) for rival in rivals),
            " / ".join(f"{us:.0f}" for us in outcome.medians(CPU).values()),
            " / ".join(f"{100 * hits:.0f}" for hits in outcome.medians("hit_ratio").values()),
        ]
        for size, outcome in outcomes.items()
    ]
    return markdown_table(
        ["Nodes", *(f"CPU vs. {rival}" for rival in rivals), "CPU, µs", "hit ratios, %"], rows
    )


def worth(outcomes):
    rows = [
        [
            size,
            f"{size / min(size, 2):g} × `-m`",
            f"{statistics.median(outcome.ratios(CPU)):.1f}",
            spread([size / ratio for ratio in outcome.ratios(CPU)], 1),
        ]
        for size, outcome in outcomes.items()
    ]
    columns = [
        "Nodes",
        "Room for data",
        "CPU per request vs. memcached",
        "Throughput, in memcached servers (range)",
    ]
    return markdown_table(columns, rows)


def chart(outcomes):
    return line_chart.draw(
        f"Server CPU time per request, relative to {BASELINE}",
        "Lower is better. Full memory, skewed keys, 90 % reads, no pipelining. The bands show the range of the rounds.",
        COLOURS,
        "Nodes",
        {
            name: {size: over_baseline(outcome, name) for size, outcome in outcomes.items()}
            for name in SIDES
        },
    )


def conditions(options):
    *others, last = (f"{kind.name} {measure.version(kind.program)}" for kind in RIVALS)
    return (
        f"Measured on {time.strftime('%Y-%m-%d')} with `-t {options.threads}` against {', '.join(others)} and {last}. "
        f"All servers and clients shared {measure.machine()}."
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


def arguments():
    parser = argument_parser(__doc__, sizes="1,2,3,6,10")
    parser.add_argument(
        "--rounds", metavar="N", type=int, default=5, help="rounds of each size (default: 5)"
    )
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument("--quick", action="store_true", help="one short round of two small sizes")
    purpose.add_argument(
        "--write", action="store_true", help="put the results into the README and the docs"
    )
    if parser.parse_args().quick:
        parser.set_defaults(sizes="1,3", rounds=1, seconds=0.3)
    options = parser.parse_args()
    options.load = measure.load_generator(options.ringcached)
    return options


def main():
    options = arguments()
    script.require_installed(*(kind.program for kind in RIVALS))
    if options.write:
        measure.require_current(RIVALS)
    network.isolate()
    hosts = network.create_hosts(max(options.sizes))
    outcomes = {size: compare(options, hosts[:size]) for size in options.sizes}
    picture = chart(outcomes)
    image = f"![Line chart of server CPU time per request as a cluster grows, relative to {BASELINE}]({PICTURE})"
    pages = {
        "README.md": f"{image}\n\n{summary(outcomes)}",
        "docs/benchmarks.md": details(outcomes),
        "docs/sizing.md": worth(outcomes),
    }
    footer = conditions(options)
    print(*pages.values(), footer, sep="\n\n")
    if options.write:
        (ROOT / PICTURE).write_text(picture)
        for page, figures in pages.items():
            measure.replace_figures(ROOT / page, "scale_out.py", f"{figures}\n\n{footer}")


if __name__ == "__main__":
    script.run(main)
