#!/usr/bin/env python3
"""Measures what single faults cost the clients of a cluster, one program beside another.

    cargo build --release
    benches/faults.py                                  # this tree
    benches/faults.py OLD/ringcached NEW/ringcached    # before and after
    benches/faults.py --only clocks,death

Each figure is the worst that was seen. benches/soak.py mixes the same faults at random for as long as you like.

memory      Clients ask a node for a large value of another one, 400 times in a line, and read nothing.
partition   One of three nodes is cut off for 8 s. Only the others are asked meanwhile, and all after it.
alone       The same, but only the node that is cut off is asked, during the partition and after it.
full        Memory is full. Some items are read all the time, and a node is killed.
clocks      Wall clocks are set while nodes run. Then all are set back, and the nodes are restarted one by one.
dead        All owners of some keys are killed.
death       One of three nodes is killed, or stands still.
replace     Nodes leave, and others come a moment later.
restart     SIGTERM, and a start again.
recovery    SIGTERM with three copies of many items, which the other owners search for the last writes.

It takes root, `unshare`, `iptables` and libfaketime. Linux only.
"""

import argparse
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

KEYS, MANY, LARGE = 300, 3_000_000, 1_000_000
HOUR_S = 3600


def ask(connection, request):
    """The first line of the answer."""
    answer = connection.ask(request)
    if answer.startswith(b"VALUE"):
        # The value, and the end.
        connection.line()
        connection.line()
    return answer


class Asker(threading.Thread):
    """Asks one node for one thing after the other, until it is told to stop."""

    def __init__(self, member, requests):
        super().__init__(daemon=True)
        self.member, self.requests, self.over = member, requests, threading.Event()
        self.slowest_s, self.asked, self.failed, self.answers = 0, 0, 0, []
        self.start()

    def run(self):
        connection = Connection(self.member.client)
        for request in self.requests:
            if self.over.is_set():
                break
            began = time.monotonic()
            answer = ask(connection, request)
            self.slowest_s = max(self.slowest_s, time.monotonic() - began)
            self.asked += 1
            self.failed += b"ERROR" in answer
            self.answers.append(answer)
        connection.close()

    def end(self):
        self.over.set()
        self.join()
        return self


def for_ever(what):
    """Requests for one key after the other."""
    while True:
        for key in range(KEYS):
            yield what(b"key-%d" % key)


def read(key):
    return b"get %b\r\n" % key


def write(key):
    return b"set %b 0 600 1\r\nx\r\n" % key


def ask_for(seconds, members, *whats):
    """Asks all of these nodes for so long."""
    askers = [Asker(member, for_ever(what)) for member in members for what in whats]
    time.sleep(seconds)
    return [asker.end() for asker in askers]


def fill(cluster, value=b"x"):
    connection = Connection(cluster.members[0].client)
    for key in range(KEYS):
        if connection.store(b"set", b"key-%d" % key, value) != b"STORED":
            raise Failed("a value is refused while all is well")
    connection.close()


def missed(member):
    """How many of the keys a node does not find."""
    return sum(answer == b"END" for answer in answers(member, read))


def answers(member, what):
    connection = Connection(member.client)
    said = [ask(connection, what(b"key-%d" % key)) for key in range(KEYS)]
    connection.close()
    return said


def share(askers):
    return f"{sum(asker.failed for asker in askers) / max(1, sum(asker.asked for asker in askers)):.1%}"


def slowest(askers):
    return f"{max(asker.slowest_s for asker in askers):.2f} s"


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
            member.look_at_memory()
            time.sleep(0.1)
        worst = max(worst, *member.rss)
        for client in clients:
            client.close()
    yield "most memory of a node, of which 20 clients ask 8 GB and read nothing", f"{worst:.0f} MiB"


def cut_off_first(cluster):
    """Ends all traffic between the first node and the others."""
    alone, *others = cluster.members
    for other in others:
        cluster.drop(alone, other)
        cluster.drop(other, alone)
    return cluster.members


