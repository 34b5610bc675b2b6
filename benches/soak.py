#!/usr/bin/env python3
"""Injects random faults into a cluster of real ringcached processes, and checks what its clients see.

    cargo build --release --workspace
    benches/soak.py                       # two minutes
    benches/soak.py --minutes 60 --seed 7
    benches/soak.py --minutes 60 --ample-memory
    benches/soak.py --minutes 60 --hot-keys  # replicas and mirrors answer most reads
    benches/soak.py --minutes 60 --namespaces  # namespaces of every kind, and one changes before each fault
    benches/soak.py --minutes 60 --locks 4   # also run programs under `ringcached lock`

The nodes run as a real cache does: their memory is full, and many items have short TTLs. A read may miss, but it must
never return an old value or a wrong count. With --ample-memory nothing expires or is evicted, and no acknowledged
write may be lost either, because faults come one at a time, each after all copies have been restored.

The seed determines each fault, its node and its duration. The script prints the seed and a line for each fault.
Clients send requests to all nodes throughout; benches/history.py describes what they check. Exit code 1 means that a
guarantee was violated, and in that case the nodes' logs are kept.

kill        A process is killed and restarted, either immediately or after its slots have new owners.
freeze      A process is paused, for less or more time than failure detection takes.
stop        A node is stopped with SIGTERM and restarted.
warm        A node is stopped with SIGTERM, and returns later with the items of its warm file.
replace     A node is drained, and a new one joins.
partition   Fewer nodes than there are copies are cut off from the rest, in one or both directions. Clients move
            off them first, because writes on both sides of a partition have different guarantees.
clock       The wall clock of one node, or of all, is set forward or back by up to an hour.
rotate      The secret is replaced, in three steps. No request may fail.
copies      The copies go up by one, down to one, and back. No request may fail.
interrupt   The copies go up by one, and a node is killed while they are being made. Then they go back.

With --locks, writes need a majority of the nodes, and the programs use any node, even one that is cut off. Each
holder of the lock must get a higher fencing token than all earlier holders.

Partitions need root, `unshare` and `iptables`, and clock steps need libfaketime. If something is missing, the
script says so and skips that fault. Linux only.
"""

import argparse
import contextlib
import glob
import itertools
import json
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import measure
from history import Connection, History
from measure import Failed, note, table

CLIENT_PORT = 11211
PEER_PORT = 7946
ADMIN_PORT = 12211
START_TIMEOUT_S = 60
SETTLE_TIMEOUT_S = 120
STOP_TIMEOUT_S = 90
POLL_INTERVAL_S = 0.2
# Outages range from shorter than failure detection to longer than the grace period.
OUTAGES_S = (0.1, 0.6, 2, 5, 12)
GRACE_S = 10
QUIET_S = 2
COPIES_MAX = 4
CLOCK_STEPS_S = (1, 15, 70, 3600)
AMPLE_MEMORY_MIB = (256,)
# Full nodes differ in size, so that one owner often has an item that another has evicted.
FULL_MEMORY_MIB = (8, 10, 12)
MIB = 1 << 20
NAMESPACE_PREFIXES = (*(f"register-{client}-" for client in range(7)), "counter-", "swap-")
# A namespace that refuses writes can fill up, so some of them fail with "out of memory".
POLICIES = ("copies=1", "copies=hot", "max=256k", "min=5%", "max=7%,when-full=refuse", "max-ttl=2", "copies=1,min=5%", "copies=hot,max=256k")
IN_NAMESPACE = "SOAK_IN_NETWORK"


