#!/usr/bin/env python3
"""Measures what clients see while a cluster of real ringcached processes grows, shrinks
and loses nodes.

    cargo build --release --workspace
    benches/compare/elastic.py                   # about ten minutes
    benches/compare/elastic.py --quick           # few items, for CI; timings are not reliable
    benches/compare/elastic.py --only join,drain # selected cases

Each case starts its own cluster on this machine. Clients send requests to all nodes
at a steady, modest rate, one at a time and 90 % reads. The keys are stored beforehand
and never deleted, so a miss is a fault. Each write of a key has a version, and a read
that returns less than the acknowledged version is a lost write.

Latency is measured both from when a request was sent and from when it was due, which
includes the requests that a slow reply held up. The "quiet" baseline comes from the
same clients just before the change. One more client keeps reading 100 keys at a time
to catch faults that single reads would miss; it doesn't count towards the latencies.

Markdown goes to stdout, and each step is appended to --out as a line of JSON. The
report lists anything that could not be measured. Linux only, because memory is read
from /proc.

join      3 nodes become 4, then 5.
drain     5 nodes become 4, then 3, by SIGTERM with --on-sigterm drain.
restart   A rolling restart in which each node is back before it loses its slots:
          once with SIGKILL, and once with SIGINT and a warm file.
kill      One of 5 nodes is killed and loses its slots. Once all copies are restored,
          another is killed. Every key is read after each kill.
counters  8 clients increment counters while nodes join, drain and restart.
deletes   Keys are deleted, then all are flushed, while a node is paused: once for
          less than --grace, and once for longer. Then they are read from each node.
bulk      A second node joins one that is full of 1 KiB items, with no transfer limit
          and no clients. The throughput between 10 % and 90 % of the transfer is
          compared with a bare QUIC stream between two processes (benches/micro/stream.rs),
          measured just before and just after.

moved     What the nodes report having transferred, divided by the minimum for the
          change: the fair share of the node that joins or leaves. The minimum in
          bytes counts keys and values.
memory    A node's peak during a change, compared with just before it. A joining node
          is compared with its usage once the cluster has settled.
errors    Failed requests. Clients stay on a draining node until it closes their
          connections, and a request that is sent at that moment gets no reply. The
          tables show those too, but the goal allows one for each of these clients.
"""

import itertools
import json
import shlex
import signal
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import measure
import workloads
from harness import ROOT, Failed, ServerError, note, script, table
from harness.process import output
from measure import MIB
from monitor import POLL_INTERVAL_S, SETTLED_AFTER_S, MonitoredCluster, SettleDetector
from workloads import KEY_BYTES, KEYS_PER_READ, VALUE_BYTES, Counters, Items, in_own_process

COUNTERS = 100
COUNTER_RATE = 400
# The pause is longer than failure detection takes with any profile except wan.
PAUSE_S = 4
KILL_GRACE_S = 5
SLOW_SETTLE_S = 10
# The value size of the bulk case, its polling interval, and the nice level at which a node runs transfers.
BULK_BYTES = 1024
BULK_POLL_INTERVAL_S = 0.02
BULK_NICE = 10

# The goals of each case, all of them upper bounds.
MISSES = "reads that miss"
STALE = "stale reads"
ERRORS = "errors"
LATENCY = "p99 from due / quiet"
ITEMS = "items moved / minimum"
BYTES = "bytes moved / minimum"
MEMORY = "extra memory per node, MiB"
EXIT = "exit code"
SLOTS = "slots that changed owner"
LOST = "acknowledged writes lost"
CHANGE = {MISSES: 0, STALE: 0, ERRORS: 0, LATENCY: 2, ITEMS: 1.1, BYTES: 1.1, MEMORY: 64}
COUNTS_LOST = "acknowledged increments lost"
COUNTS_EXTRA = "increments applied but never requested"
RESURRECTED = "deleted or flushed items that came back"
OTHERS_LOST = "other items lost"
BULK = "bare QUIC throughput / transfer throughput, median"
GOALS = {
    "join": CHANGE,
    "drain": {**CHANGE, EXIT: 0},
    "restart": {MISSES: 0, STALE: 0, SLOTS: 0},
    "kill": {LOST: 0, STALE: 0},
    "counters": {COUNTS_LOST: 0, COUNTS_EXTRA: 0, MISSES: 0},
    "deletes": {RESURRECTED: 0, OTHERS_LOST: 0},
    # Transfers should reach 70 % of the bare stream's throughput.
    "bulk": {BULK: 1 / 0.7, MEMORY: 64},
}
# Goals that a --quick run is too small and too short to judge.
NEEDS_FULL_RUN = (LATENCY, MEMORY, ITEMS, BYTES, BULK)


