#!/usr/bin/env python3
"""Measures what clients see while a cluster of real ringcached processes grows, shrinks
and loses nodes.

    cargo build --release --workspace
    benches/elastic.py                   # about ten minutes
    benches/elastic.py --quick           # few items, for CI; timings are not reliable
    benches/elastic.py --only join,drain # selected cases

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
          compared with a bare QUIC stream between two processes (benches/stream.rs),
          measured just before and just after.

moved     What the nodes report having transferred, divided by the minimum for the
          change: the fair share of the node that joins or leaves. The minimum in
          bytes counts keys and values.
memory    A node's peak during a change, compared with just before it. A joining node
          is compared with its usage once the cluster has settled.
"""

import argparse
import json
import os
import platform
import shlex
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import clients
import measure
import nodes
from clients import Load
from measure import Failed, note, table
from nodes import Cluster

MIB = 1 << 20
COUNTERS = 100
COUNTER_CLIENTS = 8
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
        self.out = open(options.out, "a", encoding="utf-8")

    def write(self, case, step, record):
        print(json.dumps({"case": case, "step": step, **record}), file=self.out, flush=True)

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
                yield [case, goal, format_value(limit), format_value(value) or "not measured", self.verdict(goal, limit, value, why)]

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
        self.write("goals", "all", {"goals": [dict(zip(["case", "figure", "most", "worst", "verdict"], row)) for row in rows]})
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


def percentile(values, share):
    """Returns None if there are no values."""
    values = sorted(values)
    return values[min(len(values) - 1, int(len(values) * share))] if values else None


def summarize(results, until=None):
    """Summarizes the measurements of a period. Replies after `until` don't count towards the latencies."""

    def upto(done_at, took):
        return [seconds for at, seconds in zip(done_at, took) if until is None or at <= until]

    took = upto(results["done_at"], results["took"])
    due = upto(results["due_done_at"], results["due_took"])
    counts = results["counts"]
    errors = results["errors"]
    return {
        "seconds": results["seconds"], "answers": len(took), "client_cpu_s": results["cpu_s"],
        "p50_s": percentile(took, 0.5), "p99_s": percentile(took, 0.99), "max_s": max(took, default=None),
        "due_p99_s": percentile(due, 0.99),
        "reads": counts["reads"], "writes": counts["writes"], "increments": counts["increments"],
        "misses": counts["misses"], "stale": counts["stale"], "told_twice": counts["told_twice"],
        "cut": counts["cut"], "errors": sum(errors.values()) + counts["cut"],
        "errors_said": dict(errors.most_common(10)), "examples": results["examples"],
    }


def grace(seconds):
    return f"--grace {seconds}s"


@contextmanager
def loaded_cluster(options, report, case, count, grace_s=None, warm=False):
    """A filled cluster with clients running against it."""
    note(f"{case}: {count} nodes, {options.items} items")
    with Cluster(options, count, grace(grace_s or options.grace_s), warm) as cluster:
        with Load("items", (options.items, 0.9), cluster.clients(), options.rate) as load:
            load.ask("fill")
            if cluster.await_settled(options.settle_timeout_s) is None:
                raise Failed(f"the filled cluster did not settle: {cluster.unsettled_reason()}")
            note(f"{case}: filled, {cluster.items()} copies")
            load.ask("run")
            time.sleep(options.warm_up_s)
            yield cluster, load
            if cluster.evictions():
                note(f"{case}: {cluster.evictions()} items were evicted, which may explain misses")
                report.write(case, "evictions", {"evictions": cluster.evictions()})


