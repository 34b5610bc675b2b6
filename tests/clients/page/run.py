#!/usr/bin/env python3
"""Runs the blocks of docs/clients.md while a node fails: run.py FOLDER SIGNAL PID NODE,NODE,NODE

Each program is a block of the page, with the addresses of these nodes, and a probe behind it. When all programs have
stored their keys, the process PID gets the signal. Each line of the output is a client, its version and its result,
with tabs between them. Fails if a client does.
"""

import os
import re
import select
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = (HERE / "../../../docs/clients.md").resolve()
SPYMEMCACHED = "/usr/share/java/spymemcached.jar"
SPRING = ":".join([SPYMEMCACHED, "/usr/share/java/commons-logging.jar",
                   *(f"/usr/share/java/spring3-{name}.jar" for name in ("aop", "beans", "context", "core", "expression"))])

# Writes that the others forwarded to the node before they noticed; the page says that these fail with any client.
UNDER_WAY = 3
# As the page says of the slowest client, and the same for a busy machine.
KILLED_MS_MAX = 2000 + 2000
# The timeout of the page, after a write that waited until the others declared the node down.
STALLED_MS_MAX = 6000 + 3400 + KILLED_MS_MAX
PROGRAM_S_MAX = 90


@dataclass
class Client:
    heading: str
    version: str  # A command that prints it, and fails where the client is not installed.
    command: str  # Runs the program, whose path without its ending is {0}.
    ending: str
    after: str = ""  # Behind the block and the probe.
    before: str = ""
    closing: str = ""  # Ends the expression that `before` opens around the block.
    failed_max: int = 0  # As the page promises.
    leaves_stalled: bool = True  # Whether it leaves a process whose machine still accepts connections.


def python(name):
    return f"python3 -c 'import importlib.metadata as m; print(m.version(\"{name}\"))'"


def debian(package, *needs):
    return " && ".join([f"dpkg-query -W -f '${{Version}}\\n' {package}", *(f"command -v {name} >&2" for name in needs)])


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
    Client("pymemcache", python("pymemcache"), "python3 {0}.py", "py", "probe(client.get, client.set)"),
    Client("Django", python("django"), "python3 {0}.py", "py", DJANGO, failed_max=2),
    Client("pylibmc", python("pylibmc"), "python3 {0}.py", "py", "probe(client.get, client.set)", failed_max=3,
           leaves_stalled=False),
    Client("dalli", debian("ruby-dalli", "ruby"), "ruby {0}.rb", "rb",
           "probe(->(key) { client.get(key) }, ->(key, value) { !!client.set(key, value) })"),
    Client("Rails", debian("ruby-activesupport", "ruby"), "ruby {0}.rb", "rb", RAILS,
           before='require "ostruct"\nconfig = OpenStruct.new\n'),
    Client("PHP memcached", debian("php-memcached", "php"), "php {0}.php", "php",
           "probe([$client, 'get'], [$client, 'set']);", failed_max=3, leaves_stalled=False),
    Client("PHP sessions", debian("php-memcached", "php"), "PHP_INI_SCAN_DIR=:$(dirname {0}) php {0}.php", "ini",
           SESSIONS),
    Client("Laravel", debian("php-illuminate-cache php-illuminate-config php-illuminate-container php-memcached", "php"),
           "php {0}.php", "php", LARAVEL, before="$stores = [\n", closing="];\n", failed_max=4, leaves_stalled=False),
    Client("spymemcached", debian("libspymemcached-java", "javac"),
           f"cd $(dirname {{0}}) && javac -cp {SPYMEMCACHED} *.java && java -cp .:{SPYMEMCACHED} Probe", "java",
           failed_max=1, leaves_stalled=False),
    Client("Spring", debian("libspring-context-java libspymemcached-java", "javac"),
           f"cd $(dirname {{0}}) && javac -cp {SPRING} *.java && java -cp .:{SPRING} SpringProbe", "java",
           failed_max=1, leaves_stalled=False),
    Client("gomemcache", debian("golang-github-bradfitz-gomemcache-dev", "go"),
           "GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$(dirname {0})/cache go run $(dirname {0})/*.go", "go"),
    Client("memjs", "node -p 'require(\"memjs/package.json\").version'", "node {0}.js", "js",
           "probe(async (key) => `${(await client.get(key)).value}`, (key, value) => client.set(key, value, {}));"),
]


