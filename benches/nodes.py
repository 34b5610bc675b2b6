"""A cluster of real nodes that can be started, stopped and killed individually. Each node is monitored through
its `stats` and through its memory usage in /proc."""

import random
import signal
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from measure import Failed, Node, note

# How often to sample a node's RSS, and how often to poll its stats. A poll costs the node about as much as a
# thousand requests.
RSS_INTERVAL_S = 0.05
POLL_INTERVAL_S = 0.25
# The cluster is settled after this long without a transfer. It is longer than the pause between two passes of a
# node.
SETTLED_AFTER_S = 3
START_TIMEOUT_S = 300
REQUEST_TIMEOUT_S = 10
NODES_MAX = 10
PORTS_PER_NODE = 10


class Connection:
    """A blocking text-protocol connection that sends one request at a time."""

    def __init__(self, address, timeout_s=REQUEST_TIMEOUT_S):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def line(self, request):
        self.socket.sendall(request)
        line = self.reader.readline()
        if not line:
            raise ConnectionError("the node closed the connection")
        return line.rstrip(b"\r\n")

    def lines(self, request):
        """The lines of the reply, up to END."""
        line = self.line(request)
        lines = []
        while line and line != b"END":
            if b"ERROR" in line[:12]:
                raise ConnectionError(line.decode())
            lines.append(line)
            line = self.reader.readline().rstrip(b"\r\n")
        return lines

    def stats(self, topic=""):
        words = (line.decode().split(" ", 2) for line in self.lines(f"stats {topic}".strip().encode() + b"\r\n"))
        return {name: value for _, name, value in words}


class Monitor(threading.Thread):
    """Polls one node process for its latest stats, and records its memory usage over time."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node = node
        self.stopping = threading.Event()
        self.connection = None
        self.stats = {}
        self.stats_at = 0.0
        self.items = 0
        self.evictions = 0
        self.moved = (0, 0)
        self.poll_interval_s = POLL_INTERVAL_S
        # Samples of (time, RSS in bytes), and of (time, phase, slot count by node).
        self.rss = []
        self.owned = []
        self.start()

    def run(self):
        poll_at = 0.0
        while not self.stopping.wait(RSS_INTERVAL_S):
            if (rss := memory_bytes(self.node.pid, "VmRSS")) is not None:
                self.rss.append((time.monotonic(), rss))
            if time.monotonic() >= poll_at:
                self.poll()
                poll_at = time.monotonic() + self.poll_interval_s
        self.disconnect()

    def poll(self):
        try:
            self.connection = self.connection or Connection(self.node.client, 1)
            stats = self.connection.stats("cluster")
            general = self.connection.stats()
            now = time.monotonic()
        except (OSError, ValueError):
            self.disconnect()
            return
        if "phase" not in stats:
            return
        self.items = int(general["curr_items"])
        self.evictions = int(general["evictions"])
        self.moved = (int(stats["moved_items"]), int(stats["moved_bytes"]))
        owned = {name: int(slots) for name, slots in stats.items() if name.endswith(":slots")}
        self.owned.append((now, stats["phase"], owned))
        self.stats = stats
        self.stats_at = now

    def disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None

    def stop(self):
        self.stopping.set()
        self.join()


def memory_bytes(pid, field):
    """A field of /proc/PID/status in bytes, or None if the process has exited."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return None
    values = [line.split()[1] for line in status.splitlines() if line.startswith(f"{field}:")]
    return int(values[0]) * 1024 if values else None


