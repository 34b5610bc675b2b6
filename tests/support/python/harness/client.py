"""A blocking client for memcached's text and meta protocols. It never retries or reconnects."""

import itertools
import socket
from typing import NamedTuple

# Longer than the 5 s after which a node returns an error itself.
REQUEST_TIMEOUT_S = 6
# Few enough that neither side blocks on a full socket while the other is still sending.
PIPELINE_DEPTH = 500
ERRORS = ("ERROR", "CLIENT_ERROR", "SERVER_ERROR")
# One character for each byte, so that a string can hold any value and `len` gives its size.
ENCODING = "latin-1"


class ServerError(Exception):
    """The server answered with this line instead of a result. The connection is still usable."""


class Reply(NamedTuple):
    """A line, and the value that follows it if it starts with `VA` or `VALUE`."""

    line: str
    value: str | None = None

    @property
    def words(self):
        return self.line.split()


class Item(NamedTuple):
    value: str
    cas: int | None


class Client:
    """A connection to HOST:PORT. Requests and replies are strings without the final line break.

    After an `OSError`, the request may or may not have been executed, and the client must be closed.
    """

    def __init__(self, address, timeout_s=REQUEST_TIMEOUT_S, connect_timeout_s=None):
        self.address = address
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)), connect_timeout_s or timeout_s)
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self._reader.close()
        self._socket.close()

    def fileno(self):
        return self._socket.fileno()

    def send(self, *requests):
        self._socket.sendall("\r\n".join([*requests, ""]).encode(ENCODING))

    def receive(self):
        """The next reply, even if it is an error."""
        line = _decode(self._reader.readline())
        match line.split():
            case ["VA", size, *_] | ["VALUE", _, _, size, *_]:
                return Reply(line, _decode(self._reader.read(int(size) + 2)))
        return Reply(line)

    def pipeline(self, requests):
        """Sends requests that have one reply each. Returns the replies, including errors."""
        replies = []
        for batch in _batches(requests):
            self.send(*batch)
            replies += [self.receive() for _ in batch]
        return replies

    def ask(self, request):
        """Returns a reply of one line. Like all methods below, it raises `ServerError` for an error."""
        self.send(request)
        return self._receive_result().line

    def store(self, verb, key, value, ttl=0, cas=None):
        """Sends `set`, `add`, `cas` or the like, and returns the reply."""
        token = "" if cas is None else f" {cas}"
        return self.ask(f"{verb} {key} 0 {ttl} {len(value)}{token}\r\n{value}")

    def set(self, key, value, ttl=0):
        if (reply := self.store("set", key, value, ttl)) != "STORED":
            raise ServerError(reply)

    def set_many(self, items):
        """Stores pairs of a key and a value, in pipelines."""
        for batch in _batches(items):
            self.send(*(f"ms {key} {len(value)} q\r\n{value}" for key, value in batch), "mn")
            if failures := list(iter(self.receive, Reply("MN"))):
                raise ServerError(failures[0].line)

    def retrieve(self, verb, keys):
        """Sends `get`, `gets`, `gats 10` or the like, and returns the items that it finds by key."""
        items = {}
        for reply in self._ask_until_end(f"{verb} {' '.join(keys)}"):
            if reply.value is None:
                raise ConnectionError(f"malformed reply: {reply.line}")
            _, key, _, _, *cas = reply.words
            items[key] = Item(reply.value, int(cas[0]) if cas else None)
        return items

    def get(self, key):
        return self.get_many([key]).get(key)

    def get_many(self, keys):
        return {key: item.value for key, item in self.retrieve("get", keys).items()}

    def stats(self, topic=""):
        replies = self._ask_until_end(f"stats {topic}".strip())
        return {reply.words[1]: " ".join(reply.words[2:]) for reply in replies}

    def _ask_until_end(self, request):
        self.send(request)
        return iter(self._receive_result, Reply("END"))

    def _receive_result(self):
        reply = self.receive()
        if reply.line.startswith(ERRORS):
            raise ServerError(reply.line)
        return reply


def _decode(data):
    if not data.endswith(b"\r\n"):
        raise ConnectionError("the server closed the connection")
    return data[:-2].decode(ENCODING)


def _batches(items):
    items = iter(items)
    while batch := list(itertools.islice(items, PIPELINE_DEPTH)):
        yield batch
