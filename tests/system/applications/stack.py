"""What a web application runs on in these tests: cache servers and PHP."""

import signal
from pathlib import Path

from harness import docs, sandbox
from harness.sandbox import TIMEOUT_S, host, wait_until

WEB_ADDRESS = "127.0.0.1:8080"


def start_php(folder):
    command = ["php", "-q", "-d", "opcache.enable_cli=1", "-S", WEB_ADDRESS, "-t", folder]
    sandbox.spawn("php", *command, env={"PHP_CLI_SERVER_WORKERS": "3"}).wait_until_listening(
        WEB_ADDRESS
    )


class Servers:
    """Cache servers, of which number N is at 10.0.0.N. The first three are running."""

    def __init__(self):
        self.members = {}
        self.add(1, 2, 3)

    def add(self, *numbers):
        self.members |= {number: self._spawn(number) for number in numbers}
        for number in numbers:
            self._wait_until_ready(number)
        self._publish_members()

    def restart(self, number):
        self.members[number].stop(TIMEOUT_S)
        self.start(number)

    def resume(self, number):
        self.members[number].resume()
        self._wait_until_ready(number)


class BalancedCluster(Servers):
    """ringcached nodes behind HAProxy, run as docs/deploy.md says."""

    def __init__(self, program):
        self._cluster = sandbox.new_cluster("nodes", program)
        self._haproxy = None
        super().__init__()

    def start(self, number):
        self._cluster.restart(self.members[number], TIMEOUT_S)
        self._wait_until_ready(number)

    def restart(self, number):
        self._wait_for_probe(number, "/safe-to-stop")
        super().restart(number)

    def remove(self, number):
        node = self.members.pop(number)
        self._cluster.command("drain", "--wait", at=node, timeout_s=TIMEOUT_S)
        node.wait_for_exit(TIMEOUT_S)
        self._cluster.remove(node)
        self._publish_members()

    def _spawn(self, number):
        return self._cluster.spawn(name=f"cache-{number}", host=host(number))

    def _wait_until_ready(self, number):
        self._wait_for_probe(number, "/readyz")

    def _wait_for_probe(self, number, path):
        node = self.members[number]
        node.wait_until(f"passes {path}", lambda: node.http_get(path) is not None, TIMEOUT_S)

    def _publish_members(self):
        """Reloads HAProxy as systemd would."""
        Path("haproxy.cfg").write_text(docs.haproxy_config(self._cluster.nodes))

        def loads():
            return self._haproxy.log().count("Loading success")

        if self._haproxy:
            before = loads()
            self._haproxy.signal(signal.SIGUSR2)
        else:
            before = 0
            self._haproxy = sandbox.spawn("haproxy", "haproxy", "-W", "-f", "haproxy.cfg")
        wait_until("HAProxy has loaded its configuration", lambda: loads() > before)


class MemcachedPool(Servers):
    """The usual alternative: memcached servers, and a list of them that the application reads."""

    LIST = "servers.txt"

    def start(self, number):
        self.members[number].start()
        self._wait_until_ready(number)

    def remove(self, number):
        server = self.members.pop(number)
        self._publish_members()
        server.stop(TIMEOUT_S)

    def _spawn(self, number):
        return sandbox.start_memcached(number)

    def _wait_until_ready(self, number):
        self.members[number].wait_until_listening(host(number).address)

    def _publish_members(self):
        draft = Path(f"{self.LIST}.new")
        draft.write_text("".join(f"{host(number).address}\n" for number in self.members))
        draft.rename(self.LIST)
