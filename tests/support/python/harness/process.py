"""Starting, signalling and measuring programs."""

import os
import re
import shlex
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from .client import Client
from .script import TIMEOUT_S, Failed, wait_until

LOG_TAIL_LINES = 20


class Process:
    """A program in the background. The end of a `with` block kills it.

    Its output is appended to `log_file`, or else to a temporary file. `env` is added to our own
    environment, and other options go to `subprocess.Popen`.
    """

    def __init__(self, command, *, name=None, log_file=None, env=None, **options):
        self.name = name or Path(command[0]).name
        self._temporary_log = None if log_file else tempfile.NamedTemporaryFile()  # noqa: SIM115
        self.log_file = Path(log_file or self._temporary_log.name)
        self._command = command
        self._options = {"stdin": subprocess.DEVNULL, "env": os.environ | (env or {}), **options}
        self.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self, *arguments):
        """Starts the program again after it has exited, with these additional arguments."""
        command = [str(word) for word in (*self._command, *arguments)]
        with self.log_file.open("ab") as log:
            self._child = subprocess.Popen(command, stdout=log, stderr=log, **self._options)

    @property
    def pid(self):
        return self._child.pid

    @property
    def exit_code(self):
        """None while the process is running."""
        return self._child.poll()

    def is_running(self):
        return self.exit_code is None

    def check_running(self):
        if not self.is_running():
            raise self._exit_failure()

    def wait_until(self, what, holds, timeout_s=TIMEOUT_S):
        """Like the function of that name, but fails at once if the process exits."""

        def holds_while_running():
            self.check_running()
            return holds()

        wait_until(f"{self.name} {what}", holds_while_running, timeout_s)

    def wait_until_listening(self, address):
        def accepts():
            with Client(address):
                return True

        self.wait_until(f"listens on {address}", accepts)

    def wait_for_exit(self, timeout_s=TIMEOUT_S):
        """Fails unless the process exits with 0."""
        wait_until(f"{self.name} exits", lambda: not self.is_running(), timeout_s)
        if self.exit_code:
            raise self._exit_failure()

    def signal(self, number):
        self._child.send_signal(number)

    def stop(self, timeout_s=TIMEOUT_S):
        """Sends SIGTERM, and waits for a clean exit."""
        self.signal(signal.SIGTERM)
        self.wait_for_exit(timeout_s)

    def kill(self):
        self._child.kill()
        self._child.wait()

    def freeze(self):
        """Sends SIGSTOP, and waits for all threads to stop, because they run on for a moment."""

        def is_frozen():
            return all(stat.rsplit(") ", 1)[1][0] == "T" for stat in self._thread_files("stat"))

        self.signal(signal.SIGSTOP)
        self.wait_until("is frozen", is_frozen)

    def resume(self):
        self.signal(signal.SIGCONT)

    def log(self):
        return self.log_file.read_text(errors="replace")

    def cpu_s(self):
        """The CPU time so far, including that of threads that have ended."""
        # This is how clock_getcpuclockid(3), which Python lacks, names the clock of a process.
        return time.clock_gettime(~self.pid << 3 | 2)

    def rss_bytes(self):
        """None if the process has exited."""
        return self._memory_bytes("VmRSS")

    def peak_rss_bytes(self):
        return self._memory_bytes("VmHWM")

    def reset_peak_rss(self):
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def _memory_bytes(self, field):
        try:
            status = Path(f"/proc/{self.pid}/status").read_text()
        except OSError:
            return None
        found = re.search(rf"{field}:\s*(\d+) kB", status)
        return int(found[1]) * 1024 if found else None

    def _thread_files(self, name):
        return [file.read_text() for file in Path(f"/proc/{self.pid}/task").glob(f"*/{name}")]

    def _exit_failure(self):
        return Failed(f"{self.name} exited with code {self.exit_code}\n{tail(self.log_file)}")


def output(command, timeout_s=TIMEOUT_S, exit_codes=(0,), **options):
    """Runs a program to its end, and returns its stdout. Fails if it exits with another code."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(
            words, capture_output=True, text=True, timeout=timeout_s, check=False, **options
        )
    except subprocess.TimeoutExpired:
        raise Failed(f"`{shlex.join(words)}` did not finish within {timeout_s} s") from None
    if result.returncode not in exit_codes:
        raise Failed(f"`{shlex.join(words)}` failed:\n{result.stdout}{result.stderr}".strip())
    return result.stdout


def tail(log_file):
    return "\n".join(log_file.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:])
