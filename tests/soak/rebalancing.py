"""Joins, drains, restarts and losses of nodes that hold many items, under a load that checks every reply."""

import contextlib
import math
import signal
import time
from collections import Counter
from dataclasses import dataclass

import checked_load
from checked_load import CLIENTS, ITEM_BYTES, REQUESTS_PER_S
from figure import Figure
from harness import Cluster, Failed, Results, note, wait_until
from harness.cluster import STATS_INTERVAL_S, unsettled_reason
from harness.network import reserve_host

COPIES = 2
TIMEOUT_S = 300
# How long clients run before a join or a drain, for the latency to compare with.
BASELINE_S = 10
# Longer than a node pauses between two passes of transfers.
SETTLED_AFTER_S = 3
# A leaving node's counters end with it, so it is asked often.
LEAVING_INTERVAL_S = 0.05
SLOWDOWN_MAX = 2
MOVED_RATIO_MAX = 1.1
EXTRA_MIB_MAX = 64


def resize(program, items):
    with loaded_cluster(program, items, 3, "--on-sigterm=drain") as cluster:
        for action in cluster.join, cluster.join, cluster.drain, cluster.drain:
            count = len(cluster.nodes)
            before = cluster.baseline()
            change = cluster.measure(action)
            has_grown = len(cluster.nodes) > count
            p99_s = [percentile_from_due(results, 0.99) for results in (before, change.results)]
            share = items * COPIES / max(count, len(cluster.nodes))
            yield Figure(
                f"A node joins {count} others" if has_grown else f"One of {count} nodes is drained",
                "p99 before and during, time to settle",
                f"{p99_s[0] * 1000:.1f} ms, {p99_s[1] * 1000:.1f} ms, {change.settled_s:.1f} s",
                tuple(missed_goals(change, p99_s[1] / p99_s[0], share)),
            )
            change.refuse("misses", "stale")
            # A request that crosses the closing of its connection gets no reply. Clients are dealt
            # out to the nodes in order, so the last node gets none of the remainder.
            closed = Counter({node.address: CLIENTS // count for node in change.gone})
            if change.results.errors.total() > (change.results.disconnects & closed).total():
                raise Failed(f"requests failed: {dict(change.results.errors)}")


def missed_goals(change, slowdown, share):
    """`share` is the least number of items that the change has to move."""
    for what, value, limit in (
        ("p99 during the change over p99 before it", slowdown, SLOWDOWN_MAX),
        ("items moved over the minimum", change.moved["moved_items"] / share, MOVED_RATIO_MAX),
        (
            "bytes moved over the minimum",
            change.moved["moved_bytes"] / (share * ITEM_BYTES),
            MOVED_RATIO_MAX,
        ),
        ("extra memory of a node in MiB", change.extra_bytes / (1 << 20), EXTRA_MIB_MAX),
    ):
        if value > limit:
            yield f"{what} is {value:.2f}, and should be at most {limit}"


def percentile_from_due(results, share):
    """Counts from when requests were due, because a slow reply holds up the next ones."""
    interval_s = CLIENTS / REQUESTS_PER_S
    waits = sorted(
        latency.seconds - held * interval_s
        for latency in results.latencies
        for held in range(math.ceil(latency.seconds / interval_s))
    )
    if not waits:
        raise Failed("no replies arrived")
    return waits[int(len(waits) * share)]


def rolling_restart(program, items):
    for event, stop, has_warm_files in (
        ("Each node is killed and restarted in turn", signal.SIGKILL, False),
        ("Each node is restarted with a warm file", signal.SIGINT, True),
    ):
        with loaded_cluster(
            program, items, 3, "--grace=30s", has_warm_files=has_warm_files
        ) as cluster:
            revision = cluster.ring_revision()
            changes = [cluster.measure(cluster.bounce, node, stop) for node in cluster.nodes]
            yield worst_of(event, changes)
            for change in changes:
                change.refuse("misses", "stale")
            if cluster.ring_revision() != revision:
                raise Failed("the ring has changed, although each node was back in time")


def loss(program, items):
    with loaded_cluster(program, items, 5, "--grace=5s") as cluster:
        changes = []
        for _ in range(2):
            if (copies := cluster.total("curr_items")) < items * COPIES:
                raise Failed(f"the nodes hold {copies} of {items * COPIES} copies")
            changes.append(cluster.measure(cluster.lose))
            changes[-1].refuse("stale")
            if faults := cluster.load.verify():
                raise Failed(f"acknowledged writes were lost: {dict(faults)}")
        yield worst_of("One of five nodes is killed, and later another, with `--grace 5s`", changes)


def worst_of(event, changes):
    misses = max(change.results.counts["misses"] for change in changes)
    failed = max(change.results.errors.total() for change in changes)
    slowest_s = max(change.results.slowest_s() for change in changes)
    settled_s = max(change.settled_s for change in changes)
    return Figure(
        event,
        "Misses, failed requests, slowest request, time to settle",
        f"{misses}, {failed}, {slowest_s:.2f} s, {settled_s:.1f} s",
    )


@dataclass
class Change:
    """What happened from an action until the cluster had settled."""

    results: Results
    settled_s: float
    gone: list
    # How much the nodes' transfer counters grew. It means nothing if one of them restarted.
    moved: Counter
    # The most memory that a node took beyond what it had before, or a new node beyond what it has now.
    extra_bytes: int

    def refuse(self, *faults):
        if found := {fault: count for fault in faults if (count := self.results.counts[fault])}:
            raise Failed(f"wrong replies: {found}, such as {'; '.join(self.results.examples)}")


@contextlib.contextmanager
def loaded_cluster(program, items, nodes, *flags, has_warm_files=False):
    with LoadedCluster(program, *flags, has_warm_files=has_warm_files) as cluster:
        cluster.grow_to(nodes)
        cluster.wait_until_settled(TIMEOUT_S)
        with checked_load.in_own_process(cluster.addresses(), items) as cluster.load:
            cluster.wait_until_quiet()
            yield cluster


class LoadedCluster(Cluster):
    """Measures what actions cost the clients in `load`. Its nodes keep their addresses when they restart.

    Unlike a `Testbed`, it leaves the nodes' clocks alone, because faking them slows every request down.
    """

    def __init__(self, program, *flags, has_warm_files):
        super().__init__(program, "-t1", "-m1024", f"--copies={COPIES}", "--profile=lan", *flags)
        self.load = None
        self._has_warm_files = has_warm_files
        # By node, as of its last poll. Nodes that have left stay in them.
        self._moved = {}
        self._peak_bytes = {}

    def spawn(self):
        flags = (
            [f"--warm-file={self.folder}/{len(self.nodes)}.warm"] if self._has_warm_files else []
        )
        return super().spawn(*flags, host=reserve_host())

    def join(self):
        self.spawn().wait_until_serving(TIMEOUT_S)

    def drain(self):
        node = self.nodes[-1]

        def has_exited():
            with contextlib.suppress(OSError):
                self._poll(node)
            return not node.is_running()

        node.signal(signal.SIGTERM)
        wait_until(f"{node.name} has drained", has_exited, TIMEOUT_S, LEAVING_INTERVAL_S)
        node.wait_for_exit()
        self.remove(node)

    def lose(self):
        self.remove(self.nodes[-1])

    def bounce(self, node, stop_signal):
        if stop_signal == signal.SIGKILL:
            node.kill()
        else:
            node.signal(stop_signal)
            node.wait_for_exit(TIMEOUT_S)
        self.restart(node, TIMEOUT_S)

    def baseline(self):
        """What clients see while nothing happens, other than the polling that a change has too."""
        self.load.collect()
        self.wait_until_quiet(BASELINE_S)
        return self.load.collect()

    def measure(self, action, *arguments):
        steady_bytes = {node: node.rss_bytes() for node in self.nodes}
        for node in self.nodes:
            node.reset_peak_rss()
        moved_before = self._count_moved()
        self.load.collect()
        started_at = time.monotonic()
        action(*arguments)
        self.load.move_to(self.addresses())
        settled_at = self.wait_until_quiet()
        results = self.load.collect()
        results.latencies = [one for one in results.latencies if one.done_at <= settled_at]
        if rejoined := [node.name for node in self.nodes if node.rejoins()]:
            note(f"these nodes have lost contact and rejoined: {', '.join(rejoined)}")
        for node in self.nodes:
            steady_bytes.setdefault(node, node.rss_bytes())
        return Change(
            results,
            settled_s=settled_at - started_at,
            gone=[node for node in steady_bytes if node not in self.nodes],
            moved=self._count_moved() - moved_before,
            extra_bytes=max(self._peak_bytes[node] - rss for node, rss in steady_bytes.items()),
        )

    def wait_until_quiet(self, quiet_s=SETTLED_AFTER_S):
        """Waits until the cluster has settled and moved nothing for a while. Returns when that began."""
        last_state = None
        changed_at = None

        def is_quiet():
            nonlocal last_state, changed_at
            for node in self.nodes:
                node.check_running()
            stats = [self._poll(node) for node in self.nodes]
            reasons = [unsettled_reason(one, len(self.nodes)) for one in stats]
            views = {one["view"] for one in stats}
            state = (reasons, views, self._count_moved())
            if state != last_state:
                last_state = state
                changed_at = time.monotonic()
            return not any(reasons) and len(views) == 1 and time.monotonic() - changed_at >= quiet_s

        try:
            wait_until("the cluster settles", is_quiet, TIMEOUT_S, STATS_INTERVAL_S)
        except Failed as error:
            raise Failed(f"{error}: {self.unsettled_reason()}") from None
        return changed_at

    def total(self, statistic):
        return sum(int(node.stats()[statistic]) for node in self.nodes)

    def ring_revision(self):
        return self.status(self.nodes[0])["ring"]["revision"]

    def _count_moved(self):
        return sum(self._moved.values(), Counter())

    def _poll(self, node):
        """Returns the node's `stats cluster`, and remembers its transfer counters and its peak memory."""
        stats = node.stats("cluster")
        self._moved[node] = Counter(
            {name: int(stats[name]) for name in ("moved_items", "moved_bytes")}
        )
        if peak_bytes := node.peak_rss_bytes():
            self._peak_bytes[node] = peak_bytes
        return stats