class Report:
    """The results, compared with the goals."""

    def __init__(self, options):
        self.options = options
        self.worst = {}
        self.unmeasured = {}
        self.gave_up = False

    def write(self, case, step, record):
        measure.append_json(self.options.out, {"case": case, "step": step, **record})

    def observe(self, case, goal, value, why=""):
        """Records a value for a goal; the worst of all steps counts. None means that it wasn't measured."""
        if value is None:
            self.unmeasured[case, goal] = why
        elif value > self.worst.get((case, goal), -1):
            self.worst[case, goal] = value

    def give_up(self, case, error):
        self.gave_up = True
        # Only the first line, because the error may include a server's log.
        why = f"gave up: {(str(error) or repr(error)).splitlines()[0].replace('|', '/')}"
        self.write(case, "gave up", {"why": str(error)})
        for goal in GOALS[case]:
            self.unmeasured.setdefault((case, goal), why)

    def rows(self, cases):
        for case in cases:
            for goal, limit in GOALS[case].items():
                value = self.worst.get((case, goal))
                why = self.unmeasured.get((case, goal))
                yield [
                    case,
                    goal,
                    format_value(limit),
                    format_value(value) or "not measured",
                    self.verdict(goal, limit, value, why),
                ]

    def verdict(self, goal, limit, value, why):
        if value is not None and limit is not None and value > limit and not self.is_unjudged(goal):
            return f"missed; partly not measured: {why}" if why else "missed"
        if why or value is None:
            return f"not measured: {why}"
        if self.is_unjudged(goal):
            return "not judged: --quick"
        return "met"

    def is_unjudged(self, goal):
        return self.options.quick and goal in NEEDS_FULL_RUN

    def print_goals(self, cases):
        rows = list(self.rows(cases))
        table("Goals", ["case", "figure", "at most", "worst", ""], rows)
        self.write(
            "goals",
            "all",
            {
                "goals": [
                    dict(zip(["case", "figure", "most", "worst", "verdict"], row, strict=True))
                    for row in rows
                ]
            },
        )
        return not self.gave_up and not any(row[-1].startswith("missed") for row in rows)


@contextmanager
def table_rows(title, columns):
    """Collects rows and prints them as a table, even if the case fails partway."""
    rows = []
    try:
        yield rows
    finally:
        if rows:
            table(title, columns, rows)


def format_value(value):
    if isinstance(value, float):
        return f"{value:.2f}"
    return "" if value is None else str(value)


def ms(seconds):
    return "" if seconds is None else f"{seconds * 1000:.2f}"


@contextmanager
def settled_cluster(options, count, *flags, warm=False):
    shared = [
        "-t1",
        "-m1024",
        f"--copies={options.copies}",
        f"--profile={options.profile}",
        f"--grace={options.grace_s}s",
    ]
    with MonitoredCluster(
        options.ringcached, *shared, *flags, timeout_s=options.timeout_s
    ) as cluster:
        for number in range(count):
            warm_flags = [f"--warm-file={cluster.folder}/{number}.warm"] if warm else []
            cluster.add(*warm_flags)
        cluster.wait_until_settled()
        yield cluster


@contextmanager
def loaded_cluster(options, report, case, count, *flags, warm=False):
    """A filled cluster with clients running against it."""
    note(f"{case}: {count} nodes, {options.items} items")
    with (
        settled_cluster(options, count, *flags, warm=warm) as cluster,
        in_own_process(Items, cluster.addresses(), options.rate, options.items) as load,
    ):
        cluster.wait_until_settled()
        note(f"{case}: filled, {cluster.items()} copies")
        load.start()
        time.sleep(options.warm_up_s)
        yield cluster, load
        if evictions := cluster.total("evictions"):
            note(f"{case}: {evictions} items were evicted, which may explain misses")
            report.write(case, "evictions", {"evictions": evictions})


