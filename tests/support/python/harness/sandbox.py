"""A private network with the addresses that the docs use, so that their files work unchanged."""

import functools
import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

from . import network, script
from .cluster import Cluster
from .process import Process, tail

# Longer than anything here takes on a busy machine.
TIMEOUT_S = 120

wait_until = functools.partial(script.wait_until, timeout_s=TIMEOUT_S, interval_s=0.05)


@contextmanager
def enter():
    """Runs the block in that network and an empty folder, and prints all logs if it fails.

    Nothing needs to be stopped, because all processes end with the script.
    """
    network.isolate()
    network.ip("address add 10.0.0.1/24 dev lo")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        os.chdir(folder)
        os.environ["TMPDIR"] = folder
        try:
            yield
        except Exception:
            for log in sorted(Path().rglob("*.log")):
                print(f"-- {log}\n{tail(log)}")
            raise


def host(number):
    return network.Host(f"10.0.0.{number}")


def spawn(name, *command, **options):
    return Process(command, name=name, log_file=f"{name}.log", **options)


def start_memcached(number, *flags):
    process = spawn(
        f"memcached-{number}", "memcached", "-u", "nobody", "-l", host(number).ip, *flags
    )
    process.wait_until_listening(host(number).address)
    return process


def new_cluster(name, program, *flags):
    Path(name).mkdir()
    return Cluster(program, *flags, folder=name)
