#!/usr/bin/env python3
"""Measures the links between nodes: what large values cost, how they delay small ones, and the traffic at rest.

    cargo build --release --workspace
    cargo bench --no-run --bench stream
    benches/compare/links.py [--only cost,delay,idle] [--rounds 5] [--idle 30x4,6x1,6x16]

The nodes are on separate hosts, with packets of 1,500 bytes. `--idle` lists clusters as NODESxTHREADS."""

import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import measure
from harness import ROOT, Cluster, Failed, network, note, script, table
from harness.process import output
from measure import IDLE_AFTER_S, packets_sent, spread

MEASUREMENTS = ["cost", "delay", "idle"]
SMALL = "--key-prefix small: --keys 10k --value-bytes 100 --threads 1"
LARGE = "--key-prefix large: --keys 100 --value-bytes 1000000 --threads 1"
MEDIUM_BYTES = 100_000
MEDIUM = f"--key-prefix medium: --keys 500 --value-bytes {MEDIUM_BYTES} --threads 1"
READS = "--reads 100% --warm-up 200ms"
# One period of the workers' keep-alives.
IDLE_S = 25


def cpu_s(nodes):
    return sum(node.cpu_s() for node in nodes)


def require_no_replica_reads(nodes):
    """Each of two nodes has every key, so by default no read would cross the link."""
    if any(int(node.stats("cluster")["reads_from_replica"]) for node in nodes):
        raise Failed("replicas answered reads that should have been forwarded")


def bare_stream_us(transport):
    """The CPU time that both ends of a stream spend on a medium value, over loopback with packets of 1,500 bytes."""
    command = [
        "cargo",
        "bench",
        "--quiet",
        "--offline",
        "--bench",
        "stream",
        "--",
        "--json",
        "--only",
        transport,
    ]
    result = json.loads(output(command, measure.RUN_TIMEOUT_S, cwd=ROOT))[transport]
    return (
        (result["sender_cpu_us_per_gib"] + result["receiver_cpu_us_per_gib"]) * MEDIUM_BYTES / 2**30
    )


def cost(read, nodes, rounds):
    def cpu_us(where):
        before = cpu_s(nodes)
        result = read(
            f"{MEDIUM} --ring={where} --connections 8 --reads 100% --warm-up 0s --duration 2s"
        )
        return (cpu_s(nodes) - before) / result["operations"] * 1e6

    read(f"{MEDIUM} --ring --preload --requests 1")
    network.ip(f"link set lo mtu {network.MTU}")
    runs = [
        (cpu_us("other") - cpu_us("primary"), bare_stream_us("quic"), bare_stream_us("tls"))
        for _ in range(rounds)
    ]
    names = ["The hop between two nodes", "A bare QUIC stream", "TLS over TCP"]
    rows = [
        [
            name,
            f"{statistics.median(run[at] for run in runs):.0f} µs",
            spread([run[at] / run[1] for run in runs]),
        ]
        for at, name in enumerate(names)
    ]
    table("CPU time to move 100 kB", ["Transport", "Both ends", "Over a bare QUIC stream"], rows)


def delay(read, rounds):
    def p99_us(large):
        with ThreadPoolExecutor() as pool:
            beside = large and pool.submit(
                read, f"{LARGE} {READS} --connections 2 --duration 3s {large}"
            )
            small = read(f"{SMALL} {READS} --ring=other --connections 2 --duration 2s")
            return small["p99_us"], beside and beside.result()["operations"] / 3

    for data in SMALL, LARGE:
        read(f"{data} --ring --preload --requests 1")
    loads = {
        "None": None,
        "100 a second, over the same link": "--ring=other --rate 100/s",
        "100 a second, not forwarded": "--ring=primary --rate 100/s",
        "As many as possible, over the same link": "--ring=other",
        "As many as possible, not forwarded": "--ring=primary",
    }
    runs = [{name: p99_us(large) for name, large in loads.items()} for _ in range(rounds)]
    rows = [
        [
            name,
            f"{statistics.median(run[name][1] or 0 for run in runs):.0f} MB/s",
            f"{statistics.median(run[name][0] for run in runs):.0f} µs",
            spread([run[name][0] / run["None"][0] for run in runs], 1),
        ]
        for name in loads
    ]
    table(
        "Small forwarded reads beside reads of 1 MB",
        ["Reads of 1 MB", "Their rate", "p99", "Over none"],
        rows,
    )


def idle(program, sizes):
    rows = []
    for size in sizes:
        count, threads = map(int, size.split("x"))
        note(f"starting {count} nodes with {threads} threads each")
        with Cluster(program, "-t", threads, "-m64") as cluster:
            nodes = cluster.grow_to(count)
            time.sleep(IDLE_AFTER_S)
            packets_before = packets_sent()
            cpu_before = cpu_s(nodes)
            time.sleep(IDLE_S)
            packets = (packets_sent() - packets_before) / IDLE_S / count / (count - 1)
            rows.append(
                [
                    count,
                    threads,
                    f"{packets:.1f}",
                    f"{(cpu_s(nodes) - cpu_before) / IDLE_S / count:.1%}",
                ]
            )
    table(
        "An idle node",
        ["Nodes", "Threads", "Packets a second for each peer", "Share of a core"],
        rows,
    )


def main():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--only",
        type=script.some_of(MEASUREMENTS),
        default=MEASUREMENTS,
        help="the measurements to run",
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--idle", default="30x4,6x1,6x16")
    options = parser.parse_args()
    generator = measure.load_generator(options.ringcached)
    network.isolate()
    with Cluster(options.ringcached, "-t1", "-m512", "--read-from=primary") as cluster:
        nodes = [cluster.add(host=host) for host in network.create_hosts(2)]
        read = partial(measure.run_load, generator, f"--server {nodes[0].address}")
        if "cost" in options.only:
            cost(read, nodes, options.rounds)
        if "delay" in options.only:
            delay(read, options.rounds)
        require_no_replica_reads(nodes)
    if "idle" in options.only:
        idle(options.ringcached, options.idle.split(","))


if __name__ == "__main__":
    script.run(main)