class Member(Node):
    """A monitored node. The constructor doesn't wait for it to serve, so that its startup is monitored too."""

    def __init__(self, program, line, file, name, client):
        self.name = name
        self.client = client
        self.started_at = time.monotonic()
        super().__init__(program, line, file)
        self.monitor = Monitor(self)

    def is_ready(self):
        return True

    def await_serving(self):
        """Waits until the node serves, and returns the seconds since it was started."""
        self.await_until(self.file.exists, "did not start serving", START_TIMEOUT_S)
        return time.monotonic() - self.started_at

    def rss_max(self, since):
        """The highest RSS sampled since the given time."""
        return max((rss for at, rss in self.monitor.rss if at >= since), default=None)

    def reset_peak_rss(self):
        """Resets the kernel's record of the peak RSS."""
        try:
            Path(f"/proc/{self.pid}/clear_refs").write_text("5")
            self.has_kernel_peak = True
        except OSError:
            self.has_kernel_peak = False

    def peak_rss(self, since):
        """The peak RSS since `reset_peak_rss`, or since the node was started."""
        sampled = self.rss_max(since)
        kernel_peak = memory_bytes(self.pid, "VmHWM") if getattr(self, "has_kernel_peak", self.started_at >= since) else None
        return max((rss for rss in (sampled, kernel_peak) if rss), default=None)

    def stop(self):
        """Kills the node, because a graceful shutdown would hand over its slots first."""
        if hasattr(self, "monitor"):
            self.monitor.stop()
        self.process.kill()
        self.process.wait()


class Cluster:
    """Nodes on fixed ports, so that each can be restarted at the same address."""

    def __init__(self, options, count, extra_flags="", warm=False):
        self.options = options
        self.extra_flags = extra_flags
        self.warm = warm
        self.folder = tempfile.TemporaryDirectory(prefix="elastic-bench-")
        self.first_port = free_ports(NODES_MAX * PORTS_PER_NODE)
        self.live = {}
        self.all_nodes = []
        try:
            for number in range(count):
                self.start(number).await_serving()
            if self.await_settled(60) is None:
                raise Failed(f"{count} nodes did not form a cluster: {self.unsettled_reason()}")
        except BaseException:
            self.__exit__()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.all_nodes:
            node.stop()
        self.folder.cleanup()

    def start(self, number):
        client, peer = (f"127.0.0.1:{self.first_port + number * PORTS_PER_NODE + step}" for step in range(2))
        # Two seeds, so that at least one of them is up.
        join = " ".join(f"--join {node.peer}" for node in list(self.live.values())[:2])
        options = self.options
        line = f"-p {client.rsplit(':', 1)[1]} -t 1 -m 1024 --copies {options.copies} --profile {options.profile}"
        cluster = f"--peer-listen {peer} --cluster elastic --node-id node-{number} --on-sigterm drain"
        file = Path(self.folder.name) / f"node-{number}"
        warm = f"--warm-file {file}.warm" if self.warm else ""
        file.unlink(missing_ok=True)
        node = Member(options.ringcached, f"{line} {cluster} {self.extra_flags} {warm} {join}", file, f"node-{number}", client)
        node.number = number
        node.peer = peer
        self.live[node.name] = node
        self.all_nodes.append(node)
        return node

    def nodes(self):
        return list(self.live.values())

    def clients(self):
        return [node.client for node in self.nodes()]

    def kill(self, node):
        self.remove(node)
        node.stop()

    def drain(self, node):
        """Drains a node with SIGTERM. Returns how long that took, the exit code (None if the node had to be
        killed), and the age of its last stats when it exited."""
        started_at = time.monotonic()
        # Poll as often as possible, because the node is about to exit.
        node.monitor.poll_interval_s = 0
        node.process.terminate()
        try:
            code = node.process.wait(self.options.exit_timeout_s)
        except subprocess.TimeoutExpired:
            code = None
        ended_at = time.monotonic()
        self.remove(node)
        node.stop()
        return ended_at - started_at, code, ended_at - node.monitor.stats_at

    def remove(self, node):
        del self.live[node.name]

    def moved(self):
        """The items and bytes transferred by all nodes, including those that have exited."""
        moved = [node.monitor.moved for node in self.all_nodes]
        return sum(items for items, _ in moved), sum(sent for _, sent in moved)

    def items(self):
        """The number of items on live nodes, counting every copy."""
        return sum(node.monitor.items for node in self.nodes())

    def evictions(self):
        return sum(node.monitor.evictions for node in self.all_nodes)

    def rejoins(self):
        """The name of a node for each time that it lost contact with the cluster and rejoined."""
        return [node.name for node in self.all_nodes for _ in range(node.log().count("this node was out of contact"))]

    def views(self):
        return {node.monitor.stats.get("view") for node in self.nodes()}

    def slots_reassigned(self, before, since):
        """The largest number of slots whose owner differed from `before`, as reported by any serving node since
        the given time."""
        changed = 0
        for node in self.all_nodes:
            for at, phase, owned in node.monitor.owned:
                if at >= since and phase == "serving":
                    gained = sum(max(0, slots - before.get(name, 0)) for name, slots in owned.items())
                    changed = max(changed, gained, sum(before.values()) - sum(owned.values()))
        return changed

    def check_running(self):
        for node in self.nodes():
            if node.process.poll() is not None:
                note(f"log of {node.name}:\n{node.log()[-2000:]}")
                raise Failed(f"{node.name} exited unexpectedly with code {node.process.returncode}")

    def await_until(self, condition, timeout_s):
        """Returns the time at which the condition became true, or None on timeout."""
        deadline = time.monotonic() + timeout_s
        while not condition():
            self.check_running()
            if time.monotonic() > deadline:
                return None
            time.sleep(RSS_INTERVAL_S)
        return time.monotonic()

    def await_settled(self, timeout_s):
        """Waits until all nodes serve and no data is transferred. Returns the time of the last change, or None
        on timeout."""
        detector = SettleDetector(self)
        settled = self.await_until(detector.is_settled, timeout_s)
        self.last_unsettled_reason = detector.last_unsettled_reason
        return settled and detector.changed_at

    def unsettled_reason(self):
        """Why the cluster is not settled, or None if it is."""
        count = len(self.live)
        now = time.monotonic()
        for node in self.nodes():
            stats = node.monitor.stats
            if now - node.monitor.stats_at > 2:
                return f"{node.name} is not responding"
            if int(stats["members"]) != count:
                return f"{node.name} sees {stats['members']} of {count} nodes"
            if stats["waits_for"]:
                return f"{node.name} waits for {stats['waits_for']}"
            for name, value in stats.items():
                field = name.rsplit(":", 1)[-1]
                if UNSETTLED.get(field, lambda _: False)(value):
                    return f"{node.name}: {name} is {value}"
        if len(self.views()) != 1:
            return "the nodes have different views"
        return None