class Member:
    """One node, which keeps its addresses across restarts."""

    def __init__(self, soak, number):
        self.soak = soak
        self.number = number
        self.name = f"node-{number}"
        self.host = f"127.0.1.{number + 1}"
        self.client = (self.host, CLIENT_PORT)
        self.peer = f"{self.host}:{PEER_PORT}"
        self.admin = f"{self.host}:{ADMIN_PORT}"
        self.ready, self.log, self.clock = (soak.folder / f"{self.name}.{what}" for what in ("ready", "log", "clock"))
        self.warm_file = soak.folder / f"{self.name}.warm"
        self.clock.write_text("+0")
        self.process = None
        self.rss = []
        self.frozen_until = 0

    def start(self, joins):
        self.ready.unlink(missing_ok=True)
        join = [word for node in joins if node is not self for word in ("--join", node.peer)]
        sizes_mib = AMPLE_MEMORY_MIB if self.soak.options.ample_memory else FULL_MEMORY_MIB
        memory = ["-m", str(sizes_mib[self.number % len(sizes_mib)])]
        warm = ["--warm-file", str(self.warm_file)] if self.soak.options.warm_files else []
        command = [
            self.soak.options.ringcached, "-l", self.host, "-p", str(CLIENT_PORT), "-t", "2", *memory, *warm,
            "--peer-listen", self.peer, "--admin-listen", self.admin, "--node-id", self.name,
            "--copies", str(self.soak.options.copies), "--profile", self.soak.options.profile, "--grace", f"{GRACE_S}s",
            "--secret-file", str(self.soak.secret_file), "--ready-file", str(self.ready), *join, *self.soak.options.flags,
        ]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **self.soak.clock_env(self)})

    def is_serving(self):
        if self.process.poll() is not None:
            raise Failed(f"{self.name} exited unexpectedly with code {self.process.returncode}; see {self.log}")
        return self.ready.exists()

    def await_serving(self):
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self.is_serving():
            if time.monotonic() > deadline:
                raise Failed(f"{self.name} is not serving after {START_TIMEOUT_S} s; see {self.log}")
            time.sleep(POLL_INTERVAL_S / 10)

    def signal(self, number):
        self.process.send_signal(number)

    def was_frozen_since(self, since):
        """Whether the process was frozen at any time since then."""
        return self.frozen_until > since

    def kill(self):
        self.process.kill()
        self.process.wait()

    def cluster_stats(self):
        return self.stats(b"stats cluster")

    def stats(self, command=b"stats"):
        """The reply to a `stats` command, as a dictionary."""
        connection = Connection(self.client)
        try:
            connection.socket.sendall(command + b"\r\n")
            lines = (line.decode().removeprefix("STAT ") for line in iter(connection.line, b"END"))
            return {name: value for name, _, value in (line.partition(" ") for line in lines)}
        finally:
            connection.close()

    def sample_rss(self):
        with contextlib.suppress(OSError):
            lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
            self.rss += [int(line.split()[1]) / 1024 for line in lines if line.startswith("VmRSS")]


class LockHolder(threading.Thread):
    """Repeatedly runs a program under a lock. The program appends its fencing token to a file."""

    JOB = 'echo "$RINGCACHED_LOCK_TOKEN" >> "$0"; sleep 0.0$(($$ % 10))'

    def __init__(self, soak, number):
        super().__init__(daemon=True)
        self.soak = soak
        self.random = random.Random(f"{soak.options.seed} {number}")
        self.tokens = soak.folder / "tokens"
        self.stopping = threading.Event()
        self.failed = Counter()
        self.start()

    def run(self):
        while not self.stopping.is_set():
            host, port = self.random.choice(self.soak.members).client
            lock = [self.soak.options.ringcached, "lock", "soak", "--ttl", "3s", "--server", f"{host}:{port}"]
            result = subprocess.run([*lock, "--", "sh", "-c", self.JOB, self.tokens], capture_output=True, text=True, check=False)
            if result.returncode:
                self.failed[result.stderr.strip().splitlines()[-1][:90] if result.stderr else result.returncode] += 1
                self.stopping.wait(POLL_INTERVAL_S)

    @staticmethod
    def stop_all(holders):
        """Stops the holders. Returns how often the lock was held, how often the fencing token failed to
        increase, and the errors of failed attempts."""
        for holder in holders:
            holder.stopping.set()
        for holder in holders:
            holder.join()
        tokens = [int(line) for line in holders[0].tokens.read_text().split()]
        highest = [0, *itertools.accumulate(tokens, max)]
        regressions = sum(token <= before for before, token in zip(highest, tokens))
        return len(tokens), regressions, sum((holder.failed for holder in holders), Counter())


