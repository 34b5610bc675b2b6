"""Runs the code blocks of docs/clients.md through a rolling restart of five nodes behind HAProxy.

The clients delete and overwrite keys, and we ask a node directly whether the old values are gone.
Each setup runs in four processes, two that delete and two that set. One of each pair is busy while
the nodes stop, and the other keeps its connection idle until the restart is over.

The controls are the setups that the page warns against. They must leave stale values behind, which
shows that the test can fail.
"""

import hashlib
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial

from harness import Cluster, Failed, Process, ServerError, docs, note
from harness.network import reserve_host
from harness.process import tail

from .failover import (
    HERE,
    Addresses,
    block,
    debian,
    fill_in,
    haproxy,
    installed_version,
    npm,
    python,
)

NODES = 5
BATCH_KEYS = 20
VERBS = ["delete", "set"]
INTERPRETERS = {"py": "python3", "rb": "ruby", "js": "node", "php": "php"}


@dataclass
class Library:
    heading: str
    version: str  # A command that prints the version.
    extension: str
    serve: str  # Code that follows the block and the writer.
    controls: dict[str, str] = field(default_factory=dict)  # Replacements for the block, by name.
    template: str = "{}"  # Surrounds the block.
    module: str | None = None  # The file for the first block, if the page has two.
    stored_key: Callable = str  # The key that the server sees.


DJANGO = """
from django.conf import settings
settings.configure(CACHES=CACHES)
from django.core.cache import cache
serve(cache.delete, cache.set)
"""
DJANGO_DEFAULTS = """
BACKEND = "django.core.cache.backends.memcached.PyMemcacheCache"
CACHES = {"default": {"BACKEND": BACKEND, "LOCATION": "127.0.0.1:11211"}}
"""
OSLO = """
import tempfile
from oslo_cache import core
from oslo_config.cfg import CONF
core.configure(CONF)
with tempfile.NamedTemporaryFile("w") as file:
    print(INI, file=file, flush=True)
    CONF(["--config-file", file.name])
region = core.configure_cache_region(CONF, core.create_region())
serve(region.delete, region.set)
"""
OSLO_POOL = """
[cache]
enabled = true
backend = oslo_cache.memcache_pool
memcache_servers = 127.0.0.1:11211
# Keep the idle connection, however long the restart takes.
memcache_pool_unused_timeout = 3600
"""
PHP_DEFAULTS = """
$client = new Memcached();
$client->addServer("127.0.0.1", 11211);
function retry($client, $method, ...$arguments) { return $client->$method(...$arguments); }
"""


def without_retry(module, arguments):
    """Defines what the page's Python blocks do, but makes each call only once."""
    return f"""
from operator import call as retry
import {module}
client = {module}.Client({arguments})
delete = client.delete
store = client.set
"""


LIBRARIES = [
    Library(
        "Python: pymemcache",
        python("pymemcache"),
        "py",
        "serve(client.delete, client.set)",
        # With `noreply`, we couldn't tell a lost write from one that is still on its way.
        {"no retries": without_retry("pymemcache", "'127.0.0.1:11211', default_noreply=False")},
    ),
    Library(
        "Python: python-memcached",
        python("python-memcached"),
        "py",
        "serve(delete, store)",
        {
            "defaults": without_retry("memcache", "['127.0.0.1:11211']"),
            "two addresses": without_retry("memcache", "['127.0.0.1:11211'] * 2"),
        },
    ),
    Library(
        "Python: pylibmc",
        python("pylibmc"),
        "py",
        "serve(lambda key: retry(client.delete, key), lambda *item: retry(client.set, *item))",
        {"defaults": without_retry("pylibmc", "['127.0.0.1:11211']")},
    ),
    Library(
        "Python: Django",
        python("django"),
        "py",
        DJANGO,
        {"defaults": DJANGO_DEFAULTS},
        module="retrying_cache.py",
        stored_key=":1:{}".format,
    ),
    Library(
        "OpenStack: oslo.cache",
        python("oslo.cache"),
        "py",
        OSLO,
        {
            "the pool": OSLO_POOL,
            "the pool with no dead time": OSLO_POOL + "memcache_dead_retry = 0",
        },
        template="INI = {!r}",
        stored_key=lambda key: hashlib.sha1(key.encode()).hexdigest(),
    ),
    Library(
        "Ruby: Dalli",
        debian("ruby-dalli"),
        "rb",
        "serve(->(key) { with_retry { client.delete(key) } }, ->(*item) { with_retry { client.set(*item) } })",
    ),
    Library(
        "Node.js: memjs",
        npm("memjs"),
        "js",
        """serve((key) => retry((client) => client.delete(key)),
                 (key, value) => retry((client) => client.set(key, value, {})));""",
    ),
    Library(
        "PHP: the memcached extension",
        debian("php-memcached"),
        "php",
        "serve(fn($key) => retry($client, 'delete', $key), fn(...$item) => retry($client, 'set', ...$item));",
        {"defaults": PHP_DEFAULTS},
        template="<?php\n{}?>",
    ),
]