def step(options, report, case, name, cluster, load, action):
    """Measures a quiet baseline, runs the action, and measures until the cluster has settled."""
    note(f"{case}: {name}")
    monitors = cluster.monitors
    quiet_at = time.monotonic()
    load.collect()
    time.sleep(options.quiet_s)
    quiet = load.collect()
    steady = {}
    for node in cluster.nodes:
        steady[node] = monitors[node].rss_max(quiet_at)
        monitors[node].reset_peak_rss()
    moved = {counter: cluster.total(counter) for counter in ("moved_items", "moved_bytes")}
    rejoins = cluster.rejoins()
    load.collect()
    started_at = time.monotonic()
    record = action(options, cluster, load)
    detector = SettleDetector(cluster)
    settled_at = cluster.time_when(detector.is_settled) and detector.changed_at
    during = load.collect(settled_at)
    for node in cluster.nodes:
        # A node that just joined has no baseline, so use its final memory usage.
        steady.setdefault(node, monitors[node].settled_rss())
    record |= {
        "quiet": quiet,
        "during": during,
        "settled_s": settled_at and settled_at - started_at,
        "last_waited_for": detector.last_reason,
        "rejoins": list((cluster.rejoins() - rejoins).elements()),
        "copies": cluster.items(),
        "memory": {node.name: [rss, monitors[node].peak_rss()] for node, rss in steady.items()},
        **{counter: cluster.total(counter) - before for counter, before in moved.items()},
    }
    report.write(case, name, record)
    for example in during["examples"]:
        note(f"{case}: {example}")
    if record["rejoins"]:
        note(f"{case}: lost contact and rejoined: {', '.join(record['rejoins'])}")
    return record


def add_node(options, cluster, load):
    started_at = time.monotonic()
    cluster.spawn().wait_until_serving(options.timeout_s)
    load.move_to(cluster.addresses())
    return {"ready_s": time.monotonic() - started_at}


def drain_node(_options, cluster, load):
    node = cluster.nodes[-1]
    # Clients are dealt out to the nodes in order, so the last one gets none of the remainder.
    clients = Items.CLIENTS // len(cluster.nodes)
    started_at = time.monotonic()
    code = cluster.drain(node)
    load.move_to(cluster.addresses())
    return {
        "ready_s": time.monotonic() - started_at,
        "exit": code,
        "closed_connections": {node.address: clients},
        "stats_age_s": cluster.monitors[node].stats_age_s(),
    }


def restart_node(options, cluster, _load, *, node, warm=False):
    """Stops a node without draining it, so that it keeps its slots, and starts it again."""
    if warm:
        node.signal(signal.SIGINT)
        node.wait_for_exit(options.timeout_s)
    else:
        node.kill()
    started_at = time.monotonic()
    cluster.restart(node)
    return {"ready_s": time.monotonic() - started_at}


def kill_node(options, cluster, load):
    started_at = time.monotonic()
    cluster.remove(cluster.nodes[-1])
    load.move_to(cluster.addresses())
    with ThreadPoolExecutor() as pool:
        # Verify now, while many keys have only one copy left.
        faults = pool.submit(load.verify)
        restored_at = cluster.time_when(lambda: cluster.items() >= options.items * options.copies)
    return {"read_at_once": faults.result(), "restored_s": restored_at and restored_at - started_at}


def join(options, report):
    with (
        reported_steps(options, report, "join") as steps,
        loaded_cluster(options, report, "join", 3) as (cluster, load),
    ):
        for count in (4, 5):
            record = step(
                options, report, "join", f"{count - 1} to {count}", cluster, load, add_node
            )
            steps.append((f"{count - 1} to {count}", record, count))


def drain(options, report):
    with (
        reported_steps(options, report, "drain") as steps,
        loaded_cluster(options, report, "drain", 5) as (cluster, load),
    ):
        for count in (5, 4):
            record = step(
                options, report, "drain", f"{count} to {count - 1}", cluster, load, drain_node
            )
            why = f"it had to be killed after {options.timeout_s} s"
            report.observe(
                "drain", EXIT, None if record["exit"] is None else abs(record["exit"]), why
            )
            steps.append((f"{count} to {count - 1}", record, count))


@contextmanager
def reported_steps(options, report, case):
    """Collects steps and reports them, even if the case fails partway."""
    steps = []
    try:
        yield steps
    finally:
        if steps:
            report_steps(options, report, case, steps)


