"""CPU time, throughput and latency over loopback, with ample memory."""

from functools import partial

from measure import captioned_table, spread
from rounds import CPU, Contender, Data, Row, Suite
from sides import (
    Memcached,
    Redis,
    Ringcached,
    Valkey,
    proxied_memcached,
    redis_cluster,
    ringcached_cluster,
)

LATENCIES = {"p50": "p50_us", "p99": "p99_us", "p99.9": "p999_us"}
SMALL = Data("--keys 100k")
LARGE = Data("--keys 1k --value-bytes 100KiB")
GET = "--reads 100%"
SET = "--reads 0%"
MULTIGET = f"{GET} --multiget 100"
PIPELINE = "--pipeline 16"

SERVERS = [Contender(kind.name, kind.alone) for kind in (Ringcached, Memcached, Valkey, Redis)]
SERVER_ROWS = [
    Row("90/10, no pipeline", SMALL, SERVERS),
    Row("get pipelined 16", SMALL, SERVERS, f"{GET} {PIPELINE}"),
    Row("mg pipelined 16", SMALL, SERVERS, f"{GET} {PIPELINE} --protocol meta"),
    Row("set pipelined 16", SMALL, SERVERS, f"{SET} {PIPELINE}"),
    Row("90/10 pipelined 16", SMALL, SERVERS, PIPELINE),
    Row("multiget of 100", SMALL, SERVERS, MULTIGET),
    Row("100 KiB values", LARGE, SERVERS),
]
ONE_CORE = Suite(
    "One server core, 16 connections",
    SERVER_ROWS,
    "--reads 90% --connections 16 --threads 1",
    server_cores=(0,),
    load_cores=(1,),
)
TWO_CORES = Suite(
    "Two shared cores, 64 connections",
    SERVER_ROWS,
    "--reads 90% --connections 64 --threads 2",
    server_threads=2,
    server_cores=(0, 1),
    load_cores=(0, 1),
)

# With `--ring=primary`, each connection only requests the keys whose primary is its own node.
ACK_ONE = Contender(
    "ack one", partial(ringcached_cluster, flag="--write-ack=one"), "--ring=primary"
)
ACK_ALL = Contender(
    "ack all", partial(ringcached_cluster, flag="--write-ack=all"), "--ring=primary"
)
ANY_NODE = Contender("any node", ACK_ALL.start, "--ring=any")
# By default, replicas and mirrors would answer many of the reads that are meant to be forwarded.
PRIMARY_READS = partial(ringcached_cluster, flag="--read-from=primary")
FORWARDED = Contender("forwarded", PRIMARY_READS, "--ring=other")
LOCAL = Contender("local", PRIMARY_READS, "--ring=primary")
REDIS = Contender("Redis", redis_cluster, "--ring=primary")
# `WAIT 1 0` after each set gives the guarantee of `--write-ack all`, and counts towards its latency.
WAIT_EACH = Contender("Redis, WAIT each", redis_cluster, "--ring=primary --wait each")
WAIT_BATCH = Contender("Redis, WAIT per batch", redis_cluster, "--ring=primary --wait batch")
PROXY = Contender("twemproxy", proxied_memcached)
CLUSTERS = Suite(
    "Whole clusters",
    [
        Row("90/10 pipelined 16", SMALL, [ACK_ONE, REDIS], PIPELINE),
        Row("90/10 pipelined 16", SMALL, [ACK_ALL, WAIT_EACH], PIPELINE),
        Row("90/10 pipelined 16", SMALL, [ACK_ALL, WAIT_BATCH], PIPELINE),
        Row("set pipelined 16", SMALL, [ACK_ALL, WAIT_EACH], f"{SET} {PIPELINE}"),
        Row("set pipelined 16", SMALL, [ACK_ALL, WAIT_BATCH], f"{SET} {PIPELINE}"),
        Row("set, no pipeline", SMALL, [ACK_ALL, WAIT_EACH], SET),
        Row("get, no pipeline", SMALL, [ANY_NODE, PROXY], GET),
        Row("get pipelined 16", SMALL, [ANY_NODE, PROXY], f"{GET} {PIPELINE}"),
        Row("multiget of 100", SMALL, [ANY_NODE, PROXY], MULTIGET),
        Row("multiget of 100 pipelined 16", SMALL, [ANY_NODE, PROXY], f"{MULTIGET} {PIPELINE}"),
    ],
    "--connections 15 --threads 1",
)
FORWARDING = Suite(
    "Latency on an otherwise idle cluster, in µs",
    [Row("get", SMALL, [FORWARDED, LOCAL], f"{GET} --connections 1")],
    CLUSTERS.load,
)


def compare_servers(options):
    return "\n\n".join(ratio_table(suite, options) for suite in (ONE_CORE, TWO_CORES))


def compare_clusters(options):
    return ratio_table(CLUSTERS, options)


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
    return captioned_table(FORWARDING.title, ["", " / ".join(outcome.runs), "difference"], rows)


def ratio_table(suite, options):
    outcomes = suite.measure(options)
    lineups = {" / ".join(outcome.runs) for outcome in outcomes}
    is_uniform = len(lineups) == 1
    rows = [
        [
            outcome.row.name + ("" if is_uniform else f": {' / '.join(outcome.runs)}"),
            medians(outcome, CPU, digits=2),
            spread(outcome.ratios(CPU)),
            spread(outcome.ratios("ops_per_s")),
            medians(outcome, "p99_us"),
        ]
        for outcome in outcomes
    ]
    title = suite.title + (f" ({lineups.pop()})" if is_uniform else "")
    return captioned_table(
        f"{title}; ratios are the first side over the second",
        ["Load", "CPU, µs", "CPU ratio", "Throughput ratio", "p99, µs"],
        rows,
    )


def medians(outcome, figure, digits=0):
    return " / ".join(f"{median:.{digits}f}" for median in outcome.medians(figure).values())