# Values of `stats cluster` that mean a node still has work to do.
UNSETTLED = {
    "phase": lambda phase: phase != "serving",
    "health": lambda health: health != "alive",
    "linked": lambda linked: linked != "yes",
    "stale_slots": lambda slots: slots != "0",
    "slots_with_too_few_copies": lambda slots: slots != "0",
}


class SettleDetector:
    """Detects when the cluster is healthy and has transferred nothing for SETTLED_AFTER_S."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.state = None
        self.last_unsettled_reason = None
        self.changed_at = time.monotonic()

    def is_settled(self):
        reason = self.cluster.unsettled_reason()
        self.last_unsettled_reason = reason or self.last_unsettled_reason
        state = (reason, self.cluster.moved())
        if state != self.state:
            self.state = state
            self.changed_at = time.monotonic()
        return reason is None and time.monotonic() - self.changed_at >= SETTLED_AFTER_S


def free_ports(count):
    """The first of `count` consecutive free ports. They are below the ephemeral range, so they are still free
    when a node restarts."""
    end = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    if end < 10_000 + count:
        raise Failed("no ports are left below net.ipv4.ip_local_port_range")
    for _ in range(100):
        first = random.randrange(10_000, end - count + 1)
        if all(is_free(port) for port in range(first, first + count)):
            return first
    raise Failed(f"cannot find {count} consecutive free ports")


def is_free(port):
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True


def pause(node):
    node.process.send_signal(signal.SIGSTOP)


def resume(node):
    node.process.send_signal(signal.SIGCONT)