def lost_counts(askers, member):
    """How many acknowledged counts a node does not have."""
    acknowledged = sum(answer.isdigit() for asker in askers for answer in asker.answers)
    connection = Connection(member.client)
    there = sum(int(connection.read(b"key-%d" % key)[0] or b"0") for key in range(KEYS))
    connection.close()
    return f"{max(0, acknowledged - there):,} of {acknowledged:,}"


def partition(start):
    cluster = start(nodes=3)
    fill(cluster, b"0")
    alone, *others = cut_off_first(cluster)
    counted = ask_for(8, others, lambda key: b"incr %b 1\r\n" % key)
    locks = answers(others[0], lambda key: b"add lock-%b 0 0 1\r\nx\r\n" % key)
    soak.iptables("-F", "INPUT")
    cluster.await_settled()
    twice = answers(alone, lambda key: b"add lock-%b 0 0 1\r\nx\r\n" % key)
    yield "counts that the majority acknowledged, and that are lost after the partition", lost_counts(counted, alone)
    won = sum(before == after == b"STORED" for before, after in zip(locks, twice))
    yield "locks by `add` that are given once more after it", f"{won} of {locks.count(b'STORED')}"


def alone(start):
    cluster = start(nodes=3)
    fill(cluster, b"0")
    alone, *others = cut_off_first(cluster)
    time.sleep(5)
    counting = Asker(alone, for_ever(lambda key: b"incr %b 1\r\n" % key))
    time.sleep(3)
    soak.iptables("-F", "INPUT")
    cluster.await_settled()
    time.sleep(2)
    yield "counts that only the cut-off node took, until after the partition, and that are lost", lost_counts([counting.end()], others[0])


def full(start):
    cluster = start(nodes=3)
    for member in cluster.members:
        connection = Connection(member.client)
        connection.ask(b"cache_memlimit 32\r\n")
        connection.close()
    first, second, third = cluster.members
    connection, value = Connection(first.client), b"x" * 1000
    hot = [b"hot-%d" % key for key in range(10 * KEYS)]
    for key in hot:
        connection.store(b"set", key, value)
    reading = Asker(second, (read(key) for _ in iter(int, 1) for key in hot))
    for key in range(100_000):
        connection.store(b"set", b"cold-%d" % key, value)
    third.kill()
    gone = sum(ask(connection, read(key)) == b"END" for key in hot)
    reading.end()
    connection.close()
    yield "memory is full, and a node is killed: items that were read all the time, and are gone", f"{gone:,} of {len(hot):,}"


def clocks(start):
    for what, count, step_s in (("one clock 15 s ahead", 1, 15), ("all clocks back by an hour", 3, -HOUR_S), ("all clocks ahead by an hour", 3, HOUR_S)):
        cluster = start(nodes=3)
        ask_for(1, cluster.members[:1], write)
        cluster.set_clocks(cluster.members[:count], step_s)
        lost = missed(cluster.members[0])
        yield f"{what}: writes that fail in the next 10 s, and items that are gone", f"{share(ask_for(10, cluster.members, write))}, {lost} of {KEYS}"
        cluster.end()
    cluster = start(nodes=3)
    fill(cluster)
    cluster.set_clocks(cluster.members, -HOUR_S)
    for member in cluster.members:
        member.signal(signal.SIGTERM)
        cluster.await_end(member)
        member.start(cluster.members)
        member.await_serving()
        cluster.await_settled()
    yield "all clocks back by an hour, then restarts one by one: items that are gone", f"{missed(cluster.members[0])} of {KEYS}"


def dead(start):
    for what, nodes, copies, deaths in (("two of four nodes killed", 4, 2, 2), ("one of three killed, one copy", 3, 1, 1)):
        cluster = start(nodes=nodes, copies=copies)
        fill(cluster)
        killed, left = cluster.members[:deaths], cluster.members[deaths:]
        for member in killed:
            member.kill()
        reads, writes = ask_for(10, left[:1], read, write)
        yield f"{what}: reads and writes that fail in the next 10 s", f"{share([reads])}, {share([writes])}"
        cluster.end()