class Soak:
    """The cluster, its clients, and what happened to them."""

    def __init__(self, options, folder):
        self.options = options
        self.folder = folder
        self.random = random.Random(options.seed)
        self.faketime = next(iter(glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")), None)
        self.members = []
        self.isolated = set()
        self.injected = []
        # The highest figures that any node has reported.
        self.forgotten = dict.fromkeys(FORGETTING_STATS, 0)
        # The last counts of reads of each process.
        self.reads = {}
        self.next_number = 0
        self.secret_file = folder / "secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(f"seed = {options.seed}\nsecret = {os.urandom(16).hex()}\n")
        for _ in range(options.nodes):
            self.add()
        for member in self.members:
            member.await_serving()
        self.await_settled()

    def add(self):
        member = Member(self, self.next_number)
        self.next_number += 1
        self.members.append(member)
        member.start(self.members)
        return member

    def command(self, *words, at=None):
        """Runs a `ringcached` command, optionally against a member, and returns its output."""
        admin = ["--admin", at.admin, "--secret-file", self.secret_file] if at else []
        result = subprocess.run([self.options.ringcached, *words, *admin], capture_output=True, text=True, check=False, timeout=SETTLE_TIMEOUT_S)
        if result.returncode:
            raise Failed(f"`{' '.join(map(str, words))}` failed: {result.stderr}")
        return result.stdout

    def await_all(self, what, holds):
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while not all(map(holds, self.members)):
            if time.monotonic() > deadline:
                raise Failed(f"not all nodes say after {SETTLE_TIMEOUT_S} s that {what}")
            time.sleep(POLL_INTERVAL_S)

    def clock_env(self, member):
        """The environment in which a process reads its wall clock from a file."""
        if not self.faketime:
            return {}
        return {
            "LD_PRELOAD": self.faketime, "FAKETIME_TIMESTAMP_FILE": str(member.clock), "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_DISABLE_SHM": "1",
        }

    def available_nodes(self):
        """The nodes that clients may use."""
        return [member for member in self.members if member not in self.isolated]

    def unsettled_reason(self):
        """Why some keys may still lack copies, or None if the cluster has settled."""
        for member in self.members:
            if not member.is_serving():
                return f"{member.name} is not serving"
            try:
                stats = member.cluster_stats()
            except OSError as reason:
                return f"{member.name}: {reason}"
            # A node that left is listed for a while.
            down = {name.split(":")[0] for name, value in stats.items() if name.endswith(":health") and value == "down"}
            gone = {node for node in down if stats.get(f"{node}:slots", "0") == "0"}
            if int(stats["members"]) - len(gone) != len(self.members):
                return f"{member.name} sees {stats['members']} of {len(self.members)} nodes"
            for name, value in stats.items():
                node = name.rsplit(":", 1)[0]
                what = name.rsplit(":", 1)[-1]
                if node not in gone and value != SETTLED_STATS.get(what, value):
                    return f"{member.name}: {name} is {value}"
        return None

    def await_settled(self):
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while reason := self.unsettled_reason():
            if time.monotonic() > deadline:
                raise Failed(f"the cluster has not recovered {SETTLE_TIMEOUT_S} s after the last fault: {reason}")
            for member in self.members:
                member.sample_rss()
            time.sleep(POLL_INTERVAL_S)

    def run(self):
        options = self.options
        history = History(options.seed, options.clients, self.available_nodes, not options.ample_memory, options.hot_keys)
        self.history = history
        deadline = time.monotonic() + self.options.minutes * 60
        holders = [LockHolder(self, number) for number in range(self.options.locks)]
        faults = self.possible_faults()
        while time.monotonic() < deadline:
            time.sleep(self.random.uniform(0, QUIET_S))
            if options.namespaces:
                self.change_namespace()
            fault = self.random.choice(faults)
            name = fault.__name__
            started_at = time.monotonic()
            slowest = max((stall[0] for stall in history.stalls), default=0)
            what = fault()
            self.await_settled()
            self.injected.append(name)
            self.sample_stats()
            broken = ", ".join(f"{count} {fault}" for fault, count in history.faults.items())
            note(f"{name}: {what}; recovered after {time.monotonic() - started_at:.1f} s" + (f"; so far {broken}" if broken else ""))
            if history.stalls and history.stalls[0][0] > slowest:
                note(f"longest stall so far: {history.stalls[0][0]:.2f} s, {history.stalls[0][2]}")
        if holders:
            held, regressions, failed = LockHolder.stop_all(holders)
            note(f"locks: {held:,} holders, {regressions} with a token that did not increase; {failed.total()} attempts failed")
            for why, count in failed.most_common(5):
                note(f"{count} of {why}")
            history.faults.update({"token did not increase": regressions} if regressions else {})
        history.finish()
        if history.is_real:
            # Such a run would prove nothing.
            history.faults.update(f"no {name}" for name, count in {**self.forgotten, "hits": history.hits}.items() if not count)
        if options.hot_keys and self.read_share("reads_forwarded") > 0.5:
            history.faults.update(["most reads were forwarded"])
        return self.report(history)

    def change_namespace(self):
        name = self.random.choice((*NAMESPACE_PREFIXES, "default"))
        policy = self.random.choice(("copies=1", "copies=hot", "copies=all") if name == "default" else POLICIES)
        plain = "min=none,max=none,max-ttl=none,when-full=evict,copies=all"
        self.command("namespace", "set", name, plain, policy, at=self.random.choice(self.members))

    def sample_stats(self):
        for member in self.members:
            stats = member.stats()
            self.forgotten = {name: max(count, int(stats[name])) for name, count in self.forgotten.items()}
            stats = {**member.cluster_stats(), **stats}
            self.reads[member.process] = Counter({name: int(stats[name]) for name in READ_STATS})

    def read_share(self, name):
        reads = sum(self.reads.values(), Counter())
        return reads[name] / max(reads["cmd_get"], 1)

    def possible_faults(self):
        faults = [self.kill, self.freeze, self.stop, self.warm, self.replace, self.rotate, self.copies, self.interrupt]
        if IN_NAMESPACE in os.environ:
            faults.append(self.partition)
        else:
            note("skipping partitions: they need root, unshare and iptables")
        if self.faketime:
            faults.append(self.clock)
        else:
            note("skipping clock steps: libfaketime is not installed")
        return [fault for fault in faults if fault.__name__ in (self.options.only or fault.__name__)]

    def kill(self):
        member = self.random.choice(self.members)
        outage_s = self.random.choice(OUTAGES_S)
        member.kill()
        time.sleep(outage_s)
        member.start(self.members)
        member.await_serving()
        return f"{member.name} for {outage_s} s"

    def freeze(self):
        member = self.random.choice(self.members)
        outage_s = self.random.choice(OUTAGES_S)
        member.frozen_until = math.inf
        member.signal(signal.SIGSTOP)
        time.sleep(outage_s)
        member.signal(signal.SIGCONT)
        member.frozen_until = time.monotonic()
        return f"{member.name} for {outage_s} s"

    def stop(self):
        member = self.random.choice(self.members)
        member.signal(signal.SIGTERM)
        self.await_exit(member)
        member.warm_file.unlink(missing_ok=True)
        member.start(self.members)
        member.await_serving()
        return member.name

    def warm(self):
        member = self.random.choice(self.members)
        outage_s = self.random.choice(OUTAGES_S)
        member.signal(signal.SIGTERM)
        self.await_exit(member)
        time.sleep(outage_s)
        member.start(self.members)
        member.await_serving()
        return f"{member.name} for {outage_s} s"

    def replace(self, member=None):
        member = member or self.random.choice(self.members)
        self.command("drain", "--wait", "--timeout", f"{STOP_TIMEOUT_S}s", at=member)
        self.await_exit(member)
        self.members.remove(member)
        new = self.add()
        new.await_serving()
        return f"{member.name} by {new.name}"

    @contextlib.contextmanager
    def unnoticed(self, what):
        before = self.history.errors.copy()
        yield
        if errors := self.history.errors - before:
            self.history.fault("failed requests", f"during {what}: {dict(errors)}")

    def rotate(self):
        with self.unnoticed("a rotation"):
            for step in ("accepts_new", "accepts_old", None):
                self.command("secret", "rotate", self.secret_file)
                for member in self.random.sample(self.members, len(self.members)):
                    self.command("reload", at=member)
                    time.sleep(self.random.uniform(0, QUIET_S / len(self.members)))
                self.await_all("the step is done", lambda member, step=step: self.rotation_steps(member) == {step})
        return "three steps"

    def rotation_steps(self, member):
        """The steps at which this member sees the live nodes."""
        members = json.loads(self.command("members", "-o", "json", at=member))["members"]
        return {(other["rotation"] or {}).get("step") for other in members if other["health"] != "down"}

    def copies(self):
        counts = (min(self.options.copies + 1, COPIES_MAX), 1, self.options.copies)
        with self.unnoticed("a change of copies"):
            for count in counts:
                self.set_copies(count)
                time.sleep(self.random.uniform(0, QUIET_S))
        return " to ".join(map(str, (self.options.copies, *counts)))

    def set_copies(self, count):
        self.command("config", "set", "copies", str(count), at=self.random.choice(self.members))
        self.await_all(f"they have {count} copies", lambda member: member.cluster_stats()["copies"] == str(count))

    def interrupt(self):
        if self.options.copies == COPIES_MAX:
            return "there is no room for another copy"
        member = self.random.choice(self.members)
        outage_s = self.random.choice(OUTAGES_S)
        # The data is so small that the change would otherwise be over before the kill.
        self.command("rebalance", "pause", at=member)
        self.command("config", "set", "copies", str(self.options.copies + 1), "--no-wait", at=member)
        self.await_all("copies are due", lambda member: member.cluster_stats()["ring_phase"] == "fill")
        self.command("rebalance", "resume", at=member)
        member.kill()
        time.sleep(outage_s)
        member.start(self.members)
        member.await_serving()
        self.await_settled()
        self.set_copies(self.options.copies)
        return f"{member.name} for {outage_s} s"

    def await_exit(self, member):
        try:
            code = member.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise Failed(f"{member.name} did not exit within {STOP_TIMEOUT_S} s") from None
        if code:
            raise Failed(f"{member.name} exited with code {code}; see {member.log}")

    def partition(self):
        count = self.random.randint(1, max(1, min(self.options.copies - 1, (len(self.members) - 1) // 2)))
        minority = self.random.sample(self.members, count)
        outage_s = self.random.choice(OUTAGES_S)
        direction = self.random.choice(("both ways", "outbound only", "inbound only"))
        self.isolated = set(minority)
        self.history.await_idle(self.isolated)
        for one in minority:
            for other in set(self.members) - self.isolated:
                if direction != "inbound only":
                    self.drop(one, other)
                if direction != "outbound only":
                    self.drop(other, one)
        time.sleep(outage_s)
        iptables("-F", "INPUT")
        self.await_settled()
        self.isolated = set()
        return f"{', '.join(member.name for member in minority)} for {outage_s} s, {direction}"

    def drop(self, source, target):
        iptables("-A", "INPUT", "-s", source.host, "-d", target.host, "-j", "DROP")

    def clock(self):
        members = self.random.choice((self.members, [self.random.choice(self.members)]))
        step_s = self.random.choice(CLOCK_STEPS_S) * self.random.choice((-1, 1))
        self.set_clocks(members, step_s)
        time.sleep(self.random.choice(OUTAGES_S))
        return f"{', '.join(member.name for member in members)} by {step_s:+} s"

    @staticmethod
    def set_clocks(members, step_s):
        for member in members:
            new = member.clock.with_suffix(".new")
            new.write_text(f"{step_s:+}")
            new.rename(member.clock)

    def report(self, history):
        """Prints the results, and returns whether all guarantees held."""
        rows = [["requests", f"{history.counts.total():,}"], ["faults", ", ".join(
            f"{self.injected.count(name)} {name}" for name in sorted(set(self.injected)))]]
        rows += [[ALLOWED.get(what, f"BROKEN: {what}"), count] for what, count in sorted(history.faults.items())]
        rows += [[name.replace("_", " "), f"{self.read_share(name):.0%}"] for name in READ_STATS[1:]]
        rows += [["reads of registers that hit", f"{history.hits:,}"]]
        rows += [[f"most {name} of a node", f"{count:,}"] for name, count in self.forgotten.items()]
        rows += [["requests that failed", f"{history.errors.total():,}"]]
        rows += [[f"longest wait at {at:.0f} s: {what}", f"{seconds:.2f} s"] for seconds, at, what in history.stalls[:3]]
        grown = [(max(member.rss[-20:]), max(member.rss[:20])) for member in self.members if len(member.rss) >= 40]
        if grown:
            rows += [["peak RSS of a node, first and last samples", f"{max(first for _, first in grown):.0f} and {max(last for last, _ in grown):.0f} MiB"]]
        table(f"{self.options.nodes} nodes, {self.options.copies} copies, {self.options.minutes:g} minutes, seed {self.options.seed}", ["what", "figure"], rows)
        for what, count in history.errors.most_common(12):
            note(f"{count} of {what}")
        for at, what, example in history.examples:
            note(f"{what} at {at:.1f} s: {example}")
        return not set(history.faults) - set(ALLOWED)

    def shut_down(self):
        for member in self.members:
            if member.process and member.process.poll() is None:
                member.kill()


# The figures of `stats` which show that items were evicted, and that others expired.
FORGETTING_STATS = ("evictions", "expired_unfetched")

# All reads, and those that the primary did not answer for a client of its own.
READ_STATS = ("cmd_get", "reads_from_replica", "reads_from_mirror", "reads_forwarded")

# What clients may see although no guarantee is broken.
ALLOWED = {
    "late": "stale reads after an unanswered write was applied late",
    "overtaken": "reads without an unacknowledged write that an earlier read saw",
}

# The values of `stats cluster` on a settled node.
SETTLED_STATS = {
    "phase": "serving", "ring_phase": "settled", "health": "alive", "linked": "yes", "stale_slots": "0",
    "slots_with_too_few_copies": "0", "waits_for": "",
}


def iptables(*words):
    subprocess.run(["iptables", "-w", *words], check=True, stdin=subprocess.DEVNULL)


def enter_network_namespace():
    """Re-executes this script in its own network namespace, so that partitions affect nothing else."""
    if IN_NAMESPACE in os.environ:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        return
    if os.geteuid() or not all(map(shutil.which, ("unshare", "ip", "iptables"))):
        return
    probe = subprocess.run(["unshare", "--net", "iptables", "-w", "-L", "INPUT", "-n"], capture_output=True, check=False)
    if probe.returncode == 0:
        os.environ[IN_NAMESPACE] = "1"
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv])


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", default=measure.release_binary(), help="server binary (default: the release build)")
    parser.add_argument("--minutes", type=float, default=2)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="repeats the faults of another run")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--copies", type=int, default=2)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--profile", default="local")
    parser.add_argument("--only", type=lambda names: names.split(","), help="comma-separated faults to inject")
    parser.add_argument("--locks", type=int, default=0, help="programs that compete for a lock")
    parser.add_argument("--ample-memory", action="store_true", help="nothing expires or is evicted, and nothing may be lost")
    parser.add_argument("--hot-keys", action="store_true", help="few keys, which are mostly read")
    parser.add_argument("--namespaces", action="store_true", help="spread the keys over namespaces whose policies keep changing")
    options = parser.parse_args()
    if options.namespaces and options.ample_memory:
        parser.error("namespaces evict and do without copies, so --ample-memory would find lost writes")
    options.warm_files = True
    options.flags = ["--min-nodes-for-writes", str(options.nodes // 2 + 1)] if options.locks else []
    if options.namespaces:
        policies = zip(NAMESPACE_PREFIXES, itertools.cycle(POLICIES))
        options.flags += ["--replicate=hot", *(f"--namespace={prefix},prefix={prefix},{policy}" for prefix, policy in policies)]
    return options


def main():
    enter_network_namespace()
    options = arguments()
    try:
        measure.require_built(options.ringcached)
    except Failed as error:
        sys.exit(f"error: {error}")
    note(f"seed {options.seed}")
    # Exit through SystemExit, so that the nodes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    folder = Path(tempfile.mkdtemp(prefix="soak-"))
    soak = None
    passed = False
    try:
        soak = Soak(options, folder)
        passed = soak.run()
    except Failed as error:
        note(f"FAILED: {error}")
    finally:
        if soak:
            soak.shut_down()
    if passed:
        shutil.rmtree(folder)
    else:
        note(f"the logs of the nodes are in {folder}")
    return not passed


if __name__ == "__main__":
    sys.exit(main())