def step(options, report, case, name, cluster, load, action):
    """Measures a quiet baseline, runs the action, and measures until the cluster has settled."""
    note(f"{case}: {name}")
    quiet_at = time.monotonic()
    load.ask("collect")
    time.sleep(options.quiet_s)
    quiet = summarize(load.ask("collect"))
    nodes_before = cluster.nodes()
    steady = {}
    for node in nodes_before:
        steady[node.name] = node.rss_max(quiet_at)
        node.reset_peak_rss()
    moved = cluster.moved()
    rejoins = Counter(cluster.rejoins())
    load.ask("collect")
    started_at = time.monotonic()
    record = action(cluster, load)
    settled_at = cluster.await_settled(options.settle_timeout_s)
    peaks = {node.name: node.peak_rss(started_at) for node in [*nodes_before, *cluster.nodes()]}
    during = summarize(load.ask("collect"), settled_at)
    for node in cluster.nodes():
        # A node that just joined has no baseline, so use its final memory usage.
        steady.setdefault(node.name, node.rss_max(time.monotonic() - nodes.SETTLED_AFTER_S))
    record = {
        "quiet": quiet, "during": during, **record, "settled_s": settled_at and settled_at - started_at,
        "last_unrest": cluster.last_unsettled_reason, "upsets": list((Counter(cluster.rejoins()) - rejoins).elements()),
        "moved_items": cluster.moved()[0] - moved[0], "moved_bytes": cluster.moved()[1] - moved[1],
        "copies": cluster.items(), "memory": {name: [steady[name], peaks[name]] for name in peaks},
    }
    report.write(case, name, record)
    for example in during["examples"]:
        note(f"{case}: {example}")
    if record["upsets"]:
        note(f"{case}: lost contact and rejoined: {', '.join(record['upsets'])}")
    return record


def join(options, report):
    def action(cluster, load):
        node = cluster.start(len(cluster.live))
        ready_s = node.await_serving()
        load.ask("set_nodes", cluster.clients())
        return {"ready_s": ready_s}

    with reported_steps(options, report, "join") as steps, loaded_cluster(options, report, "join", 3) as (cluster, load):
        for count in (4, 5):
            record = step(options, report, "join", f"{count - 1} to {count}", cluster, load, action)
            steps.append((f"{count - 1} to {count}", record, count))


def drain(options, report):
    def action(cluster, load):
        seconds, code, age = cluster.drain(cluster.nodes()[-1])
        load.ask("set_nodes", cluster.clients())
        return {"ready_s": seconds, "exit": code, "last_said_s": age}

    with reported_steps(options, report, "drain") as steps, loaded_cluster(options, report, "drain", 5) as (cluster, load):
        for count in (5, 4):
            record = step(options, report, "drain", f"{count} to {count - 1}", cluster, load, action)
            why = f"it had to be killed after {options.exit_timeout_s} s"
            report.observe("drain", EXIT, None if record["exit"] is None else abs(record["exit"]), why)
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
        sent = record["moved_bytes"] / (minimum * (clients.KEY_BYTES + clients.VALUE_BYTES))
        ratio = divide(during["p99_s"], quiet["p99_s"])
        due = divide(during["due_p99_s"], quiet["due_p99_s"])
        ready = f"{record['ready_s']:.1f}" + (f" (exit {record['exit']})" if "exit" in record else "")
        rows.append([
            name, during["reads"], during["misses"], during["stale"], f"{during['errors']} ({during['cut']})",
            f"{ms(quiet['p99_s'])} / {ms(during['p99_s'])}", format_value(ratio),
            f"{ms(quiet['due_p99_s'])} / {ms(during['due_p99_s'])}", format_value(due), ms(during["max_s"]),
            f"{record['moved_items']} ({items:.2f})", f"{record['moved_bytes'] / MIB:.1f} ({sent:.2f})",
            ready, settled_after(record),
        ])
        observe_faults(report, case, during)
        # Use the stricter latency, because a request that could not be sent on time is late too.
        report.observe(case, LATENCY, due, "no replies arrived")
        observe_transfers(report, case, record, items, sent)
        for node, (steady, peak) in sorted(record["memory"].items()):
            extra = None if steady is None or peak is None else (peak - steady) / MIB
            cells = (f"{value / MIB:.1f}" if value else "not measured" for value in (steady, peak))
            memory.append([name, node, *cells, format_value(extra)])
            report.observe(case, MEMORY, extra, f"{node} was not sampled")
    columns = ["nodes", "reads", "misses", "stale", "errors (disconnects)", "p99 ms quiet / during", "ratio",
               "p99 from due", "ratio", "slowest ms", "items moved (/ minimum)", "MiB moved (/ minimum)",
               "serves after s" if case == "join" else "exited after s", "settled after s"]
    items = f"{options.items} items of {clients.VALUE_BYTES} bytes, {options.copies} copies"
    table(f"Clients during a {case}, {items}", columns, rows)
    if case == "drain":
        ages = ", ".join(f"{record['last_said_s']:.2f}" for _, record, _ in steps)
        print(f"\nThe leaving node's transfer counts are from its last stats, {ages} s before it exited.")
    table(f"Memory during a {case}, MiB", ["nodes", "node", "steady", "peak", "extra"], memory)


