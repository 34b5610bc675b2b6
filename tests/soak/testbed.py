"""A cluster whose network can be partitioned, and whose clocks can be set."""

import itertools
import secrets
from pathlib import Path

from harness import Cluster, Failed, Host, network
from harness.process import output
from harness.script import require_installed

SETTLE_TIMEOUT_S = 120
STOP_TIMEOUT_S = 90
GRACE_S = 10
AMPLE_MEMORY_MIB = (256,)
# Proxies share their address with this script, so the firewall knows them by their group.
PROXY_GROUP = 11211


class Testbed(Cluster):
    """Gives each node an IP address and a wall clock of its own. Call `network.isolate` first.

    The nodes take turns with the sizes in `memory_mib`, and `seed` decides which keys they own.
    """

    def __init__(
        self,
        program,
        *flags,
        seed=1,
        memory_mib=AMPLE_MEMORY_MIB,
        has_warm_files=False,
        disks=None,
        folder=None,
    ):
        require_installed("iptables")
        self._faketime = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if not self._faketime:
            raise Failed("cannot find libfaketime; install it")
        if "statically linked" in output(["ldd", program]):
            raise Failed(
                f"{program} is static, so it would ignore the faults of clocks and disks; "
                "use the program that `cargo build --release` makes"
            )
        secret = f"seed = {seed}\nsecret = {secrets.token_hex(16)}\n"
        # The load of a soak would need only one worker.
        workers = ["--threads=2", "--extended=shuffle_connections_ms=50"]
        super().__init__(
            program, *workers, f"--grace={GRACE_S}s", *flags, folder=folder, secret=secret
        )
        self._numbers = itertools.count()
        self._memory_mib = itertools.cycle(memory_mib)
        self._has_warm_files = has_warm_files
        self._disks = disks

    def __exit__(self, *error):
        super().__exit__(*error)
        self.heal()

    def start(self, count):
        """Starts that many nodes at once, and waits until they have settled."""
        for node in [self.spawn() for _ in range(count)]:
            node.wait_until_serving()
        self.settle()

    def spawn(self):
        number = next(self._numbers)
        name = f"node-{number}"
        clock = self._clock_file(name)
        clock.write_text("+0")
        env = {
            "LD_PRELOAD": str(self._faketime),
            "FAKETIME_TIMESTAMP_FILE": str(clock),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DISABLE_SHM": "1",
        }
        flags = ["-m", next(self._memory_mib)]
        if self._has_warm_files:
            flags.append(f"--warm-file={self.warm_file(name)}")
        if self._disks:
            flash_flags, disk_env = self._disks.add(name)
            flags += flash_flags
            env |= disk_env | {"LD_PRELOAD": f"{self._faketime} {self._disks.library}"}
        return super().spawn(*flags, name=name, host=Host(f"127.0.1.{number + 1}"), env=env)

    def add_proxy(self):
        return super().add_proxy(group=PROXY_GROUP)

    def let_proxies_reach(self, nodes):
        """Drops the packets from the proxies to all other nodes."""
        network.cut_off_group(PROXY_GROUP, [node.host for node in self.nodes if node not in nodes])

    def settle(self):
        self.wait_until_settled(SETTLE_TIMEOUT_S)

    def replace(self, node):
        """Drains a node, and returns the one that joins in its place."""
        self.command(
            "drain", "--wait", f"--timeout={STOP_TIMEOUT_S}s", at=node, timeout_s=SETTLE_TIMEOUT_S
        )
        node.wait_for_exit(STOP_TIMEOUT_S)
        self.remove(node)
        if self._disks:
            self._disks.remove(node.name)
        return self.add()

    def drop_packets(self, sources, targets):
        sources, targets = (
            ",".join(node.host.ip for node in nodes) for nodes in (sources, targets)
        )
        output(["iptables", "-w", "-A", "INPUT", "-s", sources, "-d", targets, "-j", "DROP"])

    def split(self, sides):
        for side in sides:
            self.drop_packets(side, [node for node in self.nodes if node not in side])

    def heal(self):
        output(["iptables", "-w", "-F", "INPUT"])

    def set_clocks(self, nodes, offset_s):
        for node in nodes:
            # A node must never read half a file.
            draft = self.folder / "clock.new"
            draft.write_text(f"{offset_s:+}")
            draft.rename(self._clock_file(node.name))

    def warm_file(self, name):
        return self.folder / f"{name}.warm"

    def _clock_file(self, name):
        return self.folder / f"{name}.clock"
