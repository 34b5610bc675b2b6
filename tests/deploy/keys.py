"""The client of the deployment tests: keys.py fill|check|load HOST:PORT...

    fill    stores all keys
    check   reads all keys, as `fill` has stored them
    load    reads and overwrites them until it gets SIGTERM, and then reads all of them again

It exits with 1 if a read misses or returns an old value, or if a request fails at every attempt.
"""

import contextlib
import itertools
import signal
import socket
import sys
import time

KEYS = 10_000
# A node that stops closes its connections, so a client has to send some requests again.
ATTEMPTS = 3
CONNECT_TIMEOUT_S = 1
REPLY_TIMEOUT_S = 6
# Load balancers choose a node for each connection, so new connections reach all nodes.
REQUESTS_PER_CONNECTION = 50
READS_PER_WRITE = 3
LOAD_PAUSE_S = 0.005


class Client:
    def __init__(self, addresses):
        self.addresses = itertools.cycle(address.split(":") for address in addresses)
        self.stream = None
        self.versions = [0] * KEYS
        self.requests = 0
        self.repeated = 0
        self.slowest_s = 0
        self.wrong_reads = []

    def write(self, key):
        self.ask(f"ms key{key} 8\r\n{self.versions[key]:08}\r\n")

    def overwrite(self, key):
        self.versions[key] += 1
        self.write(key)

    def read(self, key):
        value = self.ask(f"mg key{key} v\r\n")
        if value != f"{self.versions[key]:08}":
            self.wrong_reads.append(f"{time.strftime('%X')} key{key}: {value or 'a miss'}")

    def ask(self, request):
        """Returns the value in the reply, if it has one."""
        self.requests += 1
        if self.requests % REQUESTS_PER_CONNECTION == 0:
            self.disconnect()
        started = time.monotonic()
        errors = []
        while len(errors) < ATTEMPTS:
            try:
                value = self.exchange(request)
            except OSError as error:
                errors.append(error)
                self.disconnect()
                continue
            self.repeated += bool(errors)
            self.slowest_s = max(self.slowest_s, time.monotonic() - started)
            return value
        sys.exit(f"{time.strftime('%X')} {request!r} failed: {errors}")

    def exchange(self, request):
        if not self.stream:
            with socket.create_connection(next(self.addresses), CONNECT_TIMEOUT_S) as connection:
                connection.settimeout(REPLY_TIMEOUT_S)
                self.stream = connection.makefile("rwb")
        self.stream.write(request.encode())
        self.stream.flush()
        match self.stream.readline().decode().split():
            case ["HD" | "EN"]:
                return None
            case ["VA", _]:
                return self.stream.readline().decode().strip()
            case reply:
                raise ConnectionError(" ".join(reply) or "the connection was closed")

    def disconnect(self):
        # Closing tries once more to send a request that has failed.
        with contextlib.suppress(OSError):
            if self.stream:
                self.stream.close()
        self.stream = None


def fill(client):
    for key in range(KEYS):
        client.write(key)


def check(client):
    for key in range(KEYS):
        client.read(key)


def load(client):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    for key in itertools.cycle(range(KEYS)):
        client.read(key)
        if key % READS_PER_WRITE == 0:
            client.overwrite(key)
        if signal.sigtimedwait([signal.SIGTERM], LOAD_PAUSE_S):
            break
    summary = f"{client.requests:,} requests, {client.repeated} sent again, the slowest took {client.slowest_s:.2f} s"
    check(client)
    print(f"   {summary}; {len(client.wrong_reads)} misses or old values")


def main():
    client = Client(sys.argv[2:])
    {"fill": fill, "check": check, "load": load}[sys.argv[1]](client)
    if client.wrong_reads:
        sys.exit(f"{len(client.wrong_reads)} wrong reads, starting with: {client.wrong_reads[:10]}")


main()
