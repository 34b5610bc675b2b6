#!/usr/bin/env python3
"""Counts the datagrams, system calls and CPU time of each kind of request, and of an idle second.

forwarded get  Asks a node other than the primary, in a cluster with `--read-from primary`.
mirrored get   Asks such a node for a few hot keys. It has a mirror of each, unless it is the replica.
set            Goes to any node, and writes keys that nobody reads.
mix            The load of scale_out.py, and the only one that fills the memory.

Each runs once with a lone connection to the cluster, and once with 32 for each node. A request's
figures are sums over all nodes, and include the background work during the run. Datagrams that are
sent together with segmentation offload count as one. Counting system calls takes CPU time itself, so
compare speeds with scale_out.py. Needs root and perf.
"""

import re
import subprocess
import time
from collections import Counter
from contextlib import contextmanager
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

import measure
from harness import Failed, network, note, script, table
from measure import IDLE_AFTER_S, packets_sent
from scale_out import CONNECTIONS, DATA, LOAD, argument_parser
from sides import Testbed, ringcached_for_any_client, start_cluster

IDLE_S = 5
TRACEPOINTS = {
    "System calls": "raw_syscalls:sys_enter",
    "send(m)msg": "syscalls:sys_enter_send*msg",
    "recv(m)msg": "syscalls:sys_enter_recv*msg",
    "epoll_wait": "syscalls:sys_enter_epoll_*wait",
    "futex": "syscalls:sys_enter_futex",
}
COSTS = ["Datagrams", *TRACEPOINTS, "CPU µs", "CPU by thread"]
ROUTES = {"Forwarded": "requests_forwarded", "From a mirror": "reads_from_mirror"}
THREAD_SHARE_MIN = 0.005
FORWARDED_GET = "--key-prefix cold: --keys 50k --reads 100% --ring=other"
MIRRORED_GET = "--key-prefix hot: --keys 100 --reads 100% --ring=other"
SET = "--key-prefix written: --keys 10k --reads 0% --ring=any"


@contextmanager
def system_calls(nodes):
    """Yields counts by the names in `TRACEPOINTS`, which are filled in when the block ends."""
    counts = dict.fromkeys(TRACEPOINTS, 0)
    pids = ",".join(str(node.pid) for node in nodes)
    command = ["perf", "stat", "-x,", "-e", ",".join(TRACEPOINTS.values()), "-p", pids]
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    # perf counts while the shell runs, which is from its first line until its input ends.
    with subprocess.Popen([*command, "--", "sh", "-c", "echo; cat"], text=True, **pipes) as perf:
        if not perf.stdout.readline():
            raise Failed(f"perf cannot count system calls: {perf.stderr.read()}")
        yield counts
        _, report = perf.communicate()
    for count, event in re.findall(r"^(\d+),,([^,]+)", report, re.MULTILINE):
        name = next(name for name, pattern in TRACEPOINTS.items() if fnmatch(event, pattern))
        counts[name] += int(count)


@contextmanager
def growth(read, nodes):
    """Yields by how much the counters that `read` returns grow during the block, on all nodes."""
    grown = Counter()
    before = sum(map(read, nodes), Counter())
    yield grown
    grown.update(sum(map(read, nodes), Counter()) - before)


def thread_cpu_us(node):
    used = Counter()
    for thread in Path(f"/proc/{node.pid}/task").iterdir():
        name = re.sub(r"-\d+$", "s", (thread / "comm").read_text().strip())
        used[name] += int((thread / "schedstat").read_text().split()[0]) / 1000
    return used


def datagrams(node):
    return Counter(sent=packets_sent(node.pid))


def routes(node):
    stats = node.stats("cluster")
    return Counter({route: int(stats[name]) for route, name in ROUTES.items()})


def costs(nodes, work):
    """`work` returns how many units it did. Returns that number, and the `COSTS` of one unit."""
    with (
        system_calls(nodes) as calls,
        growth(datagrams, nodes) as sent,
        growth(thread_cpu_us, nodes) as cpu_us,
    ):
        units = work()
    shares = [
        f"{name} {us / cpu_us.total():.0%}"
        for name, us in cpu_us.most_common()
        if us > THREAD_SHARE_MIN * cpu_us.total()
    ]
    counts = [f"{count / units:.2f}" for count in (sent.total(), *calls.values())]
    return units, [*counts, f"{cpu_us.total() / units:.0f}", ", ".join(shares)]


def idle_row(nodes):
    def rest():
        time.sleep(IDLE_S)
        return IDLE_S * len(nodes)

    time.sleep(IDLE_AFTER_S)
    _, cells = costs(nodes, rest)
    return [len(nodes), *cells]


def request_rows(options, nodes, name, send_alone, send_to_all):
    note(f"{len(nodes)} nodes: {name}")
    for connections, send in (CONNECTIONS * len(nodes), send_to_all), (1, send_alone):
        # A run that repeated the keys of another would find them mirrored.
        timing = f"--duration {options.seconds}s --warm-up 0s --seed {connections}"
        with growth(routes, nodes) as routed:
            requests, cells = costs(nodes, lambda: send(timing)["operations"])
        shares = [f"{routed[route] / requests:.0%}" for route in ROUTES]
        yield [name, connections, f"{requests / options.seconds:,.0f}", *shares, *cells]


def sender(options, nodes, *load):
    return partial(measure.run_load, options.load, f"--server {nodes[0].address}", LOAD, *load)


def one_kind(options, nodes, name, load):
    size = len(nodes)
    send = sender(options, nodes, load, f"--threads {size} --connections {CONNECTIONS * size}")
    pipelined = f"--connections {size} --pipeline 32"
    send(pipelined, f"--ring=primary --preload --requests {size}")
    send(pipelined, f"--requests {2000 * size}")
    return request_rows(options, nodes, name, partial(send, "--connections 1"), send)


def count(options, hosts):
    """Prints the costs of requests, and returns the row for an idle second."""
    new_testbed = partial(Testbed, options, DATA.memory_mb, threads=options.threads, hosts=hosts)
    rows = []
    with new_testbed() as testbed:
        nodes = start_cluster(testbed, "--read-from=primary", shards=len(hosts)).nodes
        rows += one_kind(options, nodes, "forwarded get", FORWARDED_GET)
    with new_testbed() as testbed:
        side = ringcached_for_any_client(testbed, len(hosts))
        nodes = [server.process for server in side.servers]
        idle = idle_row(nodes)
        rows += one_kind(options, nodes, "mirrored get", MIRRORED_GET)
        rows += one_kind(options, nodes, "set", SET)
        side.fill(LOAD, DATA.load, DATA.fill_load)
        alone = sender(options, nodes, DATA.load, "--key-prefix 0: --connections 1")
        rows += request_rows(options, nodes, "mix", alone, partial(side.run, LOAD, DATA.load))
    columns = ["Request", "Connections", "Requests/s", *ROUTES, *COSTS]
    table(f"A request to {len(hosts)} nodes", columns, rows)
    return idle


def main():
    options = argument_parser(__doc__, sizes="3,10").parse_args()
    options.load = measure.load_generator(options.ringcached)
    script.require_installed("perf")
    network.isolate()
    measure.print_conditions(options.ringcached)
    hosts = network.create_hosts(max(options.sizes))
    idle = [count(options, hosts[:size]) for size in options.sizes]
    table("An idle second of one node", ["Nodes", *COSTS], idle)


if __name__ == "__main__":
    script.run(main)