def observe_transfers(report, case, record, items, sent):
    """Records the transfer goals. Whatever a leaving node sent after its last poll is not counted."""
    report.observe(case, ITEMS, items)
    report.observe(case, BYTES, sent)
    if (age_s := record.get("last_said_s", 0)) > nodes.POLL_INTERVAL_S:
        for goal in (ITEMS, BYTES):
            report.observe(case, goal, None, f"transfers in the node's last {age_s:.1f} s")


def divide(value, base):
    return None if value is None or not base else value / base


def observe_faults(report, case, during):
    for goal, figure in ((MISSES, "misses"), (STALE, "stale"), (ERRORS, "errors")):
        if goal in GOALS[case]:
            report.observe(case, goal, during[figure])


def restart(options, report):
    columns = ["node", "reads", "misses", "stale", "errors (disconnects)", "slowest ms", "slots that changed owner",
               "same view in the end", "serves after s", "settled after s", "items moved"]
    for how in ("killed", "stopped, warm file"):
        title = f"Clients during a rolling restart of 3 nodes, {how}, {options.items} items"
        warm = how != "killed"
        with table_rows(title, columns) as rows, loaded_cluster(options, report, "restart", 3, warm=warm) as (cluster, load):
            owned = dict(cluster.nodes()[0].monitor.owned[-1][2])
            view = cluster.views()
            for number in range(3):
                def action(cluster, load):
                    stop_without_draining(options, cluster, cluster.live[f"node-{number}"], warm)
                    return {"ready_s": cluster.start(number).await_serving()}

                started_at = time.monotonic()
                name = f"node-{number}"
                record = step(options, report, "restart", f"{name}, {how}", cluster, load, action)
                slots = cluster.slots_reassigned(owned, started_at)
                observe_faults(report, "restart", record["during"])
                report.observe("restart", SLOTS, slots)
                rows.append([name, *fault_cells(record["during"]), slots, "yes" if cluster.views() == view else "no",
                             f"{record['ready_s']:.1f}", settled_after(record), record["moved_items"]])


def stop_without_draining(options, cluster, node, warm=False):
    """Stops a node without draining it, so that it keeps its slots."""
    if warm:
        node.process.send_signal(signal.SIGINT)
        if node.process.wait(options.exit_timeout_s):
            raise Failed(f"{node.name} exited with code {node.process.returncode}: {node.log()[-500:]}")
    cluster.kill(node)


def fault_cells(during):
    return [during["reads"], during["misses"], during["stale"], f"{during['errors']} ({during['cut']})", ms(during["max_s"])]


def settled_after(record):
    """Formats the time to settle. If it was long, adds the last thing that the cluster waited for."""
    seconds = record["settled_s"]
    last = record["last_unrest"]
    if seconds is None:
        return f"never: {last}"
    return f"{seconds:.1f} ({last})" if last and seconds > SLOW_SETTLE_S else f"{seconds:.1f}"


def kill(options, report):
    copies = options.items * options.copies
    columns = ["nodes", "reads", "misses", "stale", "errors (disconnects)", "slowest ms", "copies restored after s",
               "settled after s", "all keys, right after", "all keys, once settled", "lost"]
    title = f"One node killed, then another, grace {KILL_GRACE_S} s, {options.items} items"
    with table_rows(title, columns) as rows, loaded_cluster(options, report, "kill", 5, KILL_GRACE_S) as (cluster, load):
        if cluster.items() != copies:
            raise Failed(f"expected {copies} copies before the first kill, but found {cluster.items()}")

        for count in (5, 4):
            def action(cluster, load):
                started_at = time.monotonic()
                cluster.kill(cluster.nodes()[-1])
                load.ask("set_nodes", cluster.clients())
                # Verify now, while many keys have only one copy left.
                load.send("verify")
                restored_at = cluster.await_until(lambda: cluster.items() >= copies, options.settle_timeout_s)
                return {"read_at_once": load.receive(), "restored_s": restored_at and restored_at - started_at}

            name = f"{count} to {count - 1}"
            record = step(options, report, "kill", name, cluster, load, action)
            read = load.ask("verify")
            report.write("kill", f"{name}, read", read)
            lost = sum(read.get(outcome, 0) for outcome in ("missing", "stale", "unanswered"))
            report.observe("kill", LOST, lost)
            observe_faults(report, "kill", record["during"])
            restored = "never" if record["restored_s"] is None else f"{record['restored_s']:.1f}"
            right_after = record["read_at_once"]
            rows.append([name, *fault_cells(record["during"]), restored, settled_after(record), describe_reads(right_after), describe_reads(read), lost])