class Writer(Process):
    """A process with one client. writer.py describes how we talk to it."""

    def __init__(self, library, program, verb):
        reading, self._input = os.pipe()
        super().__init__(
            [INTERPRETERS[library.extension], program], name=program.stem, stdin=reading
        )
        os.close(reading)
        self.stale_values = 0
        keys = [f"writer-{self.pid}-{number}" for number in range(BATCH_KEYS)]
        self._request = f"{verb} {' '.join(keys)}\n".encode()
        self._stored_keys = [library.stored_key(key) for key in keys]
        self._batches = 0

    def __exit__(self, *_):
        self.kill()
        os.close(self._input)

    def connect(self, witness):
        """Opens the connection, and checks that writes arrive while all nodes are up."""
        self._store_old_values(witness)
        self.write_batch(witness)
        if self.stale_values:
            raise Failed(f"{self.name} loses writes even without a restart\n{tail(self.log_file)}")

    def write_batch(self, witness):
        if self._count_old_values(witness) != BATCH_KEYS:
            raise Failed(f"keys of {self.name} are missing, which could hide a lost write")
        self._write()
        self.stale_values += self._count_old_values(witness)
        self._store_old_values(witness)

    def write_until_stopped(self, node, witness):
        while node.is_running():
            self.write_batch(witness)
        self.write_batch(witness)

    def _write(self):
        self.check_running()
        os.write(self._input, self._request)
        self._batches += 1
        self.wait_until("has written", lambda: self.log().count("done\n") == self._batches)

    def _store_old_values(self, node):
        def is_stored():
            try:
                with node.connect() as client:
                    client.set_many((key, "old") for key in self._stored_keys)
            except ServerError as error:
                note(f"retrying a write through {node.name}: {error}")
                return False
            return True

        node.wait_until("stores the old values", is_stored)

    def _count_old_values(self, node):
        with node.connect() as client:
            return list(client.get_many(self._stored_keys).values()).count("old")


@dataclass
class Setup:
    """A library, configured as documented or as one of its controls, with its writers by verb."""

    library: Library
    control: str | None
    busy: dict[str, Writer]
    idle: dict[str, Writer]

    def writers(self):
        return [*self.busy.values(), *self.idle.values()]

    def result(self, witness):
        for writer in self.idle.values():
            writer.write_batch(witness)
        counts = ", ".join(
            f"{self.busy[verb].stale_values} busy and {self.idle[verb].stale_values} idle {verb}s"
            for verb in VERBS
        )
        name = f"control ({self.control})" if self.control else "as documented"
        summary = f"{name}, lost {counts}"
        if self.control:
            if not (self.busy["delete"].stale_values and self.idle["delete"].stale_values):
                raise Failed(f"{summary}, but the page says that this setup loses deletes")
        elif logs := [tail(writer.log_file) for writer in self.writers() if writer.stale_values]:
            raise Failed("\n".join([summary, *logs]))
        return summary


def write_program(library, control, folder, addresses):
    if control:
        code = fill_in(library.controls[control], addresses)
    elif library.module:
        (folder / library.module).write_text(block(library.heading, addresses))
        code = block(library.heading, addresses, index=1)
    else:
        code = block(library.heading, addresses)
    writer = (HERE / f"writer.{library.extension}").read_text()
    program = folder / f"{library.heading} {control or 'documented'}.{library.extension}"
    program.write_text(f"{library.template.format(code)}\n{writer}\n{library.serve}")
    return program


def restart_each_node(cluster, writers):
    """Follows the steps in docs/operations.md."""
    for index, node in enumerate(cluster.nodes):
        witness = cluster.nodes[index - 1]
        node.wait_until("is safe to stop", lambda: node.http_get("/safe-to-stop") is not None)
        # The node is killed on the way out, so the writers end even if it fails to stop.
        with ThreadPoolExecutor(len(writers)) as pool, node:
            writes = [pool.submit(writer.write_until_stopped, node, witness) for writer in writers]
            node.stop()
        for write in writes:
            write.result()
        cluster.restart(node)


def check(report, program):
    with Cluster(program) as cluster, ExitStack() as stack:
        nodes = [cluster.add(host=reserve_host()) for _ in range(NODES)]
        cluster.wait_until_settled()
        load_balancer = stack.enter_context(haproxy(docs.haproxy_config(nodes), cluster.folder))
        addresses = Addresses(cluster.addresses(), load_balancer)

        def start(library, control):
            file = write_program(library, control, cluster.folder, addresses)
            busy = {verb: stack.enter_context(Writer(library, file, verb)) for verb in VERBS}
            idle = {verb: stack.enter_context(Writer(library, file, verb)) for verb in VERBS}
            setup = Setup(library, control, busy, idle)
            for writer in setup.writers():
                writer.connect(nodes[0])
            return setup

        setups = [
            start(library, control)
            for library in LIBRARIES
            for control in (None, *library.controls)
        ]
        restart_each_node(cluster, [writer for setup in setups for writer in setup.busy.values()])
        for setup in setups:
            version = installed_version(setup.library.version)
            report.check(setup.library.heading, version, partial(setup.result, nodes[0]))