def report_steps(options, report, case, steps):
    """Prints the tables and records the goals for joins or drains."""
    rows = []
    memory = []
    for name, record, node_count in steps:
        quiet = record["quiet"]
        during = record["during"]
        minimum = options.items * options.copies / node_count
        items = record["moved_items"] / minimum
        sent = record["moved_bytes"] / (minimum * (KEY_BYTES + VALUE_BYTES))
        ratio = divide(during["p99_s"], quiet["p99_s"])
        due = divide(during["due_p99_s"], quiet["due_p99_s"])
        ready = f"{record['ready_s']:.1f}" + (
            f" (exit {record['exit']})" if "exit" in record else ""
        )
        rows.append(
            [
                name,
                during["reads"],
                during["misses"],
                during["stale"],
                errors_cell(during),
                f"{ms(quiet['p99_s'])} / {ms(during['p99_s'])}",
                format_value(ratio),
                f"{ms(quiet['due_p99_s'])} / {ms(during['due_p99_s'])}",
                format_value(due),
                ms(during["max_s"]),
                f"{record['moved_items']} ({items:.2f})",
                f"{record['moved_bytes'] / MIB:.1f} ({sent:.2f})",
                ready,
                settled_after(record),
            ]
        )
        observe_faults(report, case, during)
        crossed_a_close = during["disconnects"] & Counter(record.get("closed_connections"))
        report.observe(case, ERRORS, during["errors"] - crossed_a_close.total())
        # Use the stricter latency, because a request that could not be sent on time is late too.
        report.observe(case, LATENCY, due, "no replies arrived")
        observe_transfers(report, case, record, items, sent)
        for node, (steady, peak) in sorted(record["memory"].items()):
            extra = None if steady is None or peak is None else (peak - steady) / MIB
            cells = (f"{value / MIB:.1f}" if value else "not measured" for value in (steady, peak))
            memory.append([name, node, *cells, format_value(extra)])
            report.observe(case, MEMORY, extra, f"{node} was not sampled")
    columns = [
        "nodes",
        "reads",
        "misses",
        "stale",
        "errors (disconnects)",
        "p99 ms quiet / during",
        "ratio",
        "p99 from due",
        "ratio",
        "slowest ms",
        "items moved (/ minimum)",
        "MiB moved (/ minimum)",
        "serves after s" if case == "join" else "exited after s",
        "settled after s",
    ]
    items = f"{options.items} items of {VALUE_BYTES} bytes, {options.copies} copies"
    table(f"Clients during a {case}, {items}", columns, rows)
    if case == "drain":
        ages = ", ".join(f"{record['stats_age_s']:.2f}" for _, record, _ in steps)
        print(
            f"\nThe leaving node's transfer counts are from its last stats, {ages} s before it exited."
        )
    table(f"Memory during a {case}, MiB", ["nodes", "node", "steady", "peak", "extra"], memory)


def observe_transfers(report, case, record, items, sent):
    """Records the transfer goals. Whatever a leaving node sent after its last poll is not counted."""
    report.observe(case, ITEMS, items)
    report.observe(case, BYTES, sent)
    if (age_s := record.get("stats_age_s", 0)) > POLL_INTERVAL_S:
        for goal in (ITEMS, BYTES):
            report.observe(case, goal, None, f"transfers in the node's last {age_s:.1f} s")


def divide(value, base):
    return None if value is None or not base else value / base


def observe_faults(report, case, during):
    for goal, figure in ((MISSES, "misses"), (STALE, "stale")):
        if goal in GOALS[case]:
            report.observe(case, goal, during[figure])


def restart(options, report):
    columns = [
        "node",
        "reads",
        "misses",
        "stale",
        "errors (disconnects)",
        "slowest ms",
        "slots that changed owner",
        "same view in the end",
        "serves after s",
        "settled after s",
        "items moved",
    ]
    for how in ("killed", "stopped, warm file"):
        title = f"Clients during a rolling restart of 3 nodes, {how}, {options.items} items"
        warm = how != "killed"
        with (
            table_rows(title, columns) as rows,
            loaded_cluster(options, report, "restart", 3, warm=warm) as (cluster, load),
        ):
            owned = cluster.monitors[cluster.nodes[0]].slot_counts()[-1]
            view = cluster.views()
            for node in cluster.nodes:
                action = partial(restart_node, node=node, warm=warm)
                started_at = time.monotonic()
                name = node.name
                record = step(options, report, "restart", f"{name}, {how}", cluster, load, action)
                slots = cluster.slots_reassigned(owned, started_at)
                observe_faults(report, "restart", record["during"])
                report.observe("restart", SLOTS, slots)
                rows.append(
                    [
                        name,
                        *fault_cells(record["during"]),
                        slots,
                        "yes" if cluster.views() == view else "no",
                        f"{record['ready_s']:.1f}",
                        settled_after(record),
                        record["moved_items"],
                    ]
                )


