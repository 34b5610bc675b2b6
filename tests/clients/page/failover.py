"""Runs the code blocks of docs/clients.md while one of three nodes fails.

Each program consists of a code block, with the addresses of the nodes or of HAProxy filled in,
followed by a probe. The last node fails once all programs have stored their keys.
"""

import re
import socket
import subprocess
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness import ROOT, Cluster, Failed, Node, Process, docs
from harness.process import output, tail

HERE = Path(__file__).resolve().parent
PAGE = ROOT / "docs/clients.md"
SPYMEMCACHED = "/usr/share/java/spymemcached.jar"
SPRING = ":".join(
    [
        SPYMEMCACHED,
        "/usr/share/java/commons-logging.jar",
        *(
            f"/usr/share/java/spring3-{name}.jar"
            for name in ("aop", "beans", "context", "core", "expression")
        ),
    ]
)

# Writes that were forwarded to the node before its failure was detected. As documented, these fail with any
# client.
IN_FLIGHT_MAX = 3
# The documented delay of the slowest client, plus the same again for a busy machine.
KILLED_MS_MAX = 2000 + 2000
# The documented timeout, following a write that waited until the node was declared down.
STALLED_MS_MAX = 6000 + 3400 + KILLED_MS_MAX
PROGRAM_S_MAX = 90


@dataclass
class Example:
    heading: str
    version: str  # A command that prints the version, and fails if the client is not installed.
    command: str  # Runs the program, whose path without the extension is {0}.
    extension: str
    after: str = ""  # Code that follows the block and the probe.
    before: str = ""
    closing: str = ""  # Ends the expression that `before` opens around the block.
    failed_max: int = 0  # The documented number of failed requests.
    fails_over_on_stall: bool = (
        True  # Whether it fails over from a stalled node that still accepts connections.
    )


def python(name):
    return f"python3 -c 'import importlib.metadata as m; print(m.version(\"{name}\"))'"


def debian(packages):
    return f"dpkg-query -W -f '${{Version}}\\n' {packages}"


def npm(name):
    return f"node -p 'require(\"{name}/package.json\").version'"


def installed_version(command):
    return re.search(r"(\d+:)?([\d.]*\d)", output(["bash", "-c", command]))[2]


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

EXAMPLES = [
    Example(
        "Python: pymemcache",
        python("pymemcache"),
        "python3 {0}.py",
        "py",
        "probe(client.get, client.set)",
    ),
    Example(
        "pymemcache", python("pymemcache"), "python3 {0}.py", "py", "probe(client.get, client.set)"
    ),
    Example("Django", python("django"), "python3 {0}.py", "py", DJANGO, failed_max=2),
    Example(
        "pylibmc",
        python("pylibmc"),
        "python3 {0}.py",
        "py",
        "probe(client.get, client.set)",
        failed_max=3,
        fails_over_on_stall=False,
    ),
    Example(
        "dalli",
        debian("ruby-dalli"),
        "ruby {0}.rb",
        "rb",
        "probe(->(key) { client.get(key) }, ->(key, value) { !!client.set(key, value) })",
    ),
    Example(
        "Rails",
        debian("ruby-activesupport"),
        "ruby {0}.rb",
        "rb",
        RAILS,
        before='require "ostruct"\nconfig = OpenStruct.new\n',
    ),
    Example(
        "PHP memcached",
        debian("php-memcached"),
        "php {0}.php",
        "php",
        "probe([$client, 'get'], [$client, 'set']);",
        failed_max=3,
        fails_over_on_stall=False,
    ),
    Example(
        "PHP sessions",
        debian("php-memcached"),
        "PHP_INI_SCAN_DIR=:$(dirname {0}) php {0}.php",
        "ini",
        SESSIONS,
        fails_over_on_stall=False,
    ),
    Example(
        "Laravel",
        debian("php-illuminate-cache php-illuminate-config php-illuminate-container php-memcached"),
        "php {0}.php",
        "php",
        LARAVEL,
        before="$stores = [\n",
        closing="];\n",
        failed_max=4,
        fails_over_on_stall=False,
    ),
    Example(
        "spymemcached",
        debian("libspymemcached-java"),
        f"cd $(dirname {{0}}) && javac -cp {SPYMEMCACHED} *.java && java -cp .:{SPYMEMCACHED} Probe",
        "java",
        failed_max=1,
        fails_over_on_stall=False,
    ),
    Example(
        "Spring",
        debian("libspring-context-java libspymemcached-java"),
        f"cd $(dirname {{0}}) && javac -cp {SPRING} *.java && java -cp .:{SPRING} SpringProbe",
        "java",
        failed_max=1,
        fails_over_on_stall=False,
    ),
    Example(
        "gomemcache",
        debian("golang-github-bradfitz-gomemcache-dev"),
        "GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$(dirname {0})/cache go run $(dirname {0})/*.go",
        "go",
    ),
    Example(
        "memjs",
        npm("memjs"),
        "node {0}.js",
        "js",
        "probe(async (key) => `${(await client.get(key)).value}`, (key, value) => client.set(key, value, {}));",
    ),
]