def describe_reads(read):
    words = [f"{read[outcome]} {outcome}" for outcome in ("missing", "stale", "unanswered") if read.get(outcome)]
    return ", ".join(words) or "all present"


def counters(options, report):
    def joins(cluster, load):
        ready_s = cluster.start(3).await_serving()
        load.ask("set_nodes", cluster.clients())
        return {"ready_s": ready_s}

    def drains(cluster, load):
        seconds, code, _ = cluster.drain(cluster.live["node-3"])
        load.ask("set_nodes", cluster.clients())
        return {"ready_s": seconds, "exit": code}

    def restarts(cluster, load):
        stop_without_draining(options, cluster, cluster.live["node-1"])
        return {"ready_s": cluster.start(1).await_serving()}

    note(f"counters: 3 nodes, {COUNTERS} counters")
    columns = ["during", "increments", "not found", "duplicate results", "errors (disconnects)", "acknowledged so far",
               "unknown so far", "lost so far", "too many so far"]
    title = f"{COUNTER_CLIENTS} clients increment {COUNTERS} counters"
    with table_rows(title, columns) as rows, Cluster(options, 3, grace(options.grace_s)) as cluster:
        with Load("counters", (COUNTERS,), cluster.clients(), COUNTER_RATE, COUNTER_CLIENTS) as load:
            load.ask("fill")
            load.ask("run")
            actions = {"nothing happens": lambda *_: {}, "a node joins": joins, "it drains": drains, "another restarts": restarts}
            for name, action in actions.items():
                record = step(options, report, "counters", name, cluster, load, action)
                load.ask("pause")
                read = load.ask("verify")
                load.ask("run")
                report.write("counters", f"{name}, read", read)
                during = record["during"]
                lost = read.get("lost", 0)
                too_many = read.get("too_many", 0)
                report.observe("counters", COUNTS_LOST, lost)
                report.observe("counters", COUNTS_EXTRA, too_many)
                report.observe("counters", MISSES, during["misses"] + read.get("missing", 0))
                rows.append([name, during["increments"], during["misses"], during["told_twice"],
                             f"{during['errors']} ({during['cut']})", read["acknowledged"], read.get("unknown", 0), lost, too_many])
    print("\nAn increment with an unknown outcome may have been applied, so it counts as neither lost nor too many.")


def deletes(options, report):
    variants = {"shorter than its grace": (60, False), "longer than its grace": (1, True)}
    columns = ["", "a node is paused for", "deleted or flushed", "retries", "checks per node",
               "came back", "at", "other items lost", "settled after s"]
    with table_rows("Deleted items stay deleted", columns) as rows:
        for name, (grace_s, exceeds_grace) in variants.items():
            note(f"deletes: a node is paused for {name}")
            with Cluster(options, 3, grace(grace_s)) as cluster:
                for what, remove in (("delete", delete_half), ("flush_all", flush)):
                    record = remove_while_paused(options, cluster, remove, exceeds_grace)
                    report.write("deletes", f"{what}, {name}", record)
                    report.observe("deletes", RESURRECTED, record["back"])
                    report.observe("deletes", OTHERS_LOST, record["gone"])
                    rows.append([what, name, record["undone"], record["tries_again"], record["looks"], record["back"],
                                 ", ".join(record["back_at"]), record["gone"], f"{record['settled_s']:.1f}"])