def fault_cells(during):
    return [
        during["reads"],
        during["misses"],
        during["stale"],
        errors_cell(during),
        ms(during["max_s"]),
    ]


def errors_cell(during):
    return f"{during['errors']} ({during['disconnects'].total()})"


def settled_after(record):
    """Formats the time to settle. If it was long, adds the last thing that the cluster waited for."""
    seconds = record["settled_s"]
    last = record["last_waited_for"]
    if seconds is None:
        return f"never: {last}"
    return f"{seconds:.1f} ({last})" if last and seconds > SLOW_SETTLE_S else f"{seconds:.1f}"


def kill(options, report):
    copies = options.items * options.copies
    columns = [
        "nodes",
        "reads",
        "misses",
        "stale",
        "errors (disconnects)",
        "slowest ms",
        "copies restored after s",
        "settled after s",
        "all keys, right after",
        "all keys, once settled",
        "lost",
    ]
    title = f"One node killed, then another, grace {KILL_GRACE_S} s, {options.items} items"
    with (
        table_rows(title, columns) as rows,
        loaded_cluster(options, report, "kill", 5, f"--grace={KILL_GRACE_S}s") as (cluster, load),
    ):
        if cluster.items() != copies:
            raise Failed(
                f"expected {copies} copies before the first kill, but found {cluster.items()}"
            )

        for count in (5, 4):
            name = f"{count} to {count - 1}"
            record = step(options, report, "kill", name, cluster, load, kill_node)
            read = load.verify()
            report.write("kill", f"{name}, read", read)
            lost = read.total()
            report.observe("kill", LOST, lost)
            observe_faults(report, "kill", record["during"])
            restored = "never" if record["restored_s"] is None else f"{record['restored_s']:.1f}"
            right_after = record["read_at_once"]
            rows.append(
                [
                    name,
                    *fault_cells(record["during"]),
                    restored,
                    settled_after(record),
                    describe_reads(right_after),
                    describe_reads(read),
                    lost,
                ]
            )


def describe_reads(faults):
    return ", ".join(f"{count} {fault}" for fault, count in faults.items()) or "all present"


def counters(options, report):
    note(f"counters: 3 nodes, {COUNTERS} counters")
    columns = [
        "during",
        "increments",
        "not found",
        "duplicate results",
        "errors (disconnects)",
        "acknowledged so far",
        "unknown so far",
        "lost so far",
        "too many so far",
    ]
    title = f"{Counters.CLIENTS} clients increment {COUNTERS} counters"
    with (
        table_rows(title, columns) as rows,
        settled_cluster(options, 3) as cluster,
        in_own_process(Counters, cluster.addresses(), COUNTER_RATE, COUNTERS) as load,
    ):
        actions = {
            "nothing happens": lambda *_: {},
            "a node joins": add_node,
            "it drains": drain_node,
            "another restarts": partial(restart_node, node=cluster.nodes[1]),
        }
        for name, action in actions.items():
            load.start()
            record = step(options, report, "counters", name, cluster, load, action)
            load.stop()
            read = load.verify()
            report.write("counters", f"{name}, read", read)
            during = record["during"]
            lost = read["lost"]
            too_many = read["too_many"]
            report.observe("counters", COUNTS_LOST, lost)
            report.observe("counters", COUNTS_EXTRA, too_many)
            report.observe("counters", MISSES, during["misses"] + read["misses"])
            rows.append(
                [
                    name,
                    during["increments"],
                    during["misses"],
                    during["duplicates"],
                    errors_cell(during),
                    read["acknowledged"],
                    read["unknown"],
                    lost,
                    too_many,
                ]
            )
    print(
        "\nAn increment with an unknown outcome may have been applied, so it counts as neither lost nor too many."
    )