def death(start):
    for profile in ("lan", "wan"):
        for what, number in (("killed", signal.SIGKILL), ("standing still", signal.SIGSTOP)):
            cluster = start(nodes=3, profile=profile)
            fill(cluster)
            first, *others = cluster.members
            askers = [[Asker(member, for_ever(what)) for member in others] for what in (read, write)]
            time.sleep(1)
            first.signal(number)
            time.sleep(15)
            reads, writes = ([asker.end() for asker in some] for some in askers)
            yield f"a node {what}, `--profile {profile}`: slowest read and write", f"{slowest(reads)}, {slowest(writes)}"
            first.kill()
            cluster.end()


def replace(start):
    cluster = start(nodes=3)
    fill(cluster, b"x" * 10_000)
    asker = Asker(cluster.members[0], for_ever(write))
    for _ in range(8):
        cluster.replace(cluster.members[1])
        time.sleep(1)
    yield "slowest write while nodes leave and others come, eight times", slowest([asker.end()])


def restart(start):
    cluster = start(nodes=3)
    fill(cluster, b"x" * 200_000)
    first, *others = cluster.members
    moved = lambda: sum(int(member.says()["moved_bytes"]) for member in others)
    before, began = moved(), time.monotonic()
    # What it moves itself is over when it ends.
    process = first.process
    first.signal(signal.SIGTERM)
    cluster.await_end(first)
    took_s = time.monotonic() - began
    assert process.returncode == 0
    first.start(cluster.members)
    first.await_serving()
    cluster.await_settled()
    yield "SIGTERM: until the process has ended, and until it is back with all its copies", f"{took_s:.1f} s, {time.monotonic() - began:.1f} s"
    yield f"the same: moved by the other nodes, of {KEYS * 2 // 3 * 0.2:.0f} MB that it had", f"{(moved() - before) / 1e6:.0f} MB"


def recovery(start):
    cluster = start(nodes=3, copies=3)
    first, *others = cluster.members
    connection = Connection(first.client)
    for base in range(0, MANY, 1000):
        writes = b"".join(b"ms many-%d 1 q\r\nx\r\n" % key for key in range(base, base + 1000))
        if connection.ask(writes + b"mn\r\n") != b"MN":
            raise Failed("a value is refused while all is well")
    connection.close()
    # Writes of the last seconds would all be sent again.
    time.sleep(12)
    askers = [Asker(member, for_ever(write)) for member in others]
    first.signal(signal.SIGTERM)
    time.sleep(8)
    askers = [asker.end() for asker in askers]
    yield f"SIGTERM, three copies of {MANY:,} items: slowest write, failed writes", f"{slowest(askers)}, {share(askers)}"


PARTS = {part.__name__: part for part in (memory, partition, alone, full, clocks, dead, death, replace, restart, recovery)}


def measured(part, program):
    """The rows of a part, by their names."""
    folder, clusters = Path(tempfile.mkdtemp(prefix="faults-")), []

    def start(nodes, copies=2, profile="local"):
        options = argparse.Namespace(ringcached=program, seed=1, nodes=nodes, copies=copies, profile=profile, flags=[])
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
    except Failed as why:
        note(f"FAILED: {why}")
        return {**rows, f"{part.__name__}: what else there is": f"not measured: {why}"}
    finally:
        soak.iptables("-F", "INPUT")
        for cluster in clusters:
            cluster.end()
        shutil.rmtree(folder)


def main():
    soak.enter_network()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="*", default=[measure.built()], help="(default: the release build)")
    parser.add_argument("--only", type=lambda names: names.split(","), default=list(PARTS), help="these parts, by comma")
    options = parser.parse_args()
    if soak.IN_NETWORK not in soak.os.environ:
        sys.exit("it takes root, unshare and iptables")
    rows = {}
    for name in options.only:
        for column, program in enumerate(options.programs):
            note(f"{name}: {program}")
            for what, figure in measured(PARTS[name], program).items():
                rows.setdefault(what, ["" for _ in options.programs])[column] = figure
    table("What faults cost clients", ["fault", *options.programs], [[what, *figures] for what, figures in rows.items()])


if __name__ == "__main__":
    main()