def remove_while_paused(options, cluster, remove, exceeds_grace):
    """Pauses one node, runs `remove`, resumes the node, and checks that the removed keys stay gone."""
    keys = [clients.key(number) for number in range(options.deleted)]
    connection = nodes.Connection(cluster.clients()[0])
    for number, key in enumerate(keys):
        if connection.line(b"set %b 0 0 %d\r\n%b\r\n" % (key, clients.VALUE_BYTES, clients.value(number, 1))) != b"STORED":
            raise Failed(f"cannot store {key}")
    if cluster.await_settled(options.settle_timeout_s) is None:
        raise Failed(f"the cluster did not settle before the pause: {cluster.unsettled_reason()}")
    paused = cluster.nodes()[-1]
    nodes.pause(paused)
    started_at = time.monotonic()
    others = [node for node in cluster.nodes() if node is not paused]
    if exceeds_grace:
        removed_at = cluster.await_until(lambda: all(node.monitor.stats["members"] == "2" for node in others), 60)
        if removed_at is None:
            raise Failed("the paused node was not removed from the cluster")
    gone, kept, retries, replies = remove(cluster, keys)
    time.sleep(max(0, started_at + PAUSE_S - time.monotonic()))
    nodes.resume(paused)
    resumed_at = time.monotonic()
    detector = nodes.SettleDetector(cluster)
    back_at = {}
    checks = 0
    is_settled = False
    # Check continuously from the moment the node resumes, and once more after the cluster has settled.
    while not is_settled:
        is_settled = detector.is_settled()
        if time.monotonic() > resumed_at + options.settle_timeout_s:
            raise Failed(f"the cluster did not settle after the pause: {cluster.unsettled_reason()}")
        for node in cluster.nodes():
            for key in keys_present(node, gone):
                back_at.setdefault(key, node.name)
        checks += 1
        cluster.check_running()
    missing = sum(len(set(kept) - keys_present(node, kept)) for node in cluster.nodes())
    return {"undone": len(gone), "tries_again": retries, "answers": replies, "looks": checks, "back": len(back_at),
            "back_at": sorted(set(back_at.values())), "examples": [key.decode() for key in list(back_at)[:5]],
            "gone": missing, "stood_s": resumed_at - started_at, "settled_s": detector.changed_at - resumed_at}


def keys_present(node, keys):
    """The keys that this node returns. Empty if the node doesn't respond."""
    try:
        connection = nodes.Connection(node.client)
        found = set()
        for first in range(0, len(keys), 100):
            lines = connection.lines(b"get %b\r\n" % b" ".join(keys[first:first + 100]))
            found.update(line.split(b" ")[1] for line in lines[::2])
        connection.close()
        return found
    except OSError as error:
        note(f"cannot read from {node.name}: {error}")
        return set()


def delete_half(cluster, keys):
    """Deletes every other key through the two running nodes, retrying until each delete is acknowledged."""
    connections = [nodes.Connection(node.client, 20) for node in cluster.nodes()[:2]]
    retries = 0
    replies = {}
    for number, key in enumerate(keys[::2]):
        for attempt in range(100):
            reply = connections[(number + attempt) % 2].line(b"delete %b\r\n" % key).decode()
            replies[reply] = replies.get(reply, 0) + 1
            # An earlier attempt may have been executed even though it wasn't acknowledged.
            if reply == "DELETED" or attempt and reply == "NOT_FOUND":
                break
            retries += 1
        else:
            raise Failed(f"cannot delete {key}: {reply}")
    return keys[::2], keys[1::2], retries, replies


def flush(cluster, keys):
    connection = nodes.Connection(cluster.clients()[0], 20)
    retries = -1
    replies = {}
    while "OK" not in replies and retries < 20:
        reply = connection.line(b"flush_all\r\n").decode()
        replies[reply] = replies.get(reply, 0) + 1
        retries += 1
    if "OK" not in replies:
        raise Failed(f"cannot flush: {replies}")
    kept = [b"after-%d" % number for number in range(100)]
    for key in kept:
        for _ in range(100):
            reply = connection.line(b"set %b 0 0 1\r\nx\r\n" % key)
            if reply == b"STORED":
                break
            retries += 1
        else:
            raise Failed(f"cannot store after the flush: {reply.decode()}")
    return keys, kept, retries, replies


def bulk(options, report):
    """Compares each join with the mean of the bare streams measured before and after it."""
    columns = ["join", "MB/s", "bare QUIC MB/s", "ratio", "TLS over TCP MB/s", "TCP MB/s", "CPU s per GiB: source",
               "target", "bare QUIC sender", "receiver", "extra MiB: source", "target"]
    title = f"A second node joins one with {options.bulk_items} items of {BULK_BYTES} bytes, no transfer limit"
    ratios = []
    with table_rows(title, columns) as rows:
        before = bare_streams(options)
        for number in range(options.joins):
            note(f"bulk: join {number + 1} of {options.joins}")
            record = bulk_join(options)
            after = bare_streams(options)
            record["streams"] = {
                name: {figure: (before[name][figure] + value) / 2 for figure, value in results.items()}
                for name, results in after.items()
            }
            before = after
            report.write("bulk", f"join {number + 1}", record)
            rows.append(bulk_row(number, record))
            ratios.append(record["bytes_per_s"] / record["streams"]["quic"]["bytes_per_s"])
            for node, extra in record["memory_more"].items():
                report.observe("bulk", MEMORY, extra, f"the {node} was not sampled")
        report.observe("bulk", BULK, 1 / statistics.median(ratios))
    print(f"\nRatio {min(ratios):.2f}, {statistics.median(ratios):.2f}, {max(ratios):.2f} (minimum, median, maximum).")


