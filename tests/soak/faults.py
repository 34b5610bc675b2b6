#!/usr/bin/env python3
"""Measures how single faults affect the clients of a cluster, for one or more builds side by side.

    cargo build --release --workspace
    tests/soak/faults.py                                  # this tree
    tests/soak/faults.py OLD/ringcached NEW/ringcached    # before and after
    tests/soak/faults.py --only clocks,death

Each result is the worst value observed. tests/soak/soak.py mixes the same faults at random for as long as you like.

memory      Clients request a large value from a node that has to fetch it, 400 times in one get, and never read.
partition   One of three nodes is cut off for 8 s. Clients use only the majority during that time, and all nodes after.
alone       The same, but clients use only the isolated node, both during and after the partition.
full        Memory is full, some items are read constantly, and a node is killed.
clocks      Wall clocks jump while nodes run. Then all are set back, followed by a rolling restart.
dead        All owners of some keys are killed.
death       One of three nodes is killed or frozen.
only_copy   A node is frozen, and its keys have no other copy.
deadline    A node is frozen, and requests have a short deadline.
replace     Nodes leave, and others join a moment later.
restart     SIGTERM, followed by a restart.
failover    SIGTERM with three copies of many items, which the other owners compare afterwards.

Needs root, `unshare`, `iptables` and libfaketime. Linux only.
"""

import contextlib
import itertools
import signal
import time

from harness import Failed, Load, Node, ServerError, network, note, script, table
from testbed import STOP_TIMEOUT_S, Testbed

KEYS = [f"key-{number}" for number in range(300)]
MANY = 3_000_000
LARGE_BYTES = 1_000_000
HOUR_S = 3600


@contextlib.contextmanager
def running(program, *flags, nodes=3, copies=2, profile="local"):
    with Testbed(program, f"--copies={copies}", f"--profile={profile}", *flags) as cluster:
        cluster.start(nodes)
        yield cluster


def read(client, key):
    client.get(key)


def write(client, key):
    client.set(key, "x", ttl=600)


def increment(client, key):
    if not (reply := client.ask(f"incr {key} 1")).isdigit():
        raise ServerError(reply)


def load(request, nodes, keys=KEYS):
    """Starts a client for each node, and has them cycle through the keys."""
    cycles = {node.address: itertools.cycle(keys) for node in nodes}
    return Load(
        lambda client, _results: request(client, next(cycles[client.address])), list(cycles)
    )


def run_for(seconds, *loads):
    time.sleep(seconds)
    return [clients.stop() for clients in loads]


def fill(cluster, value="x", keys=KEYS):
    with cluster.nodes[0].connect() as client:
        for key in keys:
            client.set(key, value)


def misses(node, keys=KEYS):
    with node.connect() as client:
        return f"{sum(client.get(key) is None for key in keys):,} of {len(keys):,}"


def failure_rates(results):
    return ", ".join(f"{result.failure_rate():.1%}" for result in results)


def slowest(results):
    return ", ".join(f"{result.slowest_s():.2f} s" for result in results)


def memory(program):
    with running(program) as cluster:
        fill(cluster, "x" * LARGE_BYTES, ["large"])
        for node in cluster.nodes:
            with contextlib.ExitStack() as clients:
                for _ in range(20):
                    clients.enter_context(node.connect()).send("get" + " large" * 400)
                time.sleep(4)
        peak = max(node.peak_rss_bytes() for node in cluster.nodes)
        yield (
            "peak RSS of a node when 20 clients request 8 GB and read nothing",
            f"{peak >> 20} MiB",
        )


@contextlib.contextmanager
def first_node_cut_off(cluster):
    first, *others = cluster.nodes
    cluster.drop_packets([first], others)
    cluster.drop_packets(others, [first])
    yield
    cluster.heal()
    cluster.settle()


