#!/usr/bin/env python3
"""Runs the code blocks of docs/clients.md while a node fails: run.py FOLDER SIGNAL READY_FILE READY_FILE READY_FILE

Each program consists of a code block, with the addresses of these nodes or of HAProxy filled in, followed by a probe. Once
all programs have stored their keys, the last node gets the signal. Each output line has a client, its version and its
result, separated by tabs. Exits with 1 if a client fails or is not installed.
"""

import atexit
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = (HERE / "../../../docs/clients.md").resolve()
HAPROXY_CONFIG = PAGE.parent / "deploy/haproxy.cfg"
SPYMEMCACHED = "/usr/share/java/spymemcached.jar"
SPRING = ":".join([SPYMEMCACHED, "/usr/share/java/commons-logging.jar",
                   *(f"/usr/share/java/spring3-{name}.jar" for name in ("aop", "beans", "context", "core", "expression"))])

# Writes that were forwarded to the node before its failure was detected. As documented, these fail with any
# client.
IN_FLIGHT_MAX = 3
# The documented delay of the slowest client, plus the same again for a busy machine.
KILLED_MS_MAX = 2000 + 2000
# The documented timeout, following a write that waited until the node was declared down.
STALLED_MS_MAX = 6000 + 3400 + KILLED_MS_MAX
PROGRAM_S_MAX = 90


@dataclass
class Client:
    heading: str
    version: str  # A command that prints the version, and fails if the client is not installed.
    command: str  # Runs the program, whose path without the extension is {0}.
    extension: str
    after: str = ""  # Code that follows the block and the probe.
    before: str = ""
    closing: str = ""  # Ends the expression that `before` opens around the block.
    failed_max: int = 0  # The documented number of failed requests.
    fails_over_on_stall: bool = True  # Whether it fails over from a stalled node that still accepts connections.


def python(name):
    return f"python3 -c 'import importlib.metadata as m; print(m.version(\"{name}\"))'"


def debian(packages, *needs):
    """A command that prints the versions of these packages, and says on stderr what is missing."""
    programs = (f"{{ command -v {name} >/dev/null || ! echo '{name} is not on the PATH' >&2; }}" for name in needs)
    return " && ".join([f"dpkg-query -W -f '${{Version}}\\n' {packages}", *programs])


DJANGO = """
from django.conf import settings
settings.configure(CACHES=CACHES)
from django.core.cache import cache
probe(cache.get, lambda key, value: cache.set(key, value) or cache.get(key) == value)
"""
RAILS = """
require "active_support"
require "active_support/cache"
cache = ActiveSupport::Cache.lookup_store(*config.cache_store)
probe(->(key) { cache.read(key) }, ->(key, value) { !!cache.write(key, value) })
"""
SESSIONS = """
function visit(string $id, ?string $value): mixed {
    session_id($id);
    if (!@session_start(['use_cookies' => false, 'cache_limiter' => ''])) return false;
    $found = $_SESSION['value'] ?? null;
    if ($value !== null) $_SESSION['value'] = $value;
    return @session_write_close() ? $found : false;
}
probe(fn($id) => visit($id, null), fn($id, $value) => visit($id, $value) !== false && visit($id, null) === $value);
"""
LARAVEL = r"""
foreach (['Cache', 'Config', 'Container'] as $part) require_once "Illuminate/$part/autoload.php";
// Each call builds the application again, as a web request does.
$cache = function () use ($stores) {
    $app = new Illuminate\Container\Container;
    $app['config'] = new Illuminate\Config\Repository(['cache' => ['stores' => $stores]]);
    (new Illuminate\Cache\CacheServiceProvider($app))->register();
    return $app['cache']->store('memcached');
};
probe(fn($key) => $cache()->get($key), fn($key, $value) => $cache()->put($key, $value, 60));
"""

