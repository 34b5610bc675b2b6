"""CPU time, throughput and latency over loopback, with ample memory."""

from functools import partial

from measure import captioned_table, spread
from rounds import CPU, Contender, Data, Row, Suite
from sides import (
    Memcached,
    Redis,
    Ringcached,
    Valkey,
    redis_cluster,
    ringcached_cluster,
)

LATENCIES = {"p50": "p50_us", "p99": "p99_us", "p99.9": "p999_us"}
COLUMNS = ["CPU, µs", "CPU ratio", "Throughput ratio", "p99, µs"]
SMALL = Data("--keys 100k")
LARGE = Data("--keys 1k --value-bytes 100KiB")
GET = "--reads 100%"
SET = "--reads 0%"
MULTIGET = f"{GET} --multiget 100"
PIPELINE = "--pipeline 16"

SERVERS = [Contender(kind.name, kind.alone) for kind in (Ringcached, Memcached, Valkey, Redis)]
SERVER_ROWS = [
    Row("90% reads", SMALL, SERVERS),
    Row("`get`, pipelined", SMALL, SERVERS, f"{GET} {PIPELINE}"),
    Row("`mg`, pipelined", SMALL, SERVERS, f"{GET} {PIPELINE} --protocol meta"),
    Row("`set`, pipelined", SMALL, SERVERS, f"{SET} {PIPELINE}"),
    Row("90% reads, pipelined", SMALL, SERVERS, PIPELINE),
    Row("100 keys per read", SMALL, SERVERS, MULTIGET),
    Row("100 KiB values", LARGE, SERVERS),
]
ONE_CORE = Suite(
    "One core for the server, 16 connections",
    SERVER_ROWS,
    "--reads 90% --connections 16 --threads 1",
    server_cores=(0,),
    load_cores=(1,),
)

# With `--ring=primary`, each connection only requests the keys whose primary is its own node.
PRIMARY = Contender("ringcached", ringcached_cluster, "--ring=primary")
# By default, replicas and mirrors would answer many of the reads that are meant to be forwarded.
PRIMARY_READS = partial(ringcached_cluster, flags=["--read-from=primary"])
FORWARDED = Contender("forwarded", PRIMARY_READS, "--ring=other")
LOCAL = Contender("local", PRIMARY_READS, "--ring=primary")
# `WAIT 1 0` after each set gives ringcached's guarantee, and counts towards its latency.
WAIT_EACH = Contender("Redis, `WAIT` per write", redis_cluster, "--ring=primary --wait each")
WAIT_BATCH = Contender("Redis, `WAIT` per pipeline", redis_cluster, "--ring=primary --wait batch")
CLUSTERS = Suite(
    "Three nodes, 15 connections",
    [
        Row("90% reads, pipelined", SMALL, [PRIMARY, WAIT_EACH], PIPELINE),
        Row("90% reads, pipelined", SMALL, [PRIMARY, WAIT_BATCH], PIPELINE),
        Row("`set`, pipelined", SMALL, [PRIMARY, WAIT_EACH], f"{SET} {PIPELINE}"),
        Row("`set`, pipelined", SMALL, [PRIMARY, WAIT_BATCH], f"{SET} {PIPELINE}"),
        Row("`set`", SMALL, [PRIMARY, WAIT_EACH], SET),
    ],
    "--connections 15 --threads 1",
)
FORWARDING = Suite(
    "The latency of a read in an otherwise idle cluster, in µs",
    [Row("get", SMALL, [FORWARDED, LOCAL], f"{GET} --connections 1")],
    CLUSTERS.load,
)


def compare_servers(options):
    names = " / ".join(server.name for server in SERVERS)
    return captioned_table(
        f"{ONE_CORE.title}. Times are for {names}, and ratios are to {SERVERS[1].name}",
        ["Load", *COLUMNS],
        [[outcome.row.name, *cells(outcome)] for outcome in ONE_CORE.measure(options)],
    )


def compare_clusters(options):
    rows = [
        [outcome.row.name, " / ".join(outcome.runs), *cells(outcome)]
        for outcome in CLUSTERS.measure(options)
    ]
    return captioned_table(CLUSTERS.title, ["Load", "Sides", *COLUMNS], rows)


def compare_forwarding(options):
    [outcome] = FORWARDING.measure(options)
    rows = [
        [
            name,
            medians(outcome, figure),
            spread([forwarded - local for forwarded, local in outcome.pairs(figure)], 0),
        ]
        for name, figure in LATENCIES.items()
    ]
    return captioned_table(
        FORWARDING.title, ["Percentile", " / ".join(outcome.runs).capitalize(), "Difference"], rows
    )


def cells(outcome):
    return [
        medians(outcome, CPU, digits=2),
        spread(outcome.ratios(CPU)),
        spread(outcome.ratios("ops_per_s")),
        medians(outcome, "p99_us"),
    ]


def medians(outcome, figure, digits=0):
    return " / ".join(f"{median:.{digits}f}" for median in outcome.medians(figure).values())
