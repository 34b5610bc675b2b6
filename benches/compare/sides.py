"""The servers that are compared, and the ways in which they form one side of a comparison."""

import re
import statistics
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path

from harness import Client, Cluster, Failed, Node, Process, Proxy, note
from harness.network import reserve_host
from harness.process import output
from measure import MIB, append_json, run_load

SHARDS = 3
ATTEMPTS_MAX = 3
REDIS_SLOTS = 16_384
VALKEY_OVERHEAD_MB = 4


class Testbed(ExitStack):
    """Gives servers the same limits and a place each. The end of a `with` block kills them."""

    def __init__(self, options, memory_mb, *, threads=1, connections=1024, hosts=None):
        super().__init__()
        self.options = options
        self.memory_mb = memory_mb
        self.threads = threads
        self.connections = connections
        self._hosts = hosts and iter(hosts)

    def new_host(self):
        return next(self._hosts) if self._hosts else reserve_host()

    def new_folder(self):
        return Path(self.enter_context(tempfile.TemporaryDirectory()))

    def limit_flags(self):
        return ["-t", self.threads, "-m", round(self.memory_mb), "-c", self.connections]

    def start(self, host, *command):
        process = self.enter_context(
            Process(host.command(*command), name=command[0], cwd=self.new_folder())
        )
        process.wait_until_listening(host.address)
        return process


class Server:
    """A running server. Subclasses say how it starts, and what it speaks if not memcached's protocol."""

    load_options = ""

    def __init__(self, process, address):
        self.process = process
        self.address = address

    @classmethod
    def alone(cls, testbed):
        return Side(testbed, cls.name, [cls.start(testbed)])

    def items(self):
        return self._statistic("curr_items")

    def evictions(self):
        return self._statistic("evictions")

    def _statistic(self, name):
        with Client(self.address) as client:
            return int(client.stats()[name])


class Ringcached(Server):
    name = "ringcached"

    @classmethod
    def start(cls, testbed):
        program = testbed.options.ringcached
        host = testbed.new_host().standalone()
        node = testbed.enter_context(
            Node(
                program,
                *testbed.limit_flags(),
                name=cls.name,
                folder=testbed.new_folder(),
                host=host,
            )
        )
        node.wait_until_serving()
        return cls(node, node.address)


class RingcachedProxy(Server):
    name = "ringcached proxy"

    @classmethod
    def start(cls, testbed, cluster):
        host = testbed.new_host()
        # It waits as long as twemproxy does, because all hosts share one machine.
        flags = [f"--server={cluster.nodes[0].address}", "--deadline=5s"]
        proxy = testbed.enter_context(
            Proxy(
                testbed.options.ringcached,
                *flags,
                f"--listen={host.ip}",
                "--allow-anyone",
                name="proxy",
                folder=testbed.new_folder(),
                port=host.client_port,
                host=host,
            )
        )
        proxy.wait_until_current(len(cluster.nodes))
        return cls(proxy, proxy.address)


class Memcached(Server):
    name = "memcached"
    program = "memcached"
    version_min = (1, 6, 45)

    @classmethod
    def start(cls, testbed, *extra):
        host = testbed.new_host()
        # It insists on `-u` from root, and ignores it from anybody else.
        flags = ["-u", "root", "-l", host.ip, "-p", host.client_port, *testbed.limit_flags()]
        return cls(testbed.start(host, cls.program, *flags, *extra), host.address)