CLIENTS = [
    Client("Python", python("pymemcache"), "python3 {0}.py", "py", "probe(client.get, client.set)"),
    Client("pymemcache", python("pymemcache"), "python3 {0}.py", "py", "probe(client.get, client.set)"),
    Client("Django", python("django"), "python3 {0}.py", "py", DJANGO, failed_max=2),
    Client("pylibmc", python("pylibmc"), "python3 {0}.py", "py", "probe(client.get, client.set)", failed_max=3,
           fails_over_on_stall=False),
    Client("dalli", debian("ruby-dalli", "ruby"), "ruby {0}.rb", "rb",
           "probe(->(key) { client.get(key) }, ->(key, value) { !!client.set(key, value) })"),
    Client("Rails", debian("ruby-activesupport", "ruby"), "ruby {0}.rb", "rb", RAILS,
           before='require "ostruct"\nconfig = OpenStruct.new\n'),
    Client("PHP memcached", debian("php-memcached", "php"), "php {0}.php", "php",
           "probe([$client, 'get'], [$client, 'set']);", failed_max=3, fails_over_on_stall=False),
    Client("PHP sessions", debian("php-memcached", "php"), "PHP_INI_SCAN_DIR=:$(dirname {0}) php {0}.php", "ini",
           SESSIONS, fails_over_on_stall=False),
    Client("Laravel", debian("php-illuminate-cache php-illuminate-config php-illuminate-container php-memcached", "php"),
           "php {0}.php", "php", LARAVEL, before="$stores = [\n", closing="];\n", failed_max=4, fails_over_on_stall=False),
    Client("spymemcached", debian("libspymemcached-java", "javac"),
           f"cd $(dirname {{0}}) && javac -cp {SPYMEMCACHED} *.java && java -cp .:{SPYMEMCACHED} Probe", "java",
           failed_max=1, fails_over_on_stall=False),
    Client("Spring", debian("libspring-context-java libspymemcached-java", "javac"),
           f"cd $(dirname {{0}}) && javac -cp {SPRING} *.java && java -cp .:{SPRING} SpringProbe", "java",
           failed_max=1, fails_over_on_stall=False),
    Client("gomemcache", debian("golang-github-bradfitz-gomemcache-dev", "go"),
           "GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$(dirname {0})/cache go run $(dirname {0})/*.go", "go"),
    Client("memjs", "node -p 'require(\"memjs/package.json\").version'", "node {0}.js", "js",
           "probe(async (key) => `${(await client.get(key)).value}`, (key, value) => client.set(key, value, {}));"),
]


@dataclass
class Addresses:
    nodes: list[str]
    load_balancer: str


def start_haproxy(folder, nodes):
    """Starts HAProxy with the documented configuration, and returns its address. To make the failure count, it
    sends all connections to the last node for as long as it can."""
    listener = socket.create_server(("127.0.0.1", 0))
    config = re.sub(r"(?m)^ *server .*\n", "", HAPROXY_CONFIG.read_text())
    config = config.replace("127.0.0.1:11211", f"fd@{listener.fileno()}").replace("leastconn", "first")
    for number, node in enumerate(reversed(nodes)):
        config += f"    server node-{number} {node['client']} port {node['admin'].rsplit(':', 1)[1]}\n"
    folder.mkdir(parents=True)
    (folder / "haproxy.cfg").write_text(config)
    haproxy = subprocess.Popen(["haproxy", "-q", "-db", "-f", folder / "haproxy.cfg"], pass_fds=[listener.fileno()])
    atexit.register(haproxy.kill)
    return "{}:{}".format(*listener.getsockname())


def block(heading, addresses):
    """The first code block under a heading, with these addresses filled in."""
    text = re.search(rf"^##+ {heading}\n.*?^```\w+\n(.*?)^```$", PAGE.read_text(), re.M | re.S)[1]

    def address(found):
        host, port = addresses.nodes[int(found[1]) - 1].rsplit(":", 1)
        return host + found[2] + port

    return re.sub(r"10\.0\.0\.(\d)(\D+)11211", address, text.replace("127.0.0.1:11211", addresses.load_balancer))


