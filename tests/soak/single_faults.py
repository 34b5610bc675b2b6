"""One fault at a time, on a small cluster. Each scenario yields rows of the table of faults.py."""

import contextlib
import itertools
import time

from figure import Figure
from harness import Load, Node, ServerError
from testbed import STOP_TIMEOUT_S, Testbed

KEYS = [f"key-{number}" for number in range(300)]
LARGE_BYTES = 1_000_000
HOUR_S = 3600
# Longer than the deadline of any profile, so that it cuts no wait short.
CLIENT_TIMEOUT_S = 20
SLOWEST = "Slowest read, slowest write"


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
        lambda client, _results: request(client, next(cycles[client.address])),
        list(cycles),
        timeout_s=CLIENT_TIMEOUT_S,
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


def greedy_clients(program):
    with running(program) as cluster:
        fill(cluster, "x" * LARGE_BYTES, ["large"])
        for node in cluster.nodes:
            with contextlib.ExitStack() as clients:
                for _ in range(20):
                    clients.enter_context(node.connect()).send("get" + " large" * 400)
                time.sleep(4)
        peak = max(node.peak_rss_bytes() for node in cluster.nodes)
        yield Figure(
            "20 clients request 8 GB through another node and never read it",
            "Peak memory of that node",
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
        yield Figure(
            "Network partition",
            "Lost increments that the majority had acknowledged",
            lost_increments(increments, isolated),
        )
        yield Figure(
            "Network partition",
            "Locks taken with `add` that were granted twice",
            f"{len(granted_twice)} of {len(locks)}",
        )


def full_memory(program):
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
            yield Figure(
                "A node with full memory is killed",
                "Frequently read items lost",
                misses(first, hot),
            )


def clocks(program):
    for what, count, step_s in (
        ("One clock jumps ahead by 15 s", 1, 15),
        ("All clocks jump back by an hour", 3, -HOUR_S),
        ("All clocks jump ahead by an hour", 3, HOUR_S),
    ):
        with running(program) as cluster:
            with cluster.nodes[0].connect() as client:
                for key in KEYS:
                    write(client, key)
            cluster.set_clocks(cluster.nodes[:count], step_s)
            lost = misses(cluster.nodes[0])
            failed = failure_rates(run_for(10, load(write, cluster.nodes)))
            yield Figure(
                what, "Failed writes in the next 10 s, items with a TTL lost", f"{failed}, {lost}"
            )
    with running(program) as cluster:
        fill(cluster)
        cluster.set_clocks(cluster.nodes, -HOUR_S)
        for node in cluster.nodes:
            node.stop(STOP_TIMEOUT_S)
            cluster.restart(node)
            cluster.settle()
        yield Figure(
            "All clocks jump back, followed by a rolling restart",
            "Items lost",
            misses(cluster.nodes[0]),
        )


def all_owners(program):
    for what, nodes, copies in (
        ("Two of four nodes are killed", 4, 2),
        ("One of three nodes is killed, with `--copies 1`", 3, 1),
    ):
        with running(program, nodes=nodes, copies=copies) as cluster:
            fill(cluster)
            for node in cluster.nodes[:copies]:
                node.kill()
            survivor = cluster.nodes[copies]
            results = run_for(10, load(read, [survivor]), load(write, [survivor]))
            yield Figure(what, "Failed reads and writes in the next 10 s", failure_rates(results))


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
        for what, fault in ("is killed", Node.kill), ("stalls", Node.freeze):
            with running(program, profile=profile) as cluster:
                yield Figure(
                    f"A node {what} (`{profile}`)", SLOWEST, slowest_after(fault, cluster, 15)
                )


def only_copy(program):
    with running(program, copies=1, profile="lan") as cluster:
        yield Figure(
            "A node stalls, with `--copies 1` (`lan`)",
            "Slowest read",
            slowest_after(Node.freeze, cluster, 10, [read]),
        )


def deadline(program):
    for copies in 2, 1:
        with running(program, "--deadline=100ms", copies=copies, profile="lan") as cluster:
            waits = slowest_after(Node.freeze, cluster, 8)
            yield Figure(
                f"A node stalls, with `--deadline 100ms --copies {copies}` (`lan`)", SLOWEST, waits
            )


def replace(program):
    with running(program) as cluster:
        fill(cluster, "x" * 10_000)
        with load(write, cluster.nodes[:1]) as writes:
            for _ in range(8):
                cluster.replace(cluster.nodes[1])
                time.sleep(1)
            yield Figure(
                "A node leaves and another joins a second later, eight times",
                "Slowest write",
                slowest([writes.stop()]),
            )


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
        back_s = time.monotonic() - started_at
        moved_mb = (moved_bytes(others) - before) / 1e6
        held_mb = len(KEYS) * len(value) * 2 / 3 / 1e6
        yield Figure(
            f"A node with {held_mb:.0f} MB is restarted with SIGTERM",
            "Time to stop, time until all copies are back, data transferred",
            f"{exit_s:.1f} s, {back_s:.1f} s, {moved_mb:.0f} MB",
        )
