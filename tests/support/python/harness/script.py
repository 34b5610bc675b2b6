"""How a script reads its arguments, waits, reports and fails."""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
# Only a failure waits this long, so it can allow for a very busy machine.
TIMEOUT_S = 60
POLL_INTERVAL_S = 0.02
_STARTED_AT = time.monotonic()


class Failed(Exception):
    """The script cannot continue. The message says why."""


def run(main):
    """Exits with what `main` returns. Signals unwind the stack, so that servers are stopped."""
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: sys.exit("terminated"))
    try:
        sys.exit(main())
    except Failed as error:
        sys.exit(f"error: {error}")


def argument_parser(description):
    return argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )


def add_program_argument(parser):
    parser.add_argument(
        "--ringcached",
        metavar="PATH",
        type=built_program,
        default=release_binary(),
        help="the server (default: the release build)",
    )


def some_of(choices):
    """An argument type for a comma-separated list."""

    def parse(text):
        names = text.split(",")
        if not set(names) <= set(choices):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(choices)}")
        return names

    return parse


def release_binary():
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release/ringcached")


def built_program(path):
    """The absolute path of a program of this workspace."""
    if found := shutil.which(path):
        return Path(found).absolute()
    raise Failed(f"cannot find `{path}`; build it with `cargo build --release --workspace`")


def require_installed(*programs):
    for program in programs:
        if not shutil.which(program):
            raise Failed(
                f"cannot find `{program}`; install it and make sure that it is on the PATH"
            )


def wait_until(what, holds, timeout_s=TIMEOUT_S, interval_s=POLL_INTERVAL_S):
    """Polls until `holds()` is true. An `OSError`, such as a refused connection, means not yet."""
    deadline = time.monotonic() + timeout_s
    while True:
        cause = ""
        try:
            if holds():
                return
        except OSError as error:
            cause = f": {error}"
        if time.monotonic() > deadline:
            raise Failed(f"timed out after {timeout_s} s waiting until {what}{cause}")
        time.sleep(interval_s)


def machine():
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return f"{len(os.sched_getaffinity(0))} cores" + (f" ({processor[1]})" if processor else "")


def version(program):
    run = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    return re.search(r"\d+\.\d+\.\d+", run.stdout + run.stderr)[0]


def note(text):
    """Reports progress on stderr, which leaves stdout to the results."""
    print(f"{time.monotonic() - _STARTED_AT:6.1f} s  {text}", file=sys.stderr, flush=True)


def table(title, columns, rows):
    print(f"\n### {title}\n\n{markdown_table(columns, rows)}", flush=True)


def markdown_table(columns, rows, text_columns=1):
    lines = [columns, ["---"] * text_columns + ["---:"] * (len(columns) - text_columns), *rows]
    return "\n".join(f"| {' | '.join(map(str, line))} |" for line in lines)