class Redis(Server):
    name = "Redis"
    program = "redis-server"
    version_min = (8, 8)
    cli = "redis-cli"
    load_options = "--protocol redis"

    @classmethod
    def start(cls, testbed, flags=""):
        host = testbed.new_host()
        line = (
            f"--bind {host.ip} --port {host.client_port} --cluster-port {host.peer_port} "
            f"--cluster-announce-ip {host.ip} "
            f"--protected-mode no --maxclients {testbed.connections} "
            f"--maxmemory {int(testbed.memory_mb * MIB)} --maxmemory-policy allkeys-lfu {flags}"
        )
        return cls(testbed.start(host, cls.program, *line.split(), "--save", ""), host.address)

    def items(self):
        return int(self._ask("dbsize"))

    def evictions(self):
        return int(re.search(r"evicted_keys:(\d+)", self._ask("info stats"))[1])

    def take_slots(self, shard, shards):
        first, end = (REDIS_SLOTS * number // shards for number in (shard, shard + 1))
        self._ask(f"cluster set-config-epoch {shard + 1}")
        self._ask(f"cluster addslotsrange {first} {end - 1}")

    def meet(self, others):
        for other in others:
            self._ask(f"cluster meet {other.address.replace(':', ' ')} {other.bus_port}")

    @cached_property
    def bus_port(self):
        return self._ask("config get cluster-port").split()[1]

    def node_id(self):
        return self._ask("cluster myid").strip()

    def replicate(self, primary):
        node_id = primary.node_id()
        self.wait_until_reports("cluster nodes", node_id)
        self._ask(f"cluster replicate {node_id}")

    def wait_until_reports(self, command, text):
        self.process.wait_until(f"reports {text}", lambda: text in self._ask(command))

    def _ask(self, command):
        return output([self.cli, "-e", "-u", f"redis://{self.address}", *command.split()])


class Valkey(Redis):
    name = "Valkey"
    program = "valkey-server"
    version_min = (9, 1)
    cli = "valkey-cli"


class Twemproxy(Server):
    name = "twemproxy"
    program = "nutcracker"
    version_min = (0, 5)

    @classmethod
    def start(cls, testbed, backends):
        host = testbed.new_host()
        settings = [
            f"listen: {host.address}",
            "hash: fnv1a_64",
            "distribution: ketama",
            "preconnect: true",
            "timeout: 5000",
        ]
        servers = [f" - {server.address}:1 m{number}" for number, server in enumerate(backends)]
        config = testbed.new_folder() / "nutcracker.yml"
        config.write_text("\n  ".join(["pool:", *settings, "servers:", *servers]) + "\n")
        return cls(
            testbed.start(host, cls.program, "-c", config, "-s", host.admin_port, "-a", host.ip),
            host.address,
        )


class Side:
    """Servers that are measured together. Clients are given the address of the first.

    `fill_options` are what the load generator needs to reach all servers from there.
    """

    def __init__(self, testbed, name, servers, *, fill_options="", cluster=None):
        self.name = name
        self.servers = servers
        self._options = testbed.options
        self._memory_mb = testbed.memory_mb
        self._fill_options = fill_options
        self._cluster = cluster
        self._empty_rss_bytes = self.rss_bytes()

    def rss_bytes(self):
        return sum(server.process.rss_bytes() for server in self.servers)

    def peak_rss_bytes(self):
        return sum(server.process.peak_rss_bytes() for server in self.servers)

    def items(self):
        return sum(server.items() for server in self.servers)

    def bytes_per_item(self):
        return (self.rss_bytes() - self._empty_rss_bytes) / self.items()

    def is_full(self):
        return all(server.evictions() for server in self.servers)

    def fill(self, *load):
        self.run(*load, self._fill_options, "--preload")

    def run(self, *load, **limits):
        """Returns the results of a load. If a node stalls and rejoins meanwhile, it runs again."""
        for _ in range(ATTEMPTS_MAX):
            rejoins = self._rejoins()
            try:
                results = self._send(load, limits)
                if self._rejoins() == rejoins:
                    self.record(load=" ".join(load), results=results)
                    return results
            except Failed as error:
                if self._rejoins() == rejoins:
                    raise Failed(f"{self.name}: {error}") from None
            note(f"{self.name}: a node has rejoined, so this run doesn't count")
            self._cluster.wait_until_settled()
        raise Failed(f"{self.name}: nodes keep rejoining")

    def record(self, **figures):
        append_json(self._options.out, {"side": self.name, "memory_mb": self._memory_mb, **figures})

    def _send(self, load, limits):
        pids = ",".join(str(server.process.pid) for server in self.servers)
        return self._send_to(self.servers[0], [*load, f"--pid {pids}"], limits)

    def _send_to(self, server, load, limits):
        return run_load(
            self._options.load, *load, f"--server {server.address}", server.load_options, **limits
        )

    def _rejoins(self):
        return sum(node.rejoins() for node in self._cluster.nodes) if self._cluster else 0


class ShardedSide(Side):
    """Each server gets the load with keys of its own, as from clients that shard by a hash.

    The CPU time covers the whole run, so the load must have no warm-up.
    """

    def _send(self, load, limits):
        entries = self._entries()

        def send(shard):
            return self._send_to(entries[shard], self._load_of(shard, load), limits)

        before_s = self._cpu_s()
        with ThreadPoolExecutor(len(entries)) as pool:
            runs = list(pool.map(send, range(len(entries))))
        used_s = self._cpu_s() - before_s
        operations = sum(run["operations"] for run in runs)
        return {
            "operations": operations,
            "server_cpu_us_per_op": used_s * 1e6 / operations,
            "hit_ratio": statistics.mean(run["hit_ratio"] or 0 for run in runs),
        }

    def _load_of(self, shard, load):
        return [*load, f"--key-prefix {shard}:"]

    def _entries(self):
        return self.servers

    def _cpu_s(self):
        return sum(server.process.cpu_s() for server in self.servers)


class SharingSide(ShardedSide):
    """Its clients all use the same keys, of which there are as many as in a `ShardedSide`.

    If there are `proxies`, the load goes to those, and their CPU time counts too.
    """

    def __init__(self, testbed, name, servers, *, proxies=(), cluster=None):
        super().__init__(testbed, name, servers, cluster=cluster)
        self._proxies = proxies

    def _load_of(self, shard, load):
        line = times(" ".join(load), len(self.servers), "keys")
        seed = int(re.findall(r"--seed (\d+)", f"--seed 0 {line}")[-1])
        # One client is enough to store all keys.
        line = line.replace("--preload", "") if shard else line
        return [line, f"--seed {seed * len(self.servers) + shard}"]

    def _entries(self):
        return self._proxies or self.servers

    def _cpu_s(self):
        return super()._cpu_s() + sum(proxy.process.cpu_s() for proxy in self._proxies)


class KetamaSide(SharingSide):
    def is_full(self):
        # Ketama is so uneven that a server may have room while the others evict.
        return any(server.evictions() for server in self.servers)


class SlottedSide(Side):
    """A Redis or Valkey Cluster in which each primary gets the load of a `ShardedSide`'s server.

    One load generator serves all of them, and gives each its own thread, connections and keys.
    """

    def __init__(self, testbed, name, primaries, replicas):
        super().__init__(testbed, name, primaries + replicas)
        self._primaries = primaries

    def is_full(self):
        return all(server.evictions() for server in self._primaries)

    def _send(self, load, limits):
        counts = ("keys", "connections", "threads", "requests")
        for_all = times(" ".join(load), len(self._primaries), *counts)
        return super()._send([for_all, "--ring=primary"], limits)


def times(load, factor, *options):
    """Multiplies the numbers of these options in a load."""
    pattern = rf"(--(?:{'|'.join(options)})) (\d+)"
    return re.sub(pattern, lambda found: f"{found[1]} {int(found[2]) * factor}", load)


def ringcached_cluster(testbed, flags=()):
    cluster = start_cluster(testbed, *flags)
    return Side(
        testbed,
        Ringcached.name,
        servers_of(cluster),
        fill_options="--ring=primary",
        cluster=cluster,
    )


def ringcached_for_any_client(testbed, shards=SHARDS):
    """Each client asks one node for all keys."""
    cluster = start_cluster_with_room(testbed, shards)
    return SharingSide(testbed, Ringcached.name, servers_of(cluster), cluster=cluster)


def ringcached_behind_proxies(testbed, shards):
    cluster = start_cluster_with_room(testbed, shards)
    proxies = [RingcachedProxy.start(testbed, cluster) for _ in range(shards)]
    return SharingSide(
        testbed, RingcachedProxy.name, servers_of(cluster), proxies=proxies, cluster=cluster
    )


def sharded_memcached(testbed, shards=SHARDS):
    return ShardedSide(testbed, Memcached.name, [Memcached.start(testbed) for _ in range(shards)])


def sharded_proxies(testbed, shards):
    """As many proxies as servers, because a proxy has only one thread."""
    backends = [Memcached.start(testbed) for _ in range(shards)]
    proxies = [Twemproxy.start(testbed, backends) for _ in range(shards)]
    return KetamaSide(testbed, Twemproxy.name, backends, proxies=proxies)


def redis_cluster(testbed):
    """Three primaries with one replica each."""
    flags = "--maxmemory 0 --maxmemory-policy noeviction"
    primaries, replicas = start_primaries_and_replicas(testbed, Redis, SHARDS, flags)
    return Side(testbed, "Redis Cluster", primaries + replicas, fill_options="--ring=primary")


def sharded_valkey(testbed, shards):
    # Unlike `-m`, its limit covers the whole heap, including a backlog that is 10 MB by default.
    flags = f"--maxmemory {testbed.memory_mb + VALKEY_OVERHEAD_MB}mb --repl-backlog-size 256kb"
    servers = start_primaries_and_replicas(testbed, Valkey, shards, flags)
    return SlottedSide(testbed, "Valkey Cluster", *servers)


def start_primaries_and_replicas(testbed, kind, shards, flags):
    """A lone primary gets no replica, like a lone node of ours.

    `redis-cli --cluster create` would refuse fewer than three primaries.
    """
    flags = f"--cluster-enabled yes --repl-diskless-sync-delay 0 {flags}"
    primaries = [kind.start(testbed, flags) for _ in range(shards)]
    replicas = [kind.start(testbed, flags) for _ in range(shards)] if shards > 1 else []
    servers = primaries + replicas
    for shard, primary in enumerate(primaries):
        primary.take_slots(shard, shards)
    for shard, primary in enumerate(primaries):
        primary.meet(servers[shard + 1 :])
    for shard, replica in enumerate(replicas):
        # Where servers share hosts, this keeps a replica away from its primary.
        replica.replicate(primaries[shard - 1])
    for replica in replicas:
        replica.wait_until_reports("info replication", "master_link_status:up")
    for server in servers:
        server.wait_until_reports("cluster info", "cluster_state:ok")
    return primaries, replicas


def start_cluster(testbed, *flags, shards=SHARDS):
    cluster = testbed.enter_context(
        Cluster(testbed.options.ringcached, "--copies=2", *testbed.limit_flags(), *flags)
    )
    for _ in range(shards):
        cluster.add(host=testbed.new_host())
    cluster.wait_until_settled()
    return cluster


def start_cluster_with_room(testbed, shards):
    """The nodes get twice the memory, so that two copies leave them room for the same data."""
    return start_cluster(testbed, "-m", min(shards, 2) * testbed.memory_mb, shards=shards)


def servers_of(cluster):
    return [Ringcached(node, node.address) for node in cluster.nodes]
