"""Running `ringcached-bench load`, and reporting what was measured and where."""

import json
import os
import platform
import shlex
import statistics
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from harness import Failed, docs, note
from harness.script import built_program, machine, markdown_table, version

MIB = 1 << 20
RUN_TIMEOUT_S = 900
# A full memcached occasionally rejects a set as out of memory.
ERROR_SHARE_MAX = 0.01
# Long enough for the links to find their packet size, and for gossip to die down.
IDLE_AFTER_S = 10


def load_generator(server):
    return built_program(server.with_name("ringcached-bench"))


def run_load(generator, *options, error_share_max=ERROR_SHARE_MAX):
    """Returns the results of one run. Later options override earlier ones."""
    command = [str(generator), "load", "-o", "json", *merge_options(options)]
    run = subprocess.run(
        command, capture_output=True, text=True, timeout=RUN_TIMEOUT_S, check=False
    )
    results = json.loads(run.stdout)["runs"][0] if run.stdout else None
    if results is None or results["errors"] > results["operations"] * error_share_max:
        raise Failed(f"{shlex.join(command)}: {run.stderr.strip()}")
    if not results["operations"]:
        raise Failed(f"{shlex.join(command)}: no request finished in time; try more --seconds")
    if results["errors"]:
        note(f"{results['errors']} of {results['operations']} requests failed")
    return results


def merge_options(lines):
    options = {}
    for word in " ".join(lines).split():
        if word.startswith("--"):
            words = options[word.partition("=")[0]] = []
        words.append(word)
    return [word for words in options.values() for word in words]


@contextmanager
def pinned(cores):
    """Pins the programs that the block starts. `cores` are indices into those that we may use."""
    allowed = sorted(os.sched_getaffinity(0))
    if max(cores, default=0) >= len(allowed):
        raise Failed(f"this comparison needs {max(cores) + 1} cores")
    os.sched_setaffinity(0, [allowed[core] for core in cores] or allowed)
    try:
        yield
    finally:
        os.sched_setaffinity(0, allowed)


def packets_sent(pid="self"):
    """The UDP datagrams so far, in the network namespace of a process."""
    names, values = (
        line.split()
        for line in Path(f"/proc/{pid}/net/snmp").read_text().splitlines()
        if line.startswith("Udp:")
    )
    return int(values[names.index("OutDatagrams")])


def append_json(file, record):
    with file.open("a") as lines:
        print(json.dumps(record), file=lines)


def print_conditions(*programs):
    versions = ", ".join(f"{Path(program).name} {version(program)}" for program in programs)
    print(f"`{shlex.join(sys.argv)}`: {versions}.")
    print(f"{machine()}, Linux {platform.release()}, {time.strftime('%Y-%m-%d')}.")


def replace_figures(page, script, figures):
    """Replaces the part of a page that is marked as made by `script`."""
    docs.replace_figures(page, f"benches/compare/{script}", figures)


def require_current(rivals):
    """Keeps figures against the old versions that distributions ship out of the docs."""
    for rival in rivals:
        found = version(rival.program)
        if tuple(map(int, found.split("."))) < rival.version_min:
            wanted = ".".join(map(str, rival.version_min))
            raise Failed(f"--write needs {rival.name} {wanted} or later, but the PATH has {found}")


def captioned_table(caption, columns, rows):
    return f"{caption}:\n\n{markdown_table(columns, rows)}"


def spread(values, digits=2):
    """Formats the values as "median (minimum to maximum)"."""
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def add_out_argument(parser):
    parser.add_argument(
        "--out",
        metavar="FILE",
        type=Path,
        default="compare.jsonl",
        help="file to append each run to",
    )