def write(client, folder, addresses):
    """Writes the program of a client. Returns its path without the extension."""
    folder.mkdir(parents=True)
    code = client.before + block(client.heading, addresses) + client.closing
    match client.extension:
        case "java" if client.heading == "Spring":
            (folder / "Cache.java").write_text(block("spymemcached", addresses))
            (folder / "CachingConfig.java").write_text(code)
            for name in "Probe.java", "SpringProbe.java":
                (folder / name).write_text((HERE / name).read_text())
        case "java" | "go":
            (folder / f"Cache.{client.extension}").write_text(code)
            name = {"java": "Probe.java", "go": "probe.go"}[client.extension]
            (folder / name).write_text((HERE / name).read_text())
        case "php":
            (folder / "program.php").write_text(f"<?php\n{code}?>{(HERE / 'probe.php').read_text()}{client.after}")
        case "ini":
            (folder / "page.ini").write_text(code)
            (folder / "program.php").write_text((HERE / "probe.php").read_text() + client.after)
        case extension:
            (folder / f"program.{extension}").write_text(f"{code}\n{(HERE / f'probe.{extension}').read_text()}\n{client.after}")
    return folder / "program"


def start(client, folder, addresses):
    path = write(client, folder, addresses)
    with open(folder / "stderr", "w") as stderr:
        return subprocess.Popen(["timeout", str(PROGRAM_S_MAX), "bash", "-c", client.command.format(path)],
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True)


def wait_until_ready(program):
    """Skips any output of the code block itself."""
    return any(line == "ready\n" for line in program.stdout)


def wait_until_stopped(pid):
    """Threads keep running briefly after SIGSTOP, and a request that arrives then may execute without a
    reply."""
    deadline = time.monotonic() + PROGRAM_S_MAX
    while any(stat.read_text().rsplit(") ", 1)[1][0] != "T" for stat in Path(f"/proc/{pid}/task").glob("*/stat")):
        if time.monotonic() > deadline:
            sys.exit("the node did not stop")
        time.sleep(0.001)


def result(client, program, slowest_ms_max):
    """Returns whether the client passed, and a summary."""
    output = program.stdout.read().split()
    if program.wait() != 0 or len(output) < 2:
        return False, "exited early"
    failed, slowest_ms = map(int, output[-2:])
    passed = failed <= client.failed_max + IN_FLIGHT_MAX and slowest_ms <= slowest_ms_max
    return passed, f"{failed} requests failed, the slowest took {slowest_ms} ms"


def main():
    folder = Path(sys.argv[1])
    name = sys.argv[2]
    nodes = [json.loads(Path(file).read_text()) for file in sys.argv[3:]]
    pid = nodes[-1]["pid"]
    addresses = Addresses([node["client"] for node in nodes], start_haproxy(folder, nodes))
    stalls = name == "STOP"
    event, slowest_ms_max = ("stalled", STALLED_MS_MAX) if stalls else ("killed", KILLED_MS_MAX)
    programs = []
    all_passed = True
    for client in CLIENTS:
        if stalls and not client.fails_over_on_stall:
            continue
        version = subprocess.run(["bash", "-c", client.version], capture_output=True, text=True)
        number = re.search(r"(\d+:)?([\d.]*\d)", version.stdout)
        if version.returncode != 0 or not number:
            print(client.heading, "-", "FAILED: not installed; tests/clients/run.sh lists the packages", sep="\t")
            print(f"{client.heading} is not installed:\n{version.stderr[-2000:]}", file=sys.stderr)
            all_passed = False
            continue
        directory = folder / client.heading.replace(" ", "-")
        programs.append((client, number[2], directory, start(client, directory, addresses)))
    ready = [wait_until_ready(program) for *_, program in programs]
    node = os.pidfd_open(pid)
    os.kill(pid, signal.Signals[f"SIG{name}"])
    if stalls:
        wait_until_stopped(pid)
    # As documented, memjs never completes a request that the node reads just before it dies.
    elif not select.select([node], [], [], PROGRAM_S_MAX)[0]:
        sys.exit("the node did not exit")
    for (*_, program), is_ready in zip(programs, ready):
        if is_ready:
            program.stdin.write("\n")
            program.stdin.flush()
    for client, version, directory, program in programs:
        passed, summary = result(client, program, slowest_ms_max)
        print(client.heading, version, f"{'passed' if passed else 'FAILED'}: node {event}, {summary}", sep="\t")
        if not passed:
            print((directory / "stderr").read_text()[-2000:], file=sys.stderr)
            all_passed = False
    sys.exit(not all_passed)


main()
