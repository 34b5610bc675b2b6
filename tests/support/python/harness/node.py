"""One ringcached process."""

import http.client
import json
from contextlib import closing

from .client import REQUEST_TIMEOUT_S, Client
from .network import LOOPBACK
from .process import Process
from .script import TIMEOUT_S


class Node(Process):
    """A node with its ready file and its log in `folder`. Most scripts get theirs from a `Cluster`.

    With `host=None`, it gets no flags for its addresses, and listens where it does by default.
    """

    def __init__(self, program, *flags, name, folder, host=LOOPBACK, env=None):
        self.host = host
        self._ready_file = folder / f"{name}.ready"
        self._announced = {}
        command = host.command(program, *_listen_flags(host)) if host else [program]
        command += [f"--ready-file={self._ready_file}", *flags]
        super().__init__(command, name=name, log_file=folder / f"{name}.log", env=env)

    def start(self, *flags):
        self._ready_file.unlink(missing_ok=True)
        self._announced = {}
        super().start(*flags)

    @property
    def address(self):
        """HOST:PORT for clients. If the node picks its own ports, this waits until it serves."""
        return self._address("client")

    @property
    def peer(self):
        return self._address("peer")

    @property
    def admin(self):
        return self._address("admin")

    def is_serving(self):
        self.check_running()
        return self._ready_file.exists()

    def wait_until_serving(self, timeout_s=TIMEOUT_S):
        self.wait_until("serves", self.is_serving, timeout_s)
        self._announced = json.loads(self._ready_file.read_text())

    def connect(self, timeout_s=REQUEST_TIMEOUT_S):
        return Client(self.address, timeout_s)

    def stats(self, topic=""):
        with self.connect() as client:
            return client.stats(topic)

    def http_get(self, path):
        """The body of a page on the admin port, or None unless the status is 200."""
        with closing(http.client.HTTPConnection(self.admin, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == http.client.OK else None

    def rejoins(self):
        """How often the node has stalled or lost contact with its cluster, and joined it again."""
        return self.log().count("this node was out of contact")

    def _address(self, kind):
        if self.host and (port := getattr(self.host, f"{kind}_port")):
            return f"{self.host.ip}:{port}"
        if not self._announced:
            self.wait_until_serving()
        return self._announced[kind]


def _listen_flags(host):
    yield f"--listen=notls:{host.ip}"
    yield f"--port={host.client_port}"
    if host.peer_port is not None:
        yield f"--peer-listen={host.ip}:{host.peer_port}"
    if host.admin_port is not None:
        yield f"--admin-listen={host.ip}:{host.admin_port}"
