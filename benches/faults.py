#!/usr/bin/env python3
"""Measures how single faults affect the clients of a cluster, for one or more builds side by side.

    cargo build --release --workspace
    benches/faults.py                                  # this tree
    benches/faults.py OLD/ringcached NEW/ringcached    # before and after
    benches/faults.py --only clocks,death

Each result is the worst value observed. benches/soak.py mixes the same faults at random for as long as you like.

memory      Clients request a large value from a node that has to fetch it, 400 times in one get, and never read.
partition   One of three nodes is cut off for 8 s. Clients use only the majority during that time, and all nodes after.
alone       The same, but clients use only the isolated node, both during and after the partition.
full        Memory is full, some items are read constantly, and a node is killed.
clocks      Wall clocks jump while nodes run. Then all are set back, followed by a rolling restart.
dead        All owners of some keys are killed.
death       One of three nodes is killed or frozen.
replace     Nodes leave, and others join a moment later.
restart     SIGTERM, followed by a restart.
failover    SIGTERM with three copies of many items, which the other owners compare afterwards.

Needs root, `unshare`, `iptables` and libfaketime. Linux only.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path

import measure
import soak
from history import Connection
from measure import Failed, note, table

KEYS = 300
MANY = 3_000_000
LARGE = 1_000_000
HOUR_S = 3600


def ask(connection, request):
    """Sends a request and returns the first line of the reply."""
    reply = connection.ask(request)
    if reply.startswith(b"VALUE"):
        # Skip the value and END.
        connection.line()
        connection.line()
    return reply


class Requester(threading.Thread):
    """Sends requests to one node, one at a time, until it is stopped."""

    def __init__(self, member, requests):
        super().__init__(daemon=True)
        self.member = member
        self.requests = requests
        self.stopping = threading.Event()
        self.slowest_s = 0
        self.sent = 0
        self.failed = 0
        self.replies = []
        self.start()

    def run(self):
        connection = Connection(self.member.client)
        for request in self.requests:
            if self.stopping.is_set():
                break
            started_at = time.monotonic()
            reply = ask(connection, request)
            self.slowest_s = max(self.slowest_s, time.monotonic() - started_at)
            self.sent += 1
            self.failed += b"ERROR" in reply
            self.replies.append(reply)
        connection.close()

    def stop(self):
        self.stopping.set()
        self.join()
        return self


def cycle_keys(make_request):
    """An endless sequence of requests that cycles through the keys."""
    while True:
        for key in range(KEYS):
            yield make_request(b"key-%d" % key)


def read(key):
    return b"get %b\r\n" % key


def write(key):
    return b"set %b 0 600 1\r\nx\r\n" % key


def run_requesters(seconds, members, *request_kinds):
    """Sends each kind of request to each of these nodes for the given time."""
    requesters = [Requester(member, cycle_keys(make_request)) for member in members for make_request in request_kinds]
    time.sleep(seconds)
    return [requester.stop() for requester in requesters]


def fill(cluster, value=b"x"):
    connection = Connection(cluster.members[0].client)
    for key in range(KEYS):
        if connection.store(b"set", b"key-%d" % key, value) != b"STORED":
            raise Failed("the healthy cluster rejected a write")
    connection.close()


def count_misses(member):
    """How many of the keys a node does not find."""
    return sum(reply == b"END" for reply in request_all_keys(member, read))


def request_all_keys(member, make_request):
    connection = Connection(member.client)
    replies = [ask(connection, make_request(b"key-%d" % key)) for key in range(KEYS)]
    connection.close()
    return replies


def failure_rate(requesters):
    return f"{sum(requester.failed for requester in requesters) / max(1, sum(requester.sent for requester in requesters)):.1%}"


def slowest(requesters):
    return f"{max(requester.slowest_s for requester in requesters):.2f} s"


def memory(start):
    cluster = start(nodes=3)
    connection = Connection(cluster.members[0].client)
    connection.store(b"set", b"large", b"x" * LARGE)
    worst = 0
    for member in cluster.members:
        member.rss.clear()
        clients = [Connection(member.client) for _ in range(20)]
        for client in clients:
            client.socket.sendall(b"get" + b" large" * 400 + b"\r\n")
        for _ in range(40):
            member.sample_rss()
            time.sleep(0.1)
        worst = max(worst, *member.rss)
        for client in clients:
            client.close()
    yield "peak RSS of a node when 20 clients request 8 GB and read nothing", f"{worst:.0f} MiB"


def isolate_first(cluster):
    """Drops all traffic between the first node and the others."""
    isolated, *others = cluster.members
    for other in others:
        cluster.drop(isolated, other)
        cluster.drop(other, isolated)
    return cluster.members


def lost_increments(requesters, member):
    """How many acknowledged increments are missing when read through this node."""
    acknowledged = sum(reply.isdigit() for requester in requesters for reply in requester.replies)
    connection = Connection(member.client)
    total = sum(int(connection.read(b"key-%d" % key)[0] or b"0") for key in range(KEYS))
    connection.close()
    return f"{max(0, acknowledged - total):,} of {acknowledged:,}"


def partition(start):
    cluster = start(nodes=3)
    fill(cluster, b"0")
    isolated, *others = isolate_first(cluster)
    incrementers = run_requesters(8, others, lambda key: b"incr %b 1\r\n" % key)
    locks = request_all_keys(others[0], lambda key: b"add lock-%b 0 0 1\r\nx\r\n" % key)
    soak.iptables("-F", "INPUT")
    cluster.await_settled()
    second_locks = request_all_keys(isolated, lambda key: b"add lock-%b 0 0 1\r\nx\r\n" % key)
    yield "increments acknowledged by the majority and lost after the partition", lost_increments(incrementers, isolated)
    won = sum(before == after == b"STORED" for before, after in zip(locks, second_locks))
    yield "`add` locks granted a second time after the partition", f"{won} of {locks.count(b'STORED')}"


def alone(start):
    cluster = start(nodes=3)
    fill(cluster, b"0")
    isolated, *others = isolate_first(cluster)
    time.sleep(5)
    incrementer = Requester(isolated, cycle_keys(lambda key: b"incr %b 1\r\n" % key))
    time.sleep(3)
    soak.iptables("-F", "INPUT")
    cluster.await_settled()
    time.sleep(2)
    yield "increments through the isolated node, during and after the partition, that are lost", lost_increments([incrementer.stop()], others[0])


def full(start):
    cluster = start(nodes=3)
    for member in cluster.members:
        connection = Connection(member.client)
        connection.ask(b"cache_memlimit 32\r\n")
        connection.close()
    first, second, third = cluster.members
    connection = Connection(first.client)
    value = b"x" * 1000
    hot = [b"hot-%d" % key for key in range(10 * KEYS)]
    for key in hot:
        connection.store(b"set", key, value)
    reader = Requester(second, (read(key) for _ in iter(int, 1) for key in hot))
    for key in range(100_000):
        connection.store(b"set", b"cold-%d" % key, value)
    third.kill()
    gone = sum(ask(connection, read(key)) == b"END" for key in hot)
    reader.stop()
    connection.close()
    yield "node killed while memory is full: hot items lost", f"{gone:,} of {len(hot):,}"


def clocks(start):
    for what, count, step_s in (("one clock 15 s ahead", 1, 15), ("all clocks back by an hour", 3, -HOUR_S), ("all clocks ahead by an hour", 3, HOUR_S)):
        cluster = start(nodes=3)
        run_requesters(1, cluster.members[:1], write)
        cluster.set_clocks(cluster.members[:count], step_s)
        lost = count_misses(cluster.members[0])
        yield f"{what}: writes that fail in the next 10 s, and items lost", f"{failure_rate(run_requesters(10, cluster.members, write))}, {lost} of {KEYS}"
        cluster.shut_down()
    cluster = start(nodes=3)
    fill(cluster)
    cluster.set_clocks(cluster.members, -HOUR_S)
    for member in cluster.members:
        member.signal(signal.SIGTERM)
        cluster.await_exit(member)
        member.start(cluster.members)
        member.await_serving()
        cluster.await_settled()
    yield "all clocks back by an hour, then a rolling restart: items lost", f"{count_misses(cluster.members[0])} of {KEYS}"


def dead(start):
    for what, nodes, copies, deaths in (("two of four nodes killed", 4, 2, 2), ("one of three killed, one copy", 3, 1, 1)):
        cluster = start(nodes=nodes, copies=copies)
        fill(cluster)
        killed = cluster.members[:deaths]
        survivors = cluster.members[deaths:]
        for member in killed:
            member.kill()
        reads, writes = run_requesters(10, survivors[:1], read, write)
        yield f"{what}: reads and writes that fail in the next 10 s", f"{failure_rate([reads])}, {failure_rate([writes])}"
        cluster.shut_down()


def death(start):
    for profile in ("lan", "wan"):
        for what, number in (("killed", signal.SIGKILL), ("frozen", signal.SIGSTOP)):
            cluster = start(nodes=3, profile=profile)
            fill(cluster)
            first, *others = cluster.members
            requesters = [[Requester(member, cycle_keys(what)) for member in others] for what in (read, write)]
            time.sleep(1)
            first.signal(number)
            time.sleep(15)
            reads, writes = ([requester.stop() for requester in some] for some in requesters)
            yield f"a node {what}, `--profile {profile}`: slowest read and write", f"{slowest(reads)}, {slowest(writes)}"
            first.kill()
            cluster.shut_down()


def only_copy(start):
    cluster = start(nodes=3, copies=1, profile="lan")
    fill(cluster)
    first, *others = cluster.members
    requesters = [Requester(member, cycle_keys(read)) for member in others]
    time.sleep(1)
    first.signal(signal.SIGSTOP)
    time.sleep(10)
    yield "a node frozen, `--copies 1`: slowest read", slowest([requester.stop() for requester in requesters])
    first.kill()


def deadline(start):
    for copies in (2, 1):
        cluster = start(nodes=3, copies=copies, profile="lan", flags=["--deadline", "100ms"])
        fill(cluster)
        first, *others = cluster.members
        requesters = [[Requester(member, cycle_keys(what)) for member in others] for what in (read, write)]
        time.sleep(1)
        first.signal(signal.SIGSTOP)
        time.sleep(8)
        reads, writes = ([requester.stop() for requester in some] for some in requesters)
        yield f"a node frozen, `--deadline 100ms --copies {copies}`: slowest read and write", f"{slowest(reads)}, {slowest(writes)}"
        first.kill()
        cluster.shut_down()


def replace(start):
    cluster = start(nodes=3)
    fill(cluster, b"x" * 10_000)
    requester = Requester(cluster.members[0], cycle_keys(write))
    for _ in range(8):
        cluster.replace(cluster.members[1])
        time.sleep(1)
    yield "slowest write during eight node replacements", slowest([requester.stop()])


def restart(start):
    cluster = start(nodes=3)
    fill(cluster, b"x" * 200_000)
    first, *others = cluster.members
    moved = lambda: sum(int(member.cluster_stats()["moved_bytes"]) for member in others)
    before = moved()
    started_at = time.monotonic()
    # The node's own transfer counters are lost when it exits, so only the others are counted.
    process = first.process
    first.signal(signal.SIGTERM)
    cluster.await_exit(first)
    took_s = time.monotonic() - started_at
    assert process.returncode == 0
    first.start(cluster.members)
    first.await_serving()
    cluster.await_settled()
    yield "SIGTERM: time until the process exits, and until it is back with all its copies", f"{took_s:.1f} s, {time.monotonic() - started_at:.1f} s"
    yield f"SIGTERM: data transferred by the other nodes, out of the {KEYS * 2 // 3 * 0.2:.0f} MB that it held", f"{(moved() - before) / 1e6:.0f} MB"


def failover(start):
    cluster = start(nodes=3, copies=3)
    first, *others = cluster.members
    connection = Connection(first.client)
    for base in range(0, MANY, 1000):
        writes = b"".join(b"ms many-%d 1 q\r\nx\r\n" % key for key in range(base, base + 1000))
        if connection.ask(writes + b"mn\r\n") != b"MN":
            raise Failed("the healthy cluster rejected a write")
    connection.close()
    requesters = [Requester(member, cycle_keys(write)) for member in others]
    first.signal(signal.SIGTERM)
    time.sleep(8)
    requesters = [requester.stop() for requester in requesters]
    yield f"SIGTERM, three copies of {MANY:,} items: slowest write, failed writes", f"{slowest(requesters)}, {failure_rate(requesters)}"


PARTS = {part.__name__: part for part in (memory, partition, alone, full, clocks, dead, death, only_copy, deadline, replace, restart, failover)}


def run_part(part, program):
    """Runs one part and returns its results by row name."""
    folder = Path(tempfile.mkdtemp(prefix="faults-"))
    clusters = []

    def start(nodes, copies=2, profile="local", flags=()):
        options = argparse.Namespace(
            ringcached=program, seed=1, nodes=nodes, copies=copies, profile=profile, flags=list(flags), ample_memory=True, warm_files=False,
        )
        for file in folder.iterdir():
            file.unlink()
        clusters.append(soak.Soak(options, folder))
        return clusters[-1]

    try:
        rows = {}
        for name, figure in part(start):
            note(f"{name}: {figure}")
            rows[name] = figure
        return rows
    except Failed as error:
        note(f"FAILED: {error}")
        return {**rows, f"{part.__name__}: remaining rows": f"not measured: {error}"}
    finally:
        soak.iptables("-F", "INPUT")
        for cluster in clusters:
            cluster.shut_down()
        shutil.rmtree(folder)


def main():
    soak.enter_network_namespace()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="*", default=[measure.release_binary()], help="server binaries (default: the release build)")
    parser.add_argument("--only", type=lambda names: names.split(","), default=list(PARTS), help="comma-separated parts to run")
    options = parser.parse_args()
    if soak.IN_NAMESPACE not in os.environ:
        sys.exit("error: this script needs root, unshare, ip and iptables")
    try:
        for program in options.programs:
            measure.require_built(program)
    except Failed as error:
        sys.exit(f"error: {error}")
    rows = {}
    for name in options.only:
        for column, program in enumerate(options.programs):
            note(f"{name}: {program}")
            for what, figure in run_part(PARTS[name], program).items():
                rows.setdefault(what, ["" for _ in options.programs])[column] = figure
    table("What faults cost clients", ["fault", *options.programs], [[what, *figures] for what, figures in rows.items()])


if __name__ == "__main__":
    main()