def lost_increments(results, node):
    """How many acknowledged increments are missing when read through this node."""
    acknowledged = results.requests - results.errors.total()
    with node.connect() as client:
        total = sum(int(client.get(key) or 0) for key in KEYS)
    return f"{max(0, acknowledged - total):,} of {acknowledged:,}"


def take_locks(node):
    """Tries to `add` a lock for each key, and returns the keys for which that worked."""
    with node.connect() as client:
        replies = client.pipeline(f"add lock-{key} 0 0 1\r\nx" for key in KEYS)
    return {key for key, reply in zip(KEYS, replies, strict=True) if reply.line == "STORED"}


def partition(program):
    with running(program) as cluster:
        fill(cluster, "0")
        isolated, *others = cluster.nodes
        with first_node_cut_off(cluster):
            [increments] = run_for(8, load(increment, others))
            locks = take_locks(others[0])
        granted_twice = locks & take_locks(isolated)
        yield (
            "increments acknowledged by the majority and lost after the partition",
            lost_increments(increments, isolated),
        )
        yield (
            "`add` locks granted a second time after the partition",
            f"{len(granted_twice)} of {len(locks)}",
        )


def alone(program):
    with running(program) as cluster:
        fill(cluster, "0")
        with first_node_cut_off(cluster):
            time.sleep(5)
            clients = load(increment, cluster.nodes[:1])
            time.sleep(3)
        [increments] = run_for(2, clients)
        lost = lost_increments(increments, cluster.nodes[1])
        yield (
            "increments through the isolated node, during and after the partition, that are lost",
            lost,
        )


def full(program):
    with running(program) as cluster:
        for node in cluster.nodes:
            with node.connect() as client:
                client.ask("cache_memlimit 32")
        first, second, third = cluster.nodes
        value = "x" * 1000
        hot = [f"hot-{number}" for number in range(3000)]
        fill(cluster, value, hot)
        with load(read, [second], hot):
            fill(cluster, value, (f"cold-{number}" for number in range(100_000)))
            third.kill()
            yield "node killed while memory is full: hot items lost", misses(first, hot)


def clocks(program):
    for what, count, step_s in (
        ("one clock 15 s ahead", 1, 15),
        ("all clocks back by an hour", 3, -HOUR_S),
        ("all clocks ahead by an hour", 3, HOUR_S),
    ):
        with running(program) as cluster:
            with cluster.nodes[0].connect() as client:
                for key in KEYS:
                    write(client, key)
            cluster.set_clocks(cluster.nodes[:count], step_s)
            lost = misses(cluster.nodes[0])
            failed = failure_rates(run_for(10, load(write, cluster.nodes)))
            yield f"{what}: writes that fail in the next 10 s, and items lost", f"{failed}, {lost}"
    with running(program) as cluster:
        fill(cluster)
        cluster.set_clocks(cluster.nodes, -HOUR_S)
        for node in cluster.nodes:
            node.stop(STOP_TIMEOUT_S)
            cluster.restart(node)
            cluster.settle()
        yield (
            "all clocks back by an hour, then a rolling restart: items lost",
            misses(cluster.nodes[0]),
        )


def dead(program):
    for what, nodes, copies in (
        ("two of four nodes killed", 4, 2),
        ("one of three killed, one copy", 3, 1),
    ):
        with running(program, nodes=nodes, copies=copies) as cluster:
            fill(cluster)
            for node in cluster.nodes[:copies]:
                node.kill()
            survivor = cluster.nodes[copies]
            results = run_for(10, load(read, [survivor]), load(write, [survivor]))
            yield f"{what}: reads and writes that fail in the next 10 s", failure_rates(results)


def slowest_after(fault, cluster, seconds, requests=(read, write)):
    """The slowest request of each kind through the other nodes, when `fault` hits the first."""
    fill(cluster)
    first, *others = cluster.nodes
    loads = [load(request, others) for request in requests]
    time.sleep(1)
    fault(first)
    return slowest(run_for(seconds, *loads))


