#!/usr/bin/env python3
"""Keeps ten nodes under load in conditions that cause false alarms, for one or more builds in turn.

    cargo build --release --workspace
    tests/soak/overload.py
    tests/soak/overload.py OLD/ringcached NEW/ringcached --only throttled

spinning    Eight other processes compete for the CPU.
throttled   Each node stands still for 50 ms of every 100, out of step with the others.
lossy       Each node loses 5% of the packets that it receives.

`ringcached-bench` sends skewed requests through a proxy, and other clients check every reply of the nodes. A stale
read or a lost item fails the run, and so does a share of failed requests that exceeds the first build's by 0.05%.

Needs root, `unshare` and `iptables`. Linux only.
"""

import json
import signal
import threading
import time
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import checked_load
from harness import Cluster, Failed, Process, network, note, script
from harness.process import output

NODES = 10
SPINNERS = 8
PERIOD_S = 0.1
LOSS = 0.05
CHECKED_ITEMS = 20_000
PROXIED_LOAD = """--keys 50k --value-bytes 100-4000 --dist zipf:0.99 --reads 80% --cache-aside --ttl 1h --verify
    --rate 2000/s --connections 200 --threads 1 --warm-up 0s --timeout 30s -o json"""
EXTRA_FAILURES_MAX = 0.0005


class Outcome(NamedTuple):
    requests: int
    failed: int
    rejoins: int
    misses: int
    stale: int
    lost: int

    def failure_rate(self):
        return self.failed / self.requests


@contextmanager
def spinning(_nodes):
    with ExitStack() as stack:
        for _ in range(SPINNERS):
            stack.enter_context(Process(["sh", "-c", "while :; do :; done"]))
        yield


@contextmanager
def throttled(nodes):
    is_over = threading.Event()

    def throttle():
        step = 0
        started_at = time.monotonic()
        while not is_over.wait(started_at + step * PERIOD_S / NODES - time.monotonic()):
            nodes[step % NODES].signal(signal.SIGSTOP)
            nodes[(step + NODES // 2) % NODES].resume()
            step += 1

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        for node in nodes:
            node.resume()


@contextmanager
def lossy(nodes):
    def iptables(rule):
        for node in nodes:
            output(node.host.command("iptables", "-w", *rule.split()))

    iptables(f"-A INPUT -m statistic --mode random --probability {LOSS} -j DROP")
    try:
        yield
    finally:
        iptables("-F INPUT")


CONDITIONS = {condition.__name__: condition for condition in (spinning, throttled, lossy)}


def run(program, condition, hosts, seconds):
    with Cluster(program) as cluster:
        nodes = [cluster.add(host=host) for host in hosts]
        cluster.wait_until_settled()
        bench = [f"{program}-bench", "load", f"--server={cluster.add_proxy().address}"]
        bench += [f"--duration={seconds}s", *PROXIED_LOAD.split()]
        with checked_load.in_own_process(cluster.addresses(), CHECKED_ITEMS) as load:
            with condition(nodes):
                report = output(bench, seconds + script.TIMEOUT_S, exit_codes=(0, 1))
            cluster.wait_until_settled()
            checked = load.collect()
            left = load.verify()
        rejoins = sum(node.rejoins() for node in nodes)
    proxied = json.loads(report)["runs"][0]
    note(f"    errors at the proxy: {proxied['errors']}; at the nodes: {dict(checked.errors)}")
    return Outcome(
        requests=proxied["operations"] + checked.requests,
        failed=proxied["errors"] + checked.errors.total(),
        rejoins=rejoins,
        misses=checked.counts["misses"],
        stale=checked.counts["stale"] + left["stale"],
        lost=left["misses"] + left["unanswered"],
    )


def main():
    parser = script.argument_parser(__doc__)
    parser.add_argument("programs", nargs="*", default=[script.release_binary()])
    parser.add_argument(
        "--only", metavar="NAME,...", type=script.some_of(CONDITIONS), default=list(CONDITIONS)
    )
    parser.add_argument("--minutes", type=float, default=10, help="default: %(default)s")
    options = parser.parse_args()
    programs = [script.built_program(program) for program in options.programs]
    network.isolate()
    hosts = network.create_hosts(NODES)
    rows = []
    failures = []
    for name in options.only:
        outcomes = []
        for program in programs:
            note(f"{name}: {program}")
            outcome = run(program, CONDITIONS[name], hosts, round(60 * options.minutes))
            outcomes.append(outcome)
            rows.append([name, program, *outcome])
            if outcome.stale or outcome.lost:
                failures.append(f"`{name}`: {program} has returned old values or lost items")
            if outcome.failure_rate() > outcomes[0].failure_rate() + EXTRA_FAILURES_MAX:
                failures.append(f"`{name}`: {program} has failed more requests than {programs[0]}")
    print(script.markdown_table(["condition", "build", *Outcome._fields], rows, text_columns=2))
    if failures:
        raise Failed("\n".join(failures))


if __name__ == "__main__":
    script.run(main)