@dataclass
class Fault:
    name: str
    # Must not return early: as documented, memjs never completes a request that a node reads just
    # before it dies.
    inject: Callable
    slowest_ms_max: int
    examples: list[Example]


FAULTS = [
    Fault("killed", Node.kill, KILLED_MS_MAX, EXAMPLES),
    Fault(
        "stalled",
        Node.freeze,
        STALLED_MS_MAX,
        [example for example in EXAMPLES if example.fails_over_on_stall],
    ),
]


@dataclass
class Addresses:
    nodes: list[str]
    load_balancer: str


@contextmanager
def haproxy(config, folder):
    """Runs HAProxy on a free port, and yields its address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        file = folder / "haproxy.cfg"
        file.write_text(config.replace("127.0.0.1:11211", f"fd@{listener.fileno()}"))
        with Process(["haproxy", "-db", "-f", file], pass_fds=[listener.fileno()]):
            yield "{}:{}".format(*listener.getsockname())


def block(heading, addresses, index=0):
    """A code block under a heading, by default the first, with these addresses filled in."""
    section = re.split(rf"(?m)^##+ {re.escape(heading)}\n", PAGE.read_text())[1]
    return fill_in(re.findall(r"(?ms)^```\w+\n(.*?)^```$", section)[index], addresses)


def fill_in(code, addresses):
    """Replaces the page's addresses, even where the host and the port are separate arguments."""

    def address(found):
        real = addresses.nodes[int(found[1]) - 1] if found[1] else addresses.load_balancer
        host, port = real.rsplit(":", 1)
        return host + found[2] + port

    return re.sub(r"(?:10\.0\.0\.(\d)|127\.0\.0\.1)(\D+)11211", address, code)


def write(example, folder, addresses):
    """Writes the program of an example. Returns its path without the extension."""
    folder.mkdir(parents=True)
    code = example.before + block(example.heading, addresses) + example.closing
    match example.extension:
        case "java" if example.heading == "Spring":
            (folder / "Cache.java").write_text(block("spymemcached", addresses))
            (folder / "CachingConfig.java").write_text(code)
            for name in "Probe.java", "SpringProbe.java":
                (folder / name).write_text((HERE / name).read_text())
        case "java" | "go":
            (folder / f"Cache.{example.extension}").write_text(code)
            name = {"java": "Probe.java", "go": "probe.go"}[example.extension]
            (folder / name).write_text((HERE / name).read_text())
        case "php":
            (folder / "program.php").write_text(
                f"<?php\n{code}?>{(HERE / 'probe.php').read_text()}{example.after}"
            )
        case "ini":
            (folder / "page.ini").write_text(code)
            (folder / "program.php").write_text((HERE / "probe.php").read_text() + example.after)
        case extension:
            (folder / f"program.{extension}").write_text(
                f"{code}\n{(HERE / f'probe.{extension}').read_text()}\n{example.after}"
            )
    return folder / "program"


class Probe:
    """The running program of an example. probe.py describes how we talk to it."""

    def __init__(self, example, folder, addresses):
        self.example = example
        self.version = installed_version(example.version)
        path = write(example, folder / example.heading.replace(" ", "-"), addresses)
        self._log_file = path.with_suffix(".log")
        command = ["timeout", str(PROGRAM_S_MAX), "bash", "-c", example.command.format(path)]
        with self._log_file.open("w") as log:
            self._child = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )

    def becomes_ready(self):
        """Skips any output of the code block itself."""
        return any(line == "ready\n" for line in self._child.stdout)

    def proceed(self):
        print(file=self._child.stdin, flush=True)

    def result(self, fault):
        words = self._child.stdout.read().split()
        if self._child.wait() != 0 or len(words) < 2:
            raise Failed(f"node {fault.name}, exited early\n{tail(self._log_file)}")
        failed, slowest_ms = map(int, words[-2:])
        summary = f"node {fault.name}, {failed} requests failed, the slowest took {slowest_ms} ms"
        if failed > self.example.failed_max + IN_FLIGHT_MAX or slowest_ms > fault.slowest_ms_max:
            raise Failed(f"{summary}\n{tail(self._log_file)}")
        return summary


def check(report, program, fault):
    with Cluster(program) as cluster:
        cluster.grow_to(3)
        # To make the failure count, HAProxy uses the last node for as long as it can.
        config = docs.haproxy_config(reversed(cluster.nodes)).replace("leastconn", "first")
        with haproxy(config, cluster.folder) as load_balancer:
            addresses = Addresses(cluster.addresses(), load_balancer)
            probes = [Probe(example, cluster.folder, addresses) for example in fault.examples]
            ready = [probe for probe in probes if probe.becomes_ready()]
            fault.inject(cluster.nodes[-1])
            for probe in ready:
                probe.proceed()
            for probe in probes:
                report.check(probe.example.heading, probe.version, partial(probe.result, fault))