def death(program):
    for profile in "lan", "wan":
        for what, fault in ("killed", Node.kill), ("frozen", Node.freeze):
            with running(program, profile=profile) as cluster:
                yield (
                    f"a node {what}, `--profile {profile}`: slowest read and write",
                    slowest_after(fault, cluster, 15),
                )


def only_copy(program):
    with running(program, copies=1, profile="lan") as cluster:
        yield (
            "a node frozen, `--copies 1`: slowest read",
            slowest_after(Node.freeze, cluster, 10, [read]),
        )


def deadline(program):
    for copies in 2, 1:
        with running(program, "--deadline=100ms", copies=copies, profile="lan") as cluster:
            waits = slowest_after(Node.freeze, cluster, 8)
            yield (
                f"a node frozen, `--deadline 100ms --copies {copies}`: slowest read and write",
                waits,
            )


def replace(program):
    with running(program) as cluster:
        fill(cluster, "x" * 10_000)
        with load(write, cluster.nodes[:1]) as writes:
            for _ in range(8):
                cluster.replace(cluster.nodes[1])
                time.sleep(1)
            yield "slowest write during eight node replacements", slowest([writes.stop()])


def moved_bytes(nodes):
    return sum(int(node.stats("cluster")["moved_bytes"]) for node in nodes)


def restart(program):
    with running(program) as cluster:
        value = "x" * 200_000
        fill(cluster, value)
        first, *others = cluster.nodes
        # The node's own transfer counters are lost when it exits, so only the others are counted.
        before = moved_bytes(others)
        started_at = time.monotonic()
        first.stop(STOP_TIMEOUT_S)
        exit_s = time.monotonic() - started_at
        cluster.restart(first)
        cluster.settle()
        times = f"{exit_s:.1f} s, {time.monotonic() - started_at:.1f} s"
        yield (
            "SIGTERM: time until the process exits, and until it is back with all its copies",
            times,
        )
        held_mb = len(KEYS) * len(value) * 2 / 3 / 1e6
        moved = f"{(moved_bytes(others) - before) / 1e6:.0f} MB"
        yield (
            f"SIGTERM: data transferred by the other nodes, out of the {held_mb:.0f} MB that it held",
            moved,
        )


def failover(program):
    with running(program, copies=3) as cluster:
        first, *others = cluster.nodes
        with first.connect() as client:
            client.set_many((f"many-{number}", "x") for number in range(MANY))
        writes = load(write, others)
        first.signal(signal.SIGTERM)
        results = run_for(8, writes)
        figures = f"{slowest(results)}, {failure_rates(results)}"
        yield f"SIGTERM, three copies of {MANY:,} items: slowest write, failed writes", figures


PARTS = {
    part.__name__: part
    for part in (
        memory,
        partition,
        alone,
        full,
        clocks,
        dead,
        death,
        only_copy,
        deadline,
        replace,
        restart,
        failover,
    )
}


def main():
    parser = script.argument_parser(__doc__)
    parser.add_argument(
        "programs",
        nargs="*",
        default=[script.release_binary()],
        help="servers (default: the release build)",
    )
    parser.add_argument(
        "--only",
        type=script.some_of(PARTS),
        default=list(PARTS),
        help="comma-separated parts to run",
    )
    options = parser.parse_args()
    programs = [script.built_program(program) for program in options.programs]
    network.isolate()
    rows = {}
    failures = []
    for name in options.only:
        for column, program in enumerate(programs):
            note(f"{name}: {program}")
            try:
                for what, figure in PARTS[name](program):
                    note(f"{what}: {figure}")
                    rows.setdefault(what, [""] * len(programs))[column] = figure
            except (Failed, ServerError) as error:
                failures.append(f"`{name}` did not finish with {program}: {error}")
    table(
        "What faults cost clients",
        ["fault", *options.programs],
        [[what, *figures] for what, figures in rows.items()],
    )
    if failures:
        raise Failed("\n".join(failures))


if __name__ == "__main__":
    script.run(main)
