#!/usr/bin/env python3
"""Injects random faults into a cluster of real ringcached processes, and checks what its clients see.

    cargo build --release --workspace
    tests/soak/soak.py                       # two minutes
    tests/soak/soak.py --minutes 60 --seed 7
    tests/soak/soak.py --minutes 60 --ample-memory
    tests/soak/soak.py --minutes 60 --hot-keys  # replicas and mirrors answer most reads
    tests/soak/soak.py --minutes 60 --namespaces  # namespaces of every kind, and one changes before each fault
    tests/soak/soak.py --minutes 60 --locks 4   # programs also compete for a lock
    tests/soak/soak.py --minutes 60 --proxies 2  # the clients are behind `ringcached proxy`
    tests/soak/soak.py --minutes 60 --flash     # most values are on disks that crawl, hang, fail and flip bits

The nodes run as a real cache does: their memory is full, and many items have short TTLs. A read may miss, but it must
never return an old value or a wrong count. Items that nobody changes, in a namespace with reserved memory, have to
survive every fault. With --ample-memory nothing expires or is evicted, and no acknowledged write may be lost either,
so `overlap` and `blackout` are left out. If --flash comes with it, only one disk is faulty at a time, and no fault
takes another node out of service.

The seed determines each fault, its node and its duration. The script prints the seed and a line for each fault.
Clients send requests to all nodes throughout and log them, and at the end `check-history` judges that log by the rules
in tests/history. If a guarantee was broken, the script fails and keeps the history and the nodes' logs.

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
overlap     Two or three nodes are frozen, stopped or killed within two seconds.
blackout    The network splits into any number of sides, down to single nodes. Clients stay on one of them.
upgrade     A proxy hands its connections to a new process. No request may fail.

With --proxies, the clients never move. Instead, the proxies lose contact with the nodes that the clients would have
left; tests/clients has a partition in which they reach both sides. The same rules apply, and three more: a proxy
answers every request, it fails a `get`, `set` or `delete` only while a node is silent, and no write that has failed
is applied on top of a later one.

With --locks, writes need a majority of the nodes, and the programs use any node, even one that is cut off. Each
holder of the lock must get a higher fencing token than all earlier holders.

Needs root, `unshare`, `iptables` and libfaketime. Linux only. Leave it two cores: a node that is starved of CPU
withdraws and answers reads with misses, which --ample-memory reports as lost writes.
"""

import contextlib
import random
import re
import shutil
import subprocess
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clients import Clients, first_word
from config import Config
from disks import FaultyDisks
from harness import Failed, network, note, script, table, wait_until
from history import History
from nemesis import FAULTS, LOSSY, SILENT, Nemesis
from testbed import AMPLE_MEMORY_MIB, Testbed

# Full nodes differ in size, so that one owner often has an item that another has evicted.
FULL_MEMORY_MIB = (8, 10, 12)
# Faults start after this many requests, so that there are items to lose however slow the machine is.
WARM_UP_REQUESTS = 1000
LOCK_RETRY_S = 0.2
# The figures of `stats` which show that items were evicted, and that others expired.
FORGETTING_STATS = ("evictions", "expired_unfetched")
# Those which show that values were read from flash, that the files were full, and that disks have failed.
FLASH_STATS = (
    "get_extstore",
    "extstore_objects_evicted",
    "miss_from_extstore",
    "badcrc_from_extstore",
)
# The reads that a primary did not answer for a client of its own.
READ_STATS = ("reads_from_replica", "reads_from_mirror", "reads_forwarded")
HOT_READS_FORWARDED_MAX = 0.5
UNTOUCHED_KEYS = [f"untouched-{number}" for number in range(6000)]
# In these faults, every node serves until it has handed over its items.
BESIDE_A_BAD_DISK = ("replace", "rotate", "upgrade")
ALWAYS_ANSWERED = ("gets", "set", "delete")
# The checker allows these, because a node may still execute a write after its client has given up.
LATE_READS = re.compile(r"allowed: (\d+) reads of an unanswered write")