def block(heading, nodes):
    """The first code under a heading, with the addresses of these nodes."""
    text = re.search(rf"^##+ {heading}\n.*?^```\w+\n(.*?)^```$", PAGE.read_text(), re.M | re.S)[1]

    def address(found):
        host, port = nodes[int(found[1]) - 1].rsplit(":", 1)
        return host + found[2] + port

    return re.sub(r"10\.0\.0\.(\d)(\D+)11211", address, text)


def write(client, folder, nodes):
    """Writes the program of a client. Returns its path without the ending."""
    folder.mkdir(parents=True)
    code = client.before + block(client.heading, nodes) + client.closing
    match client.ending:
        case "java" if client.heading == "Spring":
            (folder / "Cache.java").write_text(block("spymemcached", nodes))
            (folder / "CachingConfig.java").write_text(code)
            for name in "Probe.java", "SpringProbe.java":
                (folder / name).write_text((HERE / name).read_text())
        case "java" | "go":
            (folder / f"Cache.{client.ending}").write_text(code)
            name = {"java": "Probe.java", "go": "probe.go"}[client.ending]
            (folder / name).write_text((HERE / name).read_text())
        case "php":
            (folder / "program.php").write_text(f"<?php\n{code}?>{(HERE / 'probe.php').read_text()}{client.after}")
        case "ini":
            (folder / "page.ini").write_text(code)
            (folder / "program.php").write_text((HERE / "probe.php").read_text() + client.after)
        case ending:
            (folder / f"program.{ending}").write_text(f"{code}\n{(HERE / f'probe.{ending}').read_text()}\n{client.after}")
    return folder / "program"


def start(client, folder, nodes):
    path = write(client, folder, nodes)
    with open(folder / "stderr", "w") as stderr:
        return subprocess.Popen(["timeout", str(PROGRAM_S_MAX), "bash", "-c", client.command.format(path)],
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True)


def wait_until_ready(program):
    """Blocks may print something themselves."""
    return any(line == "ready\n" for line in program.stdout)


def wait_until_stopped(pid):
    """Threads run on for a moment after the signal. A request that meets it may execute without a reply."""
    deadline = time.monotonic() + PROGRAM_S_MAX
    while any(stat.read_text().rsplit(") ", 1)[1][0] != "T" for stat in Path(f"/proc/{pid}/task").glob("*/stat")):
        if time.monotonic() > deadline:
            sys.exit("the node does not stop")
        time.sleep(0.001)


def result(client, program, slowest_ms_max):
    """Whether it worked, and what to say about it."""
    said = program.stdout.read().split()
    if program.wait() != 0 or len(said) < 2:
        return False, "ended early"
    failed, slowest_ms = map(int, said[-2:])
    good = failed <= client.failed_max + UNDER_WAY and slowest_ms <= slowest_ms_max
    return good, f"{failed} requests failed, the slowest took {slowest_ms} ms"


def main():
    folder, name, pid, nodes = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), sys.argv[4].split(",")
    stalls = name == "STOP"
    event, slowest_ms_max = ("stalled", STALLED_MS_MAX) if stalls else ("killed", KILLED_MS_MAX)
    programs = []
    for client in CLIENTS:
        if stalls and not client.leaves_stalled:
            continue
        version = subprocess.run(["bash", "-c", client.version], capture_output=True, text=True)
        if version.returncode != 0:
            print(client.heading, "-", "skipped: it is not installed", sep="\t")
            continue
        place = folder / client.heading.replace(" ", "-")
        number = re.search(r"(\d+:)?([\d.]*\d)", version.stdout)[2]
        programs.append((client, number, place, start(client, place, nodes)))
    ready = [wait_until_ready(program) for *_, program in programs]
    node = os.pidfd_open(pid)
    os.kill(pid, signal.Signals[f"SIG{name}"])
    if stalls:
        wait_until_stopped(pid)
    # As the page says, memjs never ends a request that the node reads just before it dies.
    elif not select.select([node], [], [], PROGRAM_S_MAX)[0]:
        sys.exit("the node does not die")
    for (*_, program), is_ready in zip(programs, ready):
        if is_ready:
            program.stdin.write("\n")
            program.stdin.flush()
    all_good = True
    for client, version, place, program in programs:
        good, said = result(client, program, slowest_ms_max)
        print(client.heading, version, f"{'passed' if good else 'FAILED'}: node {event}, {said}", sep="\t")
        if not good:
            print((place / "stderr").read_text()[-2000:], file=sys.stderr)
            all_good = False
    sys.exit(not all_good)


main()