def deletes(options, report):
    variants = {"shorter than its grace": (60, False), "longer than its grace": (1, True)}
    columns = [
        "",
        "a node is paused for",
        "deleted or flushed",
        "retries",
        "checks per node",
        "came back",
        "at",
        "other items lost",
        "settled after s",
    ]
    with table_rows("Deleted items stay deleted", columns) as rows:
        for name, (grace_s, exceeds_grace) in variants.items():
            note(f"deletes: a node is paused for {name}")
            with settled_cluster(options, 3, f"--grace={grace_s}s") as cluster:
                for what, remove in (("delete", delete_half), ("flush_all", flush)):
                    record = remove_while_paused(options, cluster, remove, exceeds_grace)
                    report.write("deletes", f"{what}, {name}", record)
                    report.observe("deletes", RESURRECTED, record["back"])
                    report.observe("deletes", OTHERS_LOST, record["gone"])
                    rows.append(
                        [
                            what,
                            name,
                            record["removed"],
                            record["retries"],
                            record["checks"],
                            record["back"],
                            ", ".join(record["back_at"]),
                            record["gone"],
                            f"{record['settled_s']:.1f}",
                        ]
                    )


def remove_while_paused(options, cluster, remove, exceeds_grace):
    """Pauses one node, runs `remove`, resumes the node, and checks that the removed keys stay gone."""
    items = {workloads.key(number): workloads.value(number, 1) for number in range(options.deleted)}
    *others, paused = cluster.nodes
    with others[0].connect() as client:
        client.set_many(items.items())
    cluster.wait_until_settled()
    paused.freeze()
    started_at = time.monotonic()
    if exceeds_grace:
        script.wait_until(
            "the paused node is removed",
            lambda: all(cluster.monitors[node].stats["members"] == "2" for node in others),
        )
    rejections = Counter()
    with others[0].connect(20) as first, others[1].connect(20) as second:
        gone, kept = remove(itertools.cycle([first, second]), list(items), rejections)
    time.sleep(max(0, started_at + PAUSE_S - time.monotonic()))
    paused.resume()
    resumed_at = time.monotonic()
    detector = SettleDetector(cluster)
    back_at = {}
    checks = 0
    is_settled = False
    # Check continuously from the moment the node resumes, and once more after the cluster has settled.
    while not is_settled:
        is_settled = detector.is_settled()
        if time.monotonic() > resumed_at + options.timeout_s:
            raise Failed(
                f"the cluster did not settle after the pause: {cluster.unsettled_reason()}"
            )
        for node in cluster.nodes:
            for key in keys_present(node, gone):
                back_at.setdefault(key, node.name)
        checks += 1
        cluster.check_running()
    missing = sum(len(set(kept) - keys_present(node, kept)) for node in cluster.nodes)
    return {
        "removed": len(gone),
        "retries": rejections.total(),
        "rejections": rejections,
        "checks": checks,
        "back": len(back_at),
        "back_at": sorted(set(back_at.values())),
        "examples": list(back_at)[:5],
        "gone": missing,
        "paused_s": resumed_at - started_at,
        "settled_s": detector.changed_at - resumed_at,
    }


def keys_present(node, keys):
    """The keys that this node returns. Empty if the node doesn't respond."""
    try:
        with node.connect() as client:
            batches = (
                keys[first : first + KEYS_PER_READ] for first in range(0, len(keys), KEYS_PER_READ)
            )
            return {key for batch in batches for key in client.get_many(batch)}
    except (OSError, ServerError) as error:
        note(f"cannot read from {node.name}: {error}")
        return set()


def delete_half(clients, keys, rejections):
    """Returns the keys that must be gone, and those that must stay."""
    for key in keys[::2]:
        insist(clients, f"delete {key}", "DELETED", rejections)
    return keys[::2], keys[1::2]


def flush(clients, keys, rejections):
    same_node = itertools.repeat(next(clients))
    insist(same_node, "flush_all", "OK", rejections, attempts=21)
    kept = [f"after-{number}" for number in range(100)]
    for key in kept:
        insist(same_node, f"set {key} 0 0 1\r\nx", "STORED", rejections)
    return keys, kept


def insist(clients, request, expected, rejections, attempts=100):
    """Repeats a request until it is acknowledged, and counts the other replies in `rejections`."""
    for attempt in range(attempts):
        [reply] = next(clients).pipeline([request])
        # An earlier attempt to delete may have been executed even though it wasn't acknowledged.
        if reply.line == expected or (attempt and reply.line == "NOT_FOUND"):
            return
        rejections[reply.line] += 1
    raise Failed(f"{request!r} keeps failing: {reply.line}")


