"""A cluster whose nodes are sampled in the background, through `stats` and /proc."""

import contextlib
import signal
import threading
import time
from collections import Counter
from pathlib import Path

from harness import Cluster, Failed, ServerError
from harness.cluster import unsettled_reason
from harness.network import reserve_host

RSS_INTERVAL_S = 0.05
# A poll costs the node about as much as a thousand requests.
POLL_INTERVAL_S = 0.25
STATS_AGE_S_MAX = 2
# Longer than a node pauses between two passes of transfers.
SETTLED_AFTER_S = 3


class MonitoredCluster(Cluster):
    """Its nodes drain on SIGTERM, and keep their addresses when they restart."""

    def __init__(self, program, *flags, timeout_s):
        super().__init__(program, "--on-sigterm=drain", *flags)
        self._timeout_s = timeout_s
        # By node, including those that have left.
        self.monitors = {}

    def spawn(self, *flags):
        node = super().spawn(*flags, host=reserve_host())
        self.monitors[node] = Monitor(node)
        self._cleanup.callback(self.monitors[node].stop)
        return node

    def restart(self, node):
        self.monitors[node].carry_over()
        super().restart(node, self._timeout_s)

    def remove(self, node):
        super().remove(node)
        self.monitors[node].stop()

    def drain(self, node):
        """Returns the exit code, or None if the node had to be killed."""
        # Its transfer counts end with it, so poll as often as possible.
        self.monitors[node].poll_interval_s = 0
        node.signal(signal.SIGTERM)
        with contextlib.suppress(Failed):
            node.wait_for_exit(self._timeout_s)
        code = node.exit_code
        self.remove(node)
        return code

    def total(self, counter):
        """The sum of one of `Monitor.COUNTERS` over all processes, including those that have exited."""
        return sum(monitor.total(counter) for monitor in self.monitors.values())

    def items(self):
        """The number of items on live nodes, counting every copy."""
        return sum(self.monitors[node].items for node in self.nodes)

    def rejoins(self):
        return Counter({node.name: node.rejoins() for node in self.monitors})

    def views(self):
        return {self.monitors[node].stats.get("view") for node in self.nodes}

    def slots_reassigned(self, before, since):
        """The most slots whose owner differed from `before`, according to any serving node."""
        changed = 0
        for monitor in self.monitors.values():
            for owned in monitor.slot_counts(since):
                changed = max(changed, (owned - before).total(), before.total() - owned.total())
        return changed

    def check_running(self):
        for node in self.nodes:
            node.check_running()

    def time_when(self, holds):
        """Waits for a condition. Returns the time at which it became true, or None on timeout."""
        deadline = time.monotonic() + self._timeout_s
        while not holds():
            self.check_running()
            if time.monotonic() > deadline:
                return None
            time.sleep(RSS_INTERVAL_S)
        return time.monotonic()

    def wait_until_settled(self):
        if not self.time_when(SettleDetector(self).is_settled):
            raise Failed(f"the cluster did not settle: {self.unsettled_reason()}")

    def unsettled_reason(self):
        """Judges by the samples, because further requests would disturb the measurement."""
        for node in self.nodes:
            monitor = self.monitors[node]
            if monitor.stats_age_s() > STATS_AGE_S_MAX:
                return f"{node.name} is not responding"
            if reason := unsettled_reason(monitor.stats, len(self.nodes)):
                return f"{node.name}: {reason}"
        return None if len(self.views()) == 1 else "the nodes have different views"


class SettleDetector:
    """Detects when the cluster is healthy and has transferred nothing for SETTLED_AFTER_S."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._state = None
        self.last_reason = None
        self.changed_at = time.monotonic()

    def is_settled(self):
        reason = self._cluster.unsettled_reason()
        self.last_reason = reason or self.last_reason
        state = (reason, self._cluster.total("moved_bytes"))
        if state != self._state:
            self._state = state
            self.changed_at = time.monotonic()
        return reason is None and time.monotonic() - self.changed_at >= SETTLED_AFTER_S


class Monitor:
    """Keeps the latest `stats cluster` of one node, and its memory usage over time."""

    COUNTERS = ("moved_items", "moved_bytes", "evictions")

    def __init__(self, node):
        self.stats = {}
        self.items = 0
        self.poll_interval_s = POLL_INTERVAL_S
        self._node = node
        self._client = None
        self._stats_at = 0
        self._counts = Counter()
        self._earlier_counts = Counter()
        self._rss_samples = []
        self._slot_samples = []
        self._peak_since = 0
        self._has_kernel_peak = True
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self):
        self._stopping.set()
        self._thread.join()

    def stats_age_s(self):
        return time.monotonic() - self._stats_at

    def total(self, counter):
        return self._earlier_counts[counter] + self._counts[counter]

    def carry_over(self):
        """Keeps the counts of a process that has exited, because the next one starts from zero."""
        self._earlier_counts += self._counts
        self._counts = Counter()

    def slot_counts(self, since=0):
        """The slots of each member, at each poll while this node was serving."""
        return [owned for at, owned in self._slot_samples if at >= since]

    def rss_max(self, since):
        return max((rss for at, rss in self._rss_samples if at >= since), default=None)

    def settled_rss(self):
        return self.rss_max(time.monotonic() - SETTLED_AFTER_S)

    def reset_peak_rss(self):
        self._peak_since = time.monotonic()
        try:
            Path(f"/proc/{self._node.pid}/clear_refs").write_text("5")
        except OSError:
            self._has_kernel_peak = False

    def peak_rss(self):
        kernel_peak = self._node.peak_rss_bytes() if self._has_kernel_peak else None
        return max(filter(None, [kernel_peak, self.rss_max(self._peak_since)]), default=None)

    def _run(self):
        poll_at = 0
        while not self._stopping.wait(RSS_INTERVAL_S):
            if rss := self._node.rss_bytes():
                self._rss_samples.append((time.monotonic(), rss))
            if time.monotonic() >= poll_at:
                try:
                    self._poll()
                except (OSError, ServerError):
                    self._disconnect()
                poll_at = time.monotonic() + self.poll_interval_s
        self._disconnect()

    def _disconnect(self):
        if self._client:
            self._client.close()
        self._client = None

    def _poll(self):
        self._client = self._client or self._node.connect(timeout_s=1)
        stats = self._client.stats("cluster")
        figures = self._client.stats() | stats
        if "phase" not in stats:
            return
        self.stats = stats
        self.items = int(figures["curr_items"])
        self._counts = Counter({name: int(figures[name]) for name in self.COUNTERS})
        self._stats_at = time.monotonic()
        if stats["phase"] == "serving":
            owned = Counter(
                {name: int(slots) for name, slots in stats.items() if name.endswith(":slots")}
            )
            self._slot_samples.append((self._stats_at, owned))
