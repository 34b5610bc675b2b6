"""Code shared by the benchmark drivers: starting and stopping servers, running `ringcached-bench load` against
them, and printing the results as tables."""

import functools
import json
import os
import shlex
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# A node is ready once it has joined, which is slow when dozens of nodes share a few cores.
READY_TIMEOUT_S = 60
STOP_TIMEOUT_S = 10
RUN_TIMEOUT_S = 900
LOAD_GENERATOR = "ringcached-bench"
STARTED = time.monotonic()


class Failed(Exception):
    """The benchmark cannot continue. The message says why."""


class Process:
    """A server process, which is stopped at the end of a `with` block."""

    def __init__(self, command, port=None, cores=None, address="127.0.0.1"):
        self.command = command
        self.port = port
        self.endpoint = (address, port)
        pin = (lambda: os.sched_setaffinity(0, cores)) if cores else None
        # Log to a file, because a pipe that nobody reads would block the server once it is full.
        self.log_file = tempfile.TemporaryFile()
        self.process = subprocess.Popen(command, stdout=self.log_file, stderr=self.log_file, preexec_fn=pin)
        self.pid = self.process.pid
        try:
            self.await_until(self.is_ready, "did not start listening")
        except BaseException:
            self.stop()
            raise

    def is_ready(self):
        try:
            socket.create_connection(self.endpoint, 1).close()
            return True
        except OSError:
            return False

    def await_until(self, condition, timeout_message, timeout_s=READY_TIMEOUT_S):
        deadline = time.monotonic() + timeout_s
        while not condition():
            if self.process.poll() is not None:
                self.log_file.seek(0)
                output = self.log_file.read(2000).decode(errors="replace").strip()
                raise Failed(f"{shlex.join(self.command)} exited: {output}")
            if time.monotonic() > deadline:
                raise Failed(f"{shlex.join(self.command)} {timeout_message}")
            time.sleep(0.02)

    def log(self):
        """The output so far. Uses `pread` because the server shares the file offset."""
        return os.pread(self.log_file.fileno(), 1 << 24, 0).decode(errors="replace")

    def stop(self):
        self.process.terminate()
        try:
            self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


class Node(Process):
    """A ringcached node, which writes its ready file once it is serving."""

    def __init__(self, program, line, file):
        self.file = Path(file)
        super().__init__([*program, *line.split(), "--ready-file", str(file)])

    @functools.cached_property
    def ready_info(self):
        return json.loads(self.file.read_text())

    def is_ready(self):
        return self.file.exists()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def release_binary():
    """The path of the server in this tree's release build."""
    return str(Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release" / "ringcached")


def require_built(program):
    """Fails with build instructions if this program of the workspace is missing."""
    if not shutil.which(program):
        raise Failed(f"cannot find `{program}`; build it with `cargo build --release --workspace`")


def require_installed(*programs):
    for program in programs:
        if not shutil.which(program):
            raise Failed(f"cannot find `{program}`; install it and make sure that it is on the PATH")


def load_generator(server_command, path=None):
    """The load generator to run: `path` if given, or else the one in the same directory as the server."""
    if not path:
        # The command may start with a wrapper, such as `taskset`.
        programs = [found for found in map(shutil.which, server_command) if found]
        servers = [program for program in programs if Path(program).name.startswith("ringcached")]
        server = (servers or programs or server_command)[0]
        path = str(Path(server).absolute().with_name(LOAD_GENERATOR))
    require_built(path)
    return path


def memcached_user_flags():
    """The flags that memcached needs when started as root: it insists on a user to switch to."""
    return ["-u", "nobody"] if os.geteuid() == 0 else []


def bench(load, target, line, cores=None, error_share_max=0.01):
    """Runs `ringcached-bench load` once and returns its results. `target` names the server in messages."""
    command = [load, "load", "-o", "json", *shlex.split(line)]
    pin = (lambda: os.sched_setaffinity(0, cores)) if cores else None
    result = subprocess.run(command, capture_output=True, text=True, timeout=RUN_TIMEOUT_S, preexec_fn=pin, check=False)
    results = json.loads(result.stdout)["runs"][0] if result.stdout else None
    # A full memcached occasionally rejects a set as out of memory, so a few errors are always allowed.
    if results is None or results["errors"] > results["operations"] * error_share_max:
        raise Failed(f"{shlex.join(command)} against {target}: {result.stderr.strip()}")
    if results["errors"]:
        note(f"{target}: {results['errors']} of {results['operations']} requests failed")
    return results


def version(command):
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    lines = (result.stdout + result.stderr).strip().splitlines()
    return lines[0] if lines else command[0]


def merge_options(*lines):
    """Merges command lines. A later option overrides an earlier one."""
    options = {}
    for word in shlex.split(" ".join(lines)):
        if word.startswith("--"):
            name = word
            options[word] = []
        else:
            options[name].append(word)
    return shlex.join(word for name, values in options.items() for word in (name, *values))


def spread(values, digits=2):
    """Formats the values as "median (minimum to maximum)"."""
    low = min(values)
    middle = statistics.median(values)
    high = max(values)
    return f"{middle:.{digits}f} ({low:.{digits}f} to {high:.{digits}f})"


def table(title, columns, rows):
    print(f"\n### {title}\n")
    print("| " + " | ".join(columns) + " |")
    print("|" + "---|" * len(columns))
    for row in rows:
        print("| " + " | ".join(str(cell) for cell in row) + " |")
    sys.stdout.flush()


def note(text):
    print(f"{time.monotonic() - STARTED:6.1f} s  {text}", file=sys.stderr, flush=True)