class NodeStats:
    """What the nodes say about a run, including those that have exited since."""

    def __init__(self):
        self._by_process = {}
        self._rss_mib = []

    def sample(self, nodes):
        for node in nodes:
            self._by_process[node.name, node.pid] = node.stats("cluster") | node.stats()
        self._rss_mib.append(max(node.rss_bytes() for node in nodes) >> 20)

    def rows(self):
        yield from (
            [name.replace("_", " "), f"{self._read_share(name):.0%}"] for name in READ_STATS
        )
        for name in (*FORGETTING_STATS, *filter(self._total, FLASH_STATS)):
            yield [name.replace("_", " "), f"{self._total(name):,}"]
        yield [
            "peak RSS of a node, in the first and last ten faults",
            f"{max(self._rss_mib[:10])} and {max(self._rss_mib[-10:])} MiB",
        ]

    def require_conditions(self, options):
        """Fails if the run did not bring about the conditions that it was meant to test."""
        for name in (*FORGETTING_STATS, *(FLASH_STATS if options.flash else ())):
            if not options.ample_memory and not self._total(name):
                raise Failed(f"the run proves nothing, because `{name}` is 0")
        if options.flash and not self._total("miss_from_extstore"):
            raise Failed("the run proves nothing, because no read from a disk has failed")
        if options.hot_keys and self._read_share("reads_forwarded") > HOT_READS_FORWARDED_MAX:
            raise Failed("the run proves nothing, because most reads were forwarded")

    def _total(self, name):
        return sum(int(stats.get(name, 0)) for stats in self._by_process.values())

    def _read_share(self, name):
        return self._total(name) / max(self._total("cmd_get"), 1)


@contextlib.contextmanager
def lock_holders(options, cluster, history):
    """Keeps running programs under one lock, and records their fencing tokens in the order in which they ran."""
    program = script.built_program(options.ringcached.with_name("hold-lock"))
    token_file = cluster.folder / "tokens"
    stopping = threading.Event()

    def compete(number):
        choices = random.Random(f"{options.seed} {number}")
        failures = Counter()
        while not stopping.is_set():
            result = subprocess.run(
                [program, choices.choice(cluster.addresses()), token_file],
                capture_output=True,
                text=True,
                check=False,
            )
            if result.returncode:
                failures[result.stderr.strip().rpartition("\n")[2] or result.returncode] += 1
                stopping.wait(LOCK_RETRY_S)
        return failures

    with ThreadPoolExecutor(options.locks) as pool:
        results = pool.map(compete, range(options.locks))
        try:
            yield
        finally:
            stopping.set()
    failures = sum(results, Counter())
    tokens = token_file.read_text().split()
    for token in tokens:
        history.record(f"token {token}")
    note(f"locks: {len(tokens):,} holders; {failures.total()} attempts failed")
    print_most_common(failures)


def write_untouched_items(node):
    with node.connect() as client:
        for key in UNTOUCHED_KEYS:
            client.store("set", key, "x")


def require_untouched_items(cluster):
    for server in cluster.nodes[0], *cluster.proxies:
        with server.connect() as client:
            lost = set(UNTOUCHED_KEYS) - set(client.retrieve("get", UNTOUCHED_KEYS))
        if lost:
            note(cluster.command("ring", "owner", min(lost)))
            raise Failed(
                f"{len(lost)} untouched items miss through {server.name}, such as {min(lost)}"
            )


def forbidden_through_proxies(failures, fault):
    """Reports and counts the failed requests that a proxy should have spared its clients."""

    def is_forbidden(failure):
        if not failure.reply.startswith("SERVER_ERROR"):
            return True
        is_refusal = "out of memory" in failure.reply
        return first_word(failure.request) in ALWAYS_ANSWERED and not (
            fault in SILENT or is_refusal
        )

    forbidden = list(filter(is_forbidden, failures))
    if forbidden:
        note(f"BROKEN: {len(forbidden)} requests must not have failed, the first: {forbidden[0]}")
    return len(forbidden)


def soak(options, config, cluster, history):
    stats = NodeStats()
    injected = Counter()
    forbidden = 0
    write_untouched_items(cluster.nodes[0])
    with Clients(options, history) as clients:
        clients.use(cluster.proxies or cluster.nodes)
        wait_until("the clients have warmed up", lambda: clients.requests() >= WARM_UP_REQUESTS)
        nemesis = Nemesis(options, config, cluster, clients, history)
        deadline = time.monotonic() + options.minutes * 60
        with lock_holders(options, cluster, history) if options.locks else contextlib.nullcontext():
            while not injected or time.monotonic() < deadline:
                fault = nemesis.inject()
                injected[fault] += 1
                failures = clients.take_failures()
                if options.proxies:
                    forbidden += forbidden_through_proxies(failures, fault)
                if options.copies > 1:
                    require_untouched_items(cluster)
                stats.sample(cluster.nodes)
                clients.collect_errors()
        clients.finish(cluster.nodes + cluster.proxies)
    print_most_common(clients.errors)
    wait = clients.longest_wait()
    rows = [
        ["faults", ", ".join(f"{count} {name}" for name, count in sorted(injected.items()))],
        ["requests", f"{clients.requests():,}"],
        ["requests that failed", f"{clients.errors.total():,}"],
        [f"longest wait: {wait.what}", f"{wait.seconds:.2f} s"],
        *stats.rows(),
    ]
    title = f"{options.nodes} nodes, {options.copies} copies, {options.minutes:g} minutes, seed {options.seed}"
    table(title, ["what", "figure"], rows)
    if forbidden:
        raise Failed(f"the proxies failed {forbidden} requests that they must not fail")
    stats.require_conditions(options)