def bulk_row(number, record):
    streams = record["streams"]
    cpu = record["cpu_s_per_gib"]
    extra = record["memory_more"]
    speeds = {name: results["bytes_per_s"] for name, results in streams.items()}
    bare = (streams["quic"][f"{end}_cpu_us_per_gib"] / 1e6 for end in ("sender", "receiver"))
    return [number + 1, f"{record['bytes_per_s'] / 1e6:.0f}", f"{speeds['quic'] / 1e6:.0f}",
            format_value(record["bytes_per_s"] / speeds["quic"]), f"{speeds['tls'] / 1e6:.0f}", f"{speeds['tcp'] / 1e6:.0f}",
            format_value(cpu["source"]), format_value(cpu["target"]), *map(format_value, bare), format_value(extra["source"]), format_value(extra["target"])]


def bare_streams(options):
    """Runs benches/stream.rs, at the same nice level as a node's transfers, and returns its results."""
    command = ["nice", "-n", str(BULK_NICE), *options.stream]
    done = subprocess.run(command, cwd=measure.ROOT, capture_output=True, text=True, timeout=measure.RUN_TIMEOUT_S, check=False)
    if done.returncode:
        raise Failed(f"{shlex.join(command)}: {done.stderr.strip()[-300:]}")
    return json.loads(done.stdout.splitlines()[-1])


def bulk_join(options):
    """Measures one join, between 10 % and 90 % of the bytes transferred."""
    with Cluster(options, 1, f"{grace(options.grace_s)} --move-limit none") as cluster:
        source = cluster.nodes()[0]
        fill_bulk(options, source)
        if cluster.await_settled(options.settle_timeout_s) is None:
            raise Failed(f"the filled node did not settle: {cluster.unsettled_reason()}")
        steady = source.rss_max(time.monotonic() - nodes.SETTLED_AFTER_S)
        connection = nodes.Connection(source.client)
        samples = []
        source.reset_peak_rss()
        # Suspend background polling, because the loop below polls the source itself.
        source.monitor.poll_interval_s = options.settle_timeout_s
        target = cluster.start(1)
        deadline = time.monotonic() + options.settle_timeout_s
        while not is_transfer_done(options, samples, target):
            stats = connection.stats("cluster")
            samples.append((time.monotonic(), int(stats["moved_bytes"]), cpu_s(source.pid), cpu_s(target.pid)))
            if time.monotonic() > deadline:
                raise Failed("the transfer to the joining node did not finish")
            cluster.check_running()
            time.sleep(BULK_POLL_INTERVAL_S)
        peaks = {"source": source.peak_rss(0), "target": target.peak_rss(target.started_at)}
        # The items that the target ends up storing are not transfer overhead.
        baseline = {"source": steady, "target": target.rss_max(time.monotonic() - nodes.SETTLED_AFTER_S)}
        transferred = samples[-1][1]
    (started_at, ended) = (sample_at_bytes(samples, transferred * share) for share in (0.1, 0.9))
    seconds, source_s, target_s = (then - before for before, then in zip(started_at, ended))
    gib = transferred * 0.8 / (1 << 30)
    return {
        "moved_bytes": transferred, "seconds": seconds, "bytes_per_s": transferred * 0.8 / seconds,
        "cpu_s_per_gib": {"source": source_s / gib, "target": target_s / gib},
        "memory_more": {end: peaks[end] and baseline[end] and (peaks[end] - baseline[end]) / MIB for end in peaks},
    }


def fill_bulk(options, source):
    """Stores the items in `noreply` batches. The reply to `version` confirms that a batch is done."""
    connection = nodes.Connection(source.client, 60)
    value = b"." * BULK_BYTES
    for first in range(0, options.bulk_items, 1000):
        keys = (clients.key(number) for number in range(first, min(first + 1000, options.bulk_items)))
        connection.socket.sendall(b"".join(b"set %b 0 0 %d noreply\r\n%b\r\n" % (key, BULK_BYTES, value) for key in keys))
        connection.line(b"version\r\n")
    stored = int(connection.stats()["curr_items"])
    connection.close()
    if stored != options.bulk_items:
        raise Failed(f"{stored} of {options.bulk_items} items are stored")


