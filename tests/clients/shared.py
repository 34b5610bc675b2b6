"""Tests that clients can read each other's keys: shared.py CLIENT write|read SERVERS [WRITER...]

`write` stores this client's own keys. `read` prints how many of each writer's keys it
finds, and fails on a wrong value. SERVERS is a comma-separated list of HOST:PORT. With
several servers, the client distributes the keys with its default hashing.
"""

import asyncio
import os
import sys

KEYS = 60


def expected(writer, number):
    return f"{writer} wrote {number}".encode()


def parse_servers(text):
    return [
        (host, int(port)) for host, port in (address.rsplit(":", 1) for address in text.split(","))
    ]


def pymemcache(servers):
    from pymemcache.client.hash import HashClient

    client = HashClient(servers)
    return lambda key, value: client.set(key, value, noreply=False), client.get


def python_memcached(servers):
    import memcache

    client = memcache.Client([f"{host}:{port}" for host, port in servers])
    return client.set, client.get


def pylibmc(servers):
    import pylibmc

    client = pylibmc.Client([f"{host}:{port}" for host, port in servers])
    return client.set, client.get


def blocking(loop, function):
    return lambda *args: loop.run_until_complete(function(*args))


def aiomcache(servers):
    import aiomcache

    loop = asyncio.new_event_loop()
    ((host, port),) = servers  # aiomcache only supports a single server.
    client = aiomcache.Client(host, port)
    store = blocking(loop, client.set)
    fetch = blocking(loop, client.get)
    return lambda key, value: store(key.encode(), value), lambda key: fetch(key.encode())


def emcache(servers):
    import emcache

    loop = asyncio.new_event_loop()
    addresses = [emcache.MemcachedHostAddress(host, port) for host, port in servers]
    client = loop.run_until_complete(emcache.create_client(addresses, timeout=10.0))

    async def store(key, value):
        await client.set(key.encode(), value)
        return True

    async def fetch(key):
        item = await client.get(key.encode())
        return item and item.value

    return blocking(loop, store), blocking(loop, fetch)


def count_found(fetch, writer):
    count = 0
    for number in range(KEYS):
        value = fetch(f"shared-{writer}-{number}")
        value = value.encode() if isinstance(value, str) else value
        if value is not None:
            assert value == expected(writer, number), f"{writer}, {number}: {value!r}"
            count += 1
    return count


def main():
    name, action, servers, *writers = sys.argv[1:]
    store, fetch = globals()[name.replace("-", "_")](parse_servers(servers))
    if action == "write":
        for number in range(KEYS):
            assert store(f"shared-{name}-{number}", expected(name, number)), f"set {number}"
    for writer in writers:
        print(name, writer, count_found(fetch, writer), KEYS)


main()
# Exit immediately, because the async clients print warnings when their event loops are torn down.
sys.stdout.flush()
os._exit(0)
