"""The servers that are compared, and the ways in which they form one side of a comparison."""

import re
import statistics
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from harness import Client, Cluster, Failed, Node, Process, note
from harness.network import reserve_host
from harness.process import output
from measure import MIB, append_json, run_load

SHARDS = 3
ATTEMPTS_MAX = 3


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


class Memcached(Server):
    name = "memcached"
    program = "memcached"

    @classmethod
    def start(cls, testbed):
        host = testbed.new_host()
        # It insists on `-u` from root, and ignores it from anybody else.
        flags = ["-u", "root", "-l", host.ip, "-p", host.client_port, *testbed.limit_flags()]
        return cls(testbed.start(host, cls.program, *flags), host.address)


class Redis(Server):
    name = "Redis"
    program = "redis-server"
    load_options = "--protocol redis"

    @classmethod
    def start(cls, testbed, flags=""):
        host = testbed.new_host()
        line = (
            f"--bind {host.ip} --port {host.client_port} --cluster-port {host.peer_port} "
            f"--protected-mode no --maxclients {testbed.connections} "
            f"--maxmemory {int(testbed.memory_mb * MIB)} --maxmemory-policy allkeys-lfu {flags}"
        )
        return cls(testbed.start(host, cls.program, *line.split(), "--save", ""), host.address)

    def items(self):
        return int(self._ask("dbsize"))

    def evictions(self):
        return int(re.search(r"evicted_keys:(\d+)", self._ask("info stats"))[1])

    def has_joined(self):
        role = self._ask("info replication")
        linked = "connected_slaves:1" if "role:master" in role else "master_link_status:up"
        return linked in role and "cluster_state:ok" in self._ask("cluster info")

    def _ask(self, command):
        return output(["redis-cli", "-u", f"redis://{self.address}", *command.split()])


class Valkey(Redis):
    name = "Valkey"
    program = "valkey-server"


class Twemproxy(Server):
    name = "twemproxy"
    program = "nutcracker"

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
        def send(shard):
            return self._send_to(self.servers[shard], [*load, f"--key-prefix {shard}:"], limits)

        before_s = self._cpu_s()
        with ThreadPoolExecutor() as pool:
            runs = list(pool.map(send, range(len(self.servers))))
        used_s = self._cpu_s() - before_s
        return {
            "server_cpu_us_per_op": used_s * 1e6 / sum(run["operations"] for run in runs),
            "hit_ratio": statistics.mean(run["hit_ratio"] or 0 for run in runs),
        }

    def _cpu_s(self):
        return sum(server.process.cpu_s() for server in self.servers)


def ringcached_cluster(testbed, write_ack):
    cluster = start_cluster(testbed, f"--write-ack={write_ack}")
    return Side(
        testbed,
        f"--write-ack {write_ack}",
        servers_of(cluster),
        fill_options="--ring=primary",
        cluster=cluster,
    )


def sharded_ringcached(testbed):
    """The nodes get twice the memory, so that two copies leave them room for the same data."""
    cluster = start_cluster(testbed, "-m", 2 * testbed.memory_mb)
    return ShardedSide(testbed, Ringcached.name, servers_of(cluster), cluster=cluster)


def sharded_memcached(testbed):
    return ShardedSide(testbed, Memcached.name, [Memcached.start(testbed) for _ in range(SHARDS)])


def proxied_memcached(testbed):
    backends = [Memcached.start(testbed) for _ in range(SHARDS)]
    return Side(testbed, Twemproxy.name, [Twemproxy.start(testbed, backends), *backends])


def redis_cluster(testbed):
    """Three primaries with one replica each."""
    flags = "--cluster-enabled yes --repl-diskless-sync-delay 0 --maxmemory 0 --maxmemory-policy noeviction"
    servers = [Redis.start(testbed, flags) for _ in range(2 * SHARDS)]
    addresses = [server.address for server in servers]
    output(
        ["redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", 1, "--cluster-yes"]
    )
    for server in servers:
        server.process.wait_until("joins the cluster", server.has_joined)
    return Side(testbed, "Redis Cluster", servers, fill_options="--ring=primary")


def start_cluster(testbed, *flags):
    cluster = testbed.enter_context(
        Cluster(testbed.options.ringcached, "--copies=2", *testbed.limit_flags(), *flags)
    )
    for _ in range(SHARDS):
        cluster.add(host=testbed.new_host())
    cluster.wait_until_settled()
    return cluster


def servers_of(cluster):
    return [Ringcached(node, node.address) for node in cluster.nodes]
