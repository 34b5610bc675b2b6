"""pylibmc, which wraps libmemcached: text and binary, pipelined, with SASL."""

import pylibmc
from values import BINARY, GUARDED_PORT, HOST, LARGE, PORT, UNICODE, same


def run(client, binary):
    for name, value in [("l1", "text"), ("l2", 17), ("l3", UNICODE), ("l4", LARGE), ("l5", BINARY)]:
        assert client.set(name, value), name
        same(client.get(name), value, name)
    same(client.set_multi({f"n{i}": i for i in range(100)}), [], "set_multi")
    same(len(client.get_multi([f"n{i}" for i in range(150)])), 100, "get_multi")
    client.set("c", 10)
    same(client.incr("c", 5), 15, "incr")
    same(client.decr("c", 3), 12, "decr")
    assert client.append("l1", "s"), "append"
    assert client.prepend("l1", "a "), "prepend"
    same(client.get("l1"), "a texts", "append and prepend")
    assert not client.add("l1", "x"), "add"
    assert client.replace("l1", "y"), "replace"
    # With the text protocol, libmemcached 1.1 hangs after TOUCHED, even against memcached.
    if binary:
        assert client.touch("l1", 100), "touch"
    assert client.delete("l1"), "delete"
    same(client.get("l1"), None, "after delete")
    assert not client.delete("l1"), "delete of a missing key"
    assert client.get_stats()[0][1], "stats"


def check_cas(client):
    client.set("t", "1")
    value, token = client.gets("t")
    same(value, "1", "gets")
    assert client.cas("t", "2", token), "cas"
    assert not client.cas("t", "3", token), "cas with a stale token"


def main():
    done = []
    for binary in (False, True):
        for behaviors in ({"cas": True}, {"cas": True, "tcp_nodelay": True}):
            client = pylibmc.Client([f"{HOST}:{PORT}"], binary=binary, behaviors=behaviors)
            run(client, binary)
            check_cas(client)
        done.append("binary" if binary else "text")
    done.append(check_sasl())
    print(", ".join(done))


def sasl_client(password):
    return pylibmc.Client(
        [f"{HOST}:{GUARDED_PORT}"], binary=True, username="user", password=password
    )


def check_sasl():
    if not pylibmc.support_sasl:
        return "no SASL in this build"
    try:
        sasl_client("secret").set("k", "1")
    except pylibmc.Error as error:
        # The packaged library has no plugin for any SASL mechanism, and fails before it sends credentials.
        if "FAILED TO SEND AUTHENTICATION" not in str(error):
            raise
        return "no SASL plugin"
    run(sasl_client("secret"), True)
    try:
        sasl_client("wrong").set("k", "1")
    except pylibmc.Error:
        return "SASL"
    raise AssertionError("a wrong password was accepted")


main()