def print_most_common(errors):
    for error, count in errors.most_common(12):
        note(f"{count} of {error}")


def create_cluster(options, config, disks, folder):
    flags = [f"--config={config.path}", f"--profile={options.profile}"]
    if options.locks:
        flags.append(f"--min-nodes-for-writes={options.nodes // 2 + 1}")
    memory_mib = AMPLE_MEMORY_MIB if options.ample_memory else FULL_MEMORY_MIB
    return Testbed(
        options.ringcached,
        *flags,
        seed=options.seed,
        memory_mib=memory_mib,
        has_warm_files=True,
        disks=disks,
        folder=folder,
    )


def arguments():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--checker", metavar="PATH", help="`check-history` (default: the one beside the server)"
    )
    parser.add_argument("--minutes", type=float, default=2)
    parser.add_argument(
        "--seed",
        type=int,
        default=random.randrange(1 << 32),
        help="repeats the faults of another run",
    )
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--copies", type=int, default=2)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--proxies", type=int, default=0, help="proxies that the clients share")
    parser.add_argument("--profile", default="local")
    parser.add_argument(
        "--only",
        type=script.some_of(FAULTS),
        default=FAULTS,
        help="comma-separated faults to inject",
    )
    parser.add_argument("--locks", type=int, default=0, help="programs that compete for a lock")
    parser.add_argument(
        "--ample-memory",
        action="store_true",
        help="nothing expires or is evicted, and nothing may be lost",
    )
    parser.add_argument("--hot-keys", action="store_true", help="few keys, which are mostly read")
    parser.add_argument(
        "--namespaces",
        action="store_true",
        help="spread the keys over namespaces whose policies keep changing",
    )
    parser.add_argument("--flash", action="store_true", help="flash files on faulty disks")
    parser.add_argument(
        "--keep", action="store_true", help="keep the history and the logs even if the run passes"
    )
    options = parser.parse_args()
    if options.namespaces and options.ample_memory:
        parser.error(
            "namespaces evict and do without copies, so --ample-memory would find lost writes"
        )
    if options.flash and options.ample_memory:
        options.only = [name for name in options.only if name in BESIDE_A_BAD_DISK]
        if not options.only:
            parser.error("beside a bad disk, these faults may take away the last sound copy")
    if not options.proxies:
        options.only = [name for name in options.only if name != "upgrade"]
        if not options.only:
            parser.error("an upgrade needs --proxies")
    if options.ample_memory:
        options.only = [name for name in options.only if name not in LOSSY]
        if not options.only:
            parser.error("these faults may lose writes, which --ample-memory forbids")
    return options


def main():
    options = arguments()
    checker = script.built_program(options.checker or options.ringcached.with_name("check-history"))
    network.isolate()
    folder = Path(tempfile.mkdtemp(prefix="soak-"))
    log = folder / "history"
    note(f"seed {options.seed}; the history and the logs are in {folder}")
    config = Config(folder / "nodes.toml", options.copies, options.namespaces)
    faulty = options.flash and FaultyDisks(folder, options.seed, only_one=options.ample_memory)
    with (
        faulty or contextlib.nullcontext() as disks,
        create_cluster(options, config, disks, folder) as cluster,
    ):
        cluster.start(options.nodes)
        for _ in range(options.proxies):
            cluster.add_proxy()
        try:
            with log.open("w") as file:
                soak(options, config, cluster, History(file))
        finally:
            # A run that broke off may have broken a guarantee first.
            verdict = subprocess.run([checker, log], stdout=subprocess.PIPE, text=True, check=False)
            print(verdict.stdout, end="")
    if verdict.returncode:
        raise Failed(f"the history in {log} did not pass")
    if options.proxies and int(LATE_READS.search(verdict.stdout)[1]):
        raise Failed(f"in {log}, a write that a proxy had failed was applied on top of a later one")
    if not options.keep:
        shutil.rmtree(folder)


if __name__ == "__main__":
    script.run(main)