def bulk(options, report):
    """Compares each join with the mean of the bare streams measured before and after it."""
    columns = [
        "join",
        "MB/s",
        "bare QUIC MB/s",
        "ratio",
        "TLS over TCP MB/s",
        "TCP MB/s",
        "CPU s per GiB: source",
        "target",
        "bare QUIC sender",
        "receiver",
        "extra MiB: source",
        "target",
    ]
    title = f"A second node joins one with {options.bulk_items} items of {BULK_BYTES} bytes, no transfer limit"
    ratios = []
    with table_rows(title, columns) as rows:
        before = bare_streams(options)
        for number in range(options.joins):
            note(f"bulk: join {number + 1} of {options.joins}")
            record = bulk_join(options)
            after = bare_streams(options)
            record["streams"] = {
                name: {
                    figure: (before[name][figure] + value) / 2 for figure, value in results.items()
                }
                for name, results in after.items()
            }
            before = after
            report.write("bulk", f"join {number + 1}", record)
            rows.append(bulk_row(number, record))
            ratios.append(record["bytes_per_s"] / record["streams"]["quic"]["bytes_per_s"])
            for node, extra in record["memory_more"].items():
                report.observe("bulk", MEMORY, extra, f"the {node} was not sampled")
        report.observe("bulk", BULK, 1 / statistics.median(ratios))
    print(
        f"\nRatio {min(ratios):.2f}, {statistics.median(ratios):.2f}, {max(ratios):.2f} (minimum, median, maximum)."
    )


def bulk_row(number, record):
    streams = record["streams"]
    cpu = record["cpu_s_per_gib"]
    extra = record["memory_more"]
    speeds = {name: results["bytes_per_s"] for name, results in streams.items()}
    bare = (streams["quic"][f"{end}_cpu_us_per_gib"] / 1e6 for end in ("sender", "receiver"))
    return [
        number + 1,
        f"{record['bytes_per_s'] / 1e6:.0f}",
        f"{speeds['quic'] / 1e6:.0f}",
        format_value(record["bytes_per_s"] / speeds["quic"]),
        f"{speeds['tls'] / 1e6:.0f}",
        f"{speeds['tcp'] / 1e6:.0f}",
        format_value(cpu["source"]),
        format_value(cpu["target"]),
        *map(format_value, bare),
        format_value(extra["source"]),
        format_value(extra["target"]),
    ]


def bare_streams(options):
    """Runs benches/micro/stream.rs, at the same nice level as a node's transfers, and returns its results."""
    command = ["nice", "-n", str(BULK_NICE), *options.stream]
    return json.loads(output(command, measure.RUN_TIMEOUT_S, cwd=ROOT).splitlines()[-1])


def bulk_join(options):
    """Measures one join, between 10 % and 90 % of the bytes transferred."""
    with settled_cluster(options, 1, "--move-limit=none") as cluster:
        [source] = cluster.nodes
        monitors = cluster.monitors
        fill_bulk(options, source)
        cluster.wait_until_settled()
        steady = monitors[source].settled_rss()
        monitors[source].reset_peak_rss()
        # Suspend background polling, because we poll the source ourselves.
        monitors[source].poll_interval_s = options.timeout_s
        target = cluster.spawn()
        samples = sample_transfer(options, source, target)
        peaks = {"source": monitors[source].peak_rss(), "target": monitors[target].peak_rss()}
        # The items that the target ends up storing are not transfer overhead.
        baseline = {"source": steady, "target": monitors[target].settled_rss()}
        transferred = samples[-1][1]
    (started_at, ended) = (sample_at_bytes(samples, transferred * share) for share in (0.1, 0.9))
    seconds, source_s, target_s = (
        then - before for before, then in zip(started_at, ended, strict=True)
    )
    gib = transferred * 0.8 / (1 << 30)
    return {
        "moved_bytes": transferred,
        "seconds": seconds,
        "bytes_per_s": transferred * 0.8 / seconds,
        "cpu_s_per_gib": {"source": source_s / gib, "target": target_s / gib},
        "memory_more": {
            end: peaks[end] and baseline[end] and (peaks[end] - baseline[end]) / MIB
            for end in peaks
        },
    }