def is_transfer_done(options, samples, target):
    """Whether everything has been transferred, and nothing more for a while."""
    minimum = options.bulk_items * (clients.KEY_BYTES + BULK_BYTES)
    if not samples or samples[-1][1] < minimum or not target.file.exists():
        return False
    return samples[-1][0] - next(at for at, transferred, *_ in samples if transferred == samples[-1][1]) >= nodes.SETTLED_AFTER_S


def sample_at_bytes(samples, sent):
    """Interpolates the time at which `sent` bytes had been sent, and both nodes' CPU time at that point."""
    for before, after in zip(samples, samples[1:]):
        if after[1] >= sent:
            share = (sent - before[1]) / (after[1] - before[1])
            return [before[column] + share * (after[column] - before[column]) for column in (0, 2, 3)]
    raise Failed("too few samples of the transfer")


def cpu_s(pid):
    """The CPU time of a process so far, in seconds."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
    except OSError as error:
        raise Failed(f"a node has exited: {error}") from error
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


CASES = {"join": join, "drain": drain, "restart": restart, "kill": kill, "counters": counters, "deletes": deletes, "bulk": bulk}


def compare(options):
    report = Report(options)
    for case in options.only:
        try:
            CASES[case](options, report)
        except (Failed, OSError) as error:
            # Carry on, because the remaining cases are still useful.
            note(f"{case} gave up: {error}")
            report.give_up(case, error)
    return report.print_goals(options.only)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="CMD", help="command that starts ringcached (default: release build)")
    parser.add_argument("--only", metavar="CASE,...", default=",".join(CASES), help=f"some of {', '.join(CASES)}")
    parser.add_argument("--items", metavar="N", type=int, help="items in the cluster (default: 1000000)")
    parser.add_argument("--copies", metavar="N", type=int, default=2, help="owners of each key (default: 2)")
    parser.add_argument("--profile", metavar="NAME", default="lan", help="the nodes' --profile (default: lan)")
    parser.add_argument("--rate", metavar="N", type=int, default=1000, help="total requests per second (default: 1000)")
    parser.add_argument("--stream", metavar="CMD", default="cargo bench --quiet --bench stream -- --json",
                        help="command that measures the bare streams (default: %(default)s)")
    parser.add_argument("--joins", metavar="N", type=int, help="joins in the bulk case (default: 5)")
    parser.add_argument("--quick", action="store_true", help="a short run with few items; timings are not reliable")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a goal is missed or a case fails")
    parser.add_argument("--out", metavar="FILE", default="elastic.jsonl", help="file to append each step to")
    options = parser.parse_args()
    options.ringcached = shlex.split(options.ringcached) if options.ringcached else [measure.release_binary()]
    options.stream = shlex.split(options.stream)
    options.joins = options.joins or (2 if options.quick else 5)
    options.only = [case for case in options.only.split(",") if case]
    # As many as a node with `-m 1024` has room for.
    options.bulk_items = min(options.items or (20_000 if options.quick else 500_000), 600_000)
    options.items = options.items or (20_000 if options.quick else 1_000_000)
    options.quiet_s, options.warm_up_s = (2, 0.5) if options.quick else (10, 3)
    options.settle_timeout_s, options.exit_timeout_s = (60, 60) if options.quick else (300, 300)
    # The grace period is longer than a restart takes.
    options.grace_s, options.deleted = (10, 500) if options.quick else (30, 10_000)
    for case in options.only:
        if case not in CASES:
            parser.error(f"--only: unknown case {case}; choose from {', '.join(CASES)}")
    return options


def main():
    options = arguments()
    # Exit through SystemExit, so that the nodes are stopped.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit(1))
    try:
        measure.require_built(options.ringcached[0])
        print(f"`{shlex.join(['benches/elastic.py', *sys.argv[1:]])}`: {measure.version(options.ringcached + ['--version'])}.")
        print(f"{len(os.sched_getaffinity(0))} cores, Linux {platform.release()}, {time.strftime('%Y-%m-%d')}.")
        all_met = compare(options)
    except Failed as error:
        note(f"error: {error}")
        return 1
    return 0 if all_met or not options.check else 1


if __name__ == "__main__":
    sys.exit(main())
