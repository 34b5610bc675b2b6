"""Separate hosts on one machine: network namespaces on a bridge, with packets of 1,500 bytes.

Loopback carries packets of 64 KiB, which hides most of what a large value costs on a real network.
"""

import os
import subprocess
import sys

from measure import require_installed

MTU = 1500
INSIDE = "RINGCACHED_BENCH_HOSTS"


class Host:
    """A network namespace with one address on the bridge."""

    def __init__(self, number):
        self._name = f"host{number}"
        self.address = f"10.0.0.{number + 10}"
        ip(f"netns add {self._name}")
        ip(f"link add {self._name} mtu {MTU} type veth peer name eth0 mtu {MTU} netns {self._name}")
        ip(f"link set {self._name} master bridge0 up")
        ip(f"-n {self._name} address add {self.address}/24 dev eth0")
        ip(f"-n {self._name} link set eth0 up")
        ip(f"-n {self._name} link set lo up")

    def command(self, words):
        """The command line that runs `words` on this host. The process ID is that of the program itself."""
        return ["ip", "netns", "exec", self._name, *words]


def isolate():
    """Restarts this script in namespaces of its own, so that it leaves nothing behind and finds all ports free."""
    if os.environ.get(INSIDE):
        return
    require_installed("unshare", "ip")
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    command = ["unshare", "--net", "--mount", *as_root, sys.executable, *sys.argv]
    os.execvpe("unshare", command, {**os.environ, INSIDE: "1"})


def create(count):
    """Creates hosts that the script reaches over the same bridge. Call `isolate` first."""
    # `ip netns` keeps its names in /run, where they would outlive the script.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    ip("link set lo up")
    ip("link add bridge0 type bridge")
    ip("address add 10.0.0.1/24 dev bridge0")
    ip("link set bridge0 up")
    return [Host(number) for number in range(count)]


def ip(line):
    subprocess.run(["ip", *line.split()], check=True)