def fill_bulk(options, source):
    with source.connect(script.TIMEOUT_S) as client:
        client.set_many(
            (workloads.key(number), "." * BULK_BYTES) for number in range(options.bulk_items)
        )
        stored = int(client.stats()["curr_items"])
    if stored != options.bulk_items:
        raise Failed(f"{stored} of {options.bulk_items} items are stored")


def sample_transfer(options, source, target):
    """Samples the time, the bytes sent and both nodes' CPU time, until the transfer is over."""
    samples = []

    def sample():
        source.check_running()
        target.check_running()
        samples.append(
            (
                time.monotonic(),
                int(client.stats("cluster")["moved_bytes"]),
                source.cpu_s(),
                target.cpu_s(),
            )
        )
        return is_transfer_done(options, samples, target)

    with source.connect() as client:
        script.wait_until("the transfer is over", sample, options.timeout_s, BULK_POLL_INTERVAL_S)
    return samples


def is_transfer_done(options, samples, target):
    """Whether everything has been transferred, and nothing more for a while."""
    minimum = options.bulk_items * (KEY_BYTES + BULK_BYTES)
    if samples[-1][1] < minimum or not target.is_serving():
        return False
    return (
        samples[-1][0]
        - next(at for at, transferred, *_ in samples if transferred == samples[-1][1])
        >= SETTLED_AFTER_S
    )


def sample_at_bytes(samples, sent):
    """Interpolates the time at which `sent` bytes had been sent, and both nodes' CPU time at that point."""
    for before, after in itertools.pairwise(samples):
        if after[1] >= sent:
            share = (sent - before[1]) / (after[1] - before[1])
            return [
                before[column] + share * (after[column] - before[column]) for column in (0, 2, 3)
            ]
    raise Failed("too few samples of the transfer")


CASES = {
    "join": join,
    "drain": drain,
    "restart": restart,
    "kill": kill,
    "counters": counters,
    "deletes": deletes,
    "bulk": bulk,
}


def compare(options):
    report = Report(options)
    for case in options.only:
        try:
            CASES[case](options, report)
        except (Failed, OSError, ServerError) as error:
            # Carry on, because the remaining cases are still useful.
            note(f"{case} gave up: {error}")
            report.give_up(case, error)
    return report.print_goals(options.only)


def arguments():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--only", metavar="CASE,...", type=script.some_of(CASES), default=list(CASES)
    )
    parser.add_argument(
        "--items", metavar="N", type=int, help="items in the cluster (default: 1000000)"
    )
    parser.add_argument(
        "--copies", metavar="N", type=int, default=2, help="owners of each key (default: 2)"
    )
    parser.add_argument(
        "--profile", metavar="NAME", default="lan", help="the nodes' --profile (default: lan)"
    )
    parser.add_argument(
        "--rate",
        metavar="N",
        type=int,
        default=1000,
        help="total requests per second (default: 1000)",
    )
    parser.add_argument(
        "--stream",
        metavar="CMD",
        default="cargo bench --quiet --bench stream -- --json",
        help="command that measures the bare streams (default: %(default)s)",
    )
    parser.add_argument(
        "--joins", metavar="N", type=int, help="joins in the bulk case (default: 5)"
    )
    parser.add_argument(
        "--quick", action="store_true", help="a short run with few items; timings are not reliable"
    )
    parser.add_argument(
        "--check", action="store_true", help="exit with 1 if a goal is missed or a case fails"
    )
    parser.add_argument(
        "--out",
        metavar="FILE",
        type=Path,
        default="elastic.jsonl",
        help="file to append each step to",
    )
    options = parser.parse_args()
    options.stream = shlex.split(options.stream)
    options.joins = options.joins or (2 if options.quick else 5)
    # As many as a node with `-m 1024` has room for.
    options.bulk_items = min(options.items or (20_000 if options.quick else 500_000), 600_000)
    options.items = options.items or (20_000 if options.quick else 1_000_000)
    options.quiet_s = 2 if options.quick else 10
    options.warm_up_s = 0.5 if options.quick else 3
    options.timeout_s = 60 if options.quick else 300
    # The grace period is longer than a restart takes.
    options.grace_s = 10 if options.quick else 30
    options.deleted = 500 if options.quick else 10_000
    return options


def main():
    options = arguments()
    measure.print_conditions(options.ringcached)
    all_met = compare(options)
    return options.check and not all_met


if __name__ == "__main__":
    script.run(main)
