#!/usr/bin/env python3
"""Moves in from memcached servers, and links two regions, with the files and commands of the guides.

Needs root, memcached and openssl. Each scenario runs in a network of its own.
"""

import argparse
import asyncio
import json
import multiprocessing
import os
import random
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "applications"))
import stack

MOVE_GUIDE = "docs/guides/move-from-memcached.md"
REGIONS_GUIDE = "docs/guides/regions.md"
OLD_FLEET = [11, 12, 13]
US = [1, 2, 3]
EU = [21, 22, 23]
TLS_PORT = 11212
BATCH = 500
arguments = None


class Client:
    """A connection to the server at 10.0.0.NUMBER."""

    def __init__(self, number):
        self.socket = socket.create_connection((f"10.0.0.{number}", stack.CACHE_PORT), stack.PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def ask_all(self, requests):
        """The words of each reply. The value of a `VA` is its last word."""
        replies = []
        for start in range(0, len(requests), BATCH):
            batch = requests[start : start + BATCH]
            self.socket.sendall("".join(f"{request}\r\n" for request in batch).encode())
            for _ in batch:
                words = self.file.readline().decode().split()
                if words[0] == "VA":
                    words.append(self.file.read(int(words[1]) + 2)[:-2].decode())
                replies.append(words)
        return replies

    def ask(self, request):
        return " ".join(self.ask_all([request])[0])

    def set_all(self, items):
        assert all(reply == ["HD"] for reply in self.ask_all([write(*item) for item in items]))

    def values(self, keys):
        return [reply[-1] if reply[0] == "VA" else None for reply in self.ask_all([f"mg {key} v" for key in keys])]


def write(key, value, flags=""):
    return f"ms {key} {len(value)} {flags}\r\n{value}"


def private_file(name, text):
    Path(name).touch(0o600)
    Path(name).write_text(text)


def command(*words, **options):
    return subprocess.run([arguments.ringcached, *words], capture_output=True, text=True, **options)


class Region:
    """The nodes of one cluster. Number N is at 10.0.0.N."""

    def __init__(self, name, numbers, remotes, *flags):
        self.name = name
        self.numbers = numbers
        self.flags = flags
        self.processes = {}
        private_file(f"{name}.secret", command("secret", "new").stdout)
        private_file(f"{name}.toml", remotes)
        self.start(*numbers)

    def start(self, *numbers):
        for number in numbers:
            host = f"10.0.0.{number}"
            flags = [flag.replace("HOST", host) for flag in self.flags]
            flags += [f"--join=10.0.0.{other}:7946" for other in self.numbers if other != number]
            flags += [f"--listen=notls:{host}:{stack.CACHE_PORT}", f"--peer-listen={host}:7946", "--threads=1"]
            flags += [f"--admin-listen={host}:{stack.ADMIN_PORT}", f"--secret-file={self.name}.secret"]
            flags += [f"--remotes={self.name}.toml", f"--node-id=cache-{number}", "--memory=1g"]
            self.processes[number] = stack.spawn(f"cache-{number}", arguments.ringcached, *flags)
        for number in numbers:
            stack.wait_until(f"cache-{number} is ready", lambda: self.operate("ready", number).returncode == 0)

    def end(self, number, how):
        process = self.processes.pop(number)
        process.send_signal(how)
        process.wait(stack.PATIENCE_S)

    def operate(self, name, number, *words):
        return command(name, f"--admin=10.0.0.{number}:{stack.ADMIN_PORT}", f"--secret-file={self.name}.secret", *words)

    def reload(self, remotes):
        private_file(f"{self.name}.toml", remotes)
        for number in self.processes:
            reloaded = self.operate("reload", number)
            assert reloaded.returncode == 0, reloaded.stderr

    def status(self, *words):
        return self.operate("status", min(self.processes), *words).stdout

    def remotes(self):
        return json.loads(self.status("-o", "json"))["remotes"]

    def wait_for_status(self, text):
        stack.wait_until(f"the status of {self.name} says: {text}", lambda: text in self.status())

    def wait_until_delivered(self):
        def is_delivered():
            return all(remote["backlog"] == 0 and not remote["error"] for remote in self.remotes())

        stack.wait_until(f"{self.name} has no backlog", is_delivered)


def start_memcached(number, *flags):
    host = f"10.0.0.{number}"
    process = stack.spawn(f"old-{number}", "memcached", "-u", "nobody", "-l", host, "-m", "512", "-t", "1", *flags)
    stack.wait_until("memcached listens", lambda: stack.is_listening(host, stack.CACHE_PORT))
    return process


def fleet_file(reads_through):
    [text] = stack.code_blocks(MOVE_GUIDE, "toml")
    # A busy test machine needs more time than a real fleet.
    return text + 'read-through-timeout = "1s"\n' if reads_through else text.replace("= true", "= false")


def import_command():
    [line] = [block for block in stack.code_blocks(MOVE_GUIDE, "sh") if "import" in block]
    return shlex.split(line.replace("\\\n", ""))[1:]


def old_item(number):
    """A key, its value, its flags and its TTL. A few values are large, and a third never expire."""
    size = 200_000 if number % 5000 == 1 else 100
    return f"item:{number}", f"old{number}".ljust(size, "."), number % 1000, [0, 5000, 9000][number // 3 % 3]


def fill_old_fleet(count):
    for at, server in enumerate(OLD_FLEET):
        start_memcached(server)
        items = map(old_item, range(at, count, len(OLD_FLEET)))
        Client(server).set_all([(key, value, f"F{flags} T{ttl}") for key, value, flags, ttl in items])


def change_items(node, numbers, is_over):
    """Writes and deletes until told to stop, and reads each change back. Returns the last value of each key."""
    client = Client(node)
    latest = {}
    while not is_over.wait(0.005):
        for number in random.choices(numbers, k=10):
            key = f"item:{number}"
            assert key not in latest or client.values([key]) == [latest[key]], f"{key} went back"
            latest[key] = random.choice([None, f"new{random.random()}"])
            assert client.ask(write(key, latest[key]) if latest[key] else f"md {key}") in ("HD", "NF")
    return latest


def scenario_import():
    count = arguments.items
    filled_at = time.monotonic()
    fill_old_fleet(count)
    cluster = Region("new", US, fleet_file(reads_through=False))
    is_over = threading.Event()
    latest = {}
    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(change_items, node, range(node, count, 10), is_over) for node in US]
        try:
            stack.wait_until("clients write", lambda: cluster.remotes()[0]["delivered"] > 100)
            imported = command(*import_command())
        finally:
            is_over.set()
        for client in clients:
            latest |= client.result()
    print(imported.stdout + imported.stderr)
    assert imported.returncode == 0 and "note:" not in imported.stderr

    replies = Client(2).ask_all([f"mg item:{number} f t v" for number in range(count)])
    age_s = time.monotonic() - filled_at + 2
    for number, reply in enumerate(replies):
        key, value, flags, ttl = old_item(number)
        if key in latest:
            assert (reply[-1] if reply[0] == "VA" else None) == latest[key], f"an old value of {key} has won"
        else:
            assert reply[0] == "VA" and reply[-1] == value and reply[2] == f"f{flags}", f"{key}: {reply[:4]}"
            left_s = int(reply[3][1:])
            assert ttl - age_s <= left_s <= ttl + 2 if ttl else left_s == -1, f"{key} has {left_s} of {ttl} s"
    cluster.wait_until_delivered()
    for server in OLD_FLEET:
        assert not any(Client(server).values(latest)), "the old fleet has a stale value"
    assert Client(OLD_FLEET[0]).values(["item:0"]) == [old_item(0)[1]], "the way back is closed"
    print(f"{count} items, of which clients changed {len(latest)}")


def serve_garbage(number, reply):
    listener = socket.create_server((f"10.0.0.{number}", stack.CACHE_PORT))

    def serve():
        while True:
            with listener.accept()[0] as connection:
                try:
                    connection.sendall(reply)
                    while True:
                        connection.sendall(b"x" * 65536)
                except OSError:
                    pass

    threading.Thread(target=serve, daemon=True).start()


def scenario_resume():
    count = 6000
    fill_old_fleet(count)
    Region("new", [1], "", "-I", "100k")
    client = Client(1)
    slow = subprocess.Popen([arguments.ringcached, *import_command(), "--rate=500"], stderr=subprocess.DEVNULL)
    stack.wait_until("items arrive", lambda: any(client.values(f"item:{number}" for number in range(0, count, 7))))
    slow.kill()
    slow.wait()
    missing = [number for number in range(2, count) if number % 5000 != 1 and not client.values([f"item:{number}"])[0]]
    assert missing, "the import was not throttled"
    assert client.ask(f"md item:{missing[0]}") == "NF"
    resumed = command(*import_command(), "-o", "json")
    total = json.loads(resumed.stdout)["total"]
    assert "Resuming" in resumed.stderr and total["unfit"] == 2 and total["superseded"] > 1, resumed
    assert client.values(f"item:{number}" for number in missing[:2]) == [None, old_item(missing[1])[1]]
    assert not list(Path().glob("import.json*"))

    Region("next", EU, "")
    assert command("import", "--from=10.0.0.1:11211", "--server=10.0.0.21:11211").returncode == 0
    assert client.ask("flush_all") == "OK"
    back = command("import", "--from=10.0.0.22:11211", "--server=10.0.0.1:11211", "-o", "json")
    assert json.loads(back.stdout)["total"]["imported"] == count - 3, back

    start_memcached(14, "-X")
    private_file("users", "app:right\n")
    os.chmod("users", 0o644)
    os.chmod(".", 0o755)
    start_memcached(15, "-Y", str(Path("users").resolve()))
    private_file("wrong", "wrong")
    serve_garbage(16, b"VA 1000000000\r\n")
    for source, flags, expected in [
        (14, [], "read-through = true"),
        (15, [], "add --from-user"),
        (15, ["--from-user=app", "--from-password-file=wrong"], "authentication failure"),
        (16, [], "invalid reply"),
        (17, [], "refused"),
    ]:
        failed = command("import", f"--from=10.0.0.{source}:11211", "--server=10.0.0.1:11211", *flags)
        assert failed.returncode != 0 and expected in failed.stderr, failed


def scenario_read_through():
    old = [start_memcached(server, "-X") for server in OLD_FLEET]
    for name, numbers in [("cluster", US), ("alone", [4])]:
        cluster = Region(name, numbers, fleet_file(reads_through=True))
        client = Client(numbers[-1])
        for server in OLD_FLEET:
            Client(server).set_all([(f"{name}:{server}:{number}", "7", "F5 T900") for number in range(100)])
            stack.wait_until("lookups work", lambda: client.values([f"{name}:{server}:99"]) == ["7"])
        for number in range(0, 90, 6):
            keys = [f"{name}:{OLD_FLEET[number // 6 % 3]}:{number + at}" for at in range(6)]
            requests = [f"mg {keys[0]} f v", f"ma {keys[1]} v", write(keys[2], "8", "ME"), write(keys[3], "8", "MA")]
            requests += [f"md {keys[4]}", f"touch {keys[5]} 100"]
            assert [reply[0] for reply in client.ask_all(requests)][:4] == ["VA", "VA", "NS", "HD"]
            assert client.values(keys) == ["7", "8", "7", "78", None, "7"]
            assert client.ask(f"mg {keys[0]} f t").split()[1] == "f5"
            assert 800 < int(client.ask(f"mg {keys[0]} t")[4:]) <= 901
        cluster.wait_until_delivered()
        assert Client(11).values(f"{name}:11:{number}" for number in range(6)) == ["7", None, "7", None, None, None]
        Client(11).set_all([(f"{name}:orphan", "1")])
        Client(12).set_all([(f"{name}:orphan", "2")])
        assert client.values([f"{name}:orphan"]) == [None]

    # One read waits for a stalled server, and no later one does.
    old[0].send_signal(signal.SIGSTOP)
    stack.wait_until("memcached stalls", lambda: Path(f"/proc/{old[0].pid}/stat").read_text().split()[2] == "T")
    began = time.monotonic()
    assert [client.values([f"none:{number}"]) for number in range(30)] == [[None]] * 30
    assert client.values(["alone:12:98"]) == ["7"] and time.monotonic() - began < 10
    old[0].send_signal(signal.SIGCONT)
    stack.wait_until("it is asked again", lambda: client.values(["alone:11:98"]) == ["7"])

    serve_garbage(16, b"VA 1000000000\r\n")
    for server, expected in [(16, "does not speak"), (17, "cannot be reached"), (4, "cannot be its own remote")]:
        cluster.reload(f'[fleets.old]\nservers = ["10.0.0.{server}:11211"]\nread-through = true\n')
        cluster.wait_for_status(expected)
        assert client.ask_all([write("key", "1"), "mg key v", "mg other v"]) == [["HD"], ["VA", "1", "1"], ["EN"]]
    private_file("alone.toml", "[fleets.old]\nserver = 1\n")
    assert "line 2: unknown field `server`" in cluster.operate("reload", 4).stderr


class Ocean:
    """Forwards the TLS port of 10.0.0.(100 + N) to that of node N with a delay, or holds everything back."""

    def __init__(self, delay_s):
        self.delay_s = delay_s
        self.is_cut = False
        threading.Thread(target=asyncio.run, args=(self.serve(),), daemon=True).start()

    async def serve(self):
        for number in US + EU:
            await asyncio.start_server(self.connect, f"10.0.0.{100 + number}", TLS_PORT)
        await asyncio.Event().wait()

    async def connect(self, reader, writer):
        number = int(writer.get_extra_info("sockname")[0].split(".")[3]) - 100
        try:
            far_reader, far_writer = await asyncio.open_connection(f"10.0.0.{number}", TLS_PORT)
            await asyncio.gather(self.carry(reader, far_writer), self.carry(far_reader, writer))
        except OSError:
            writer.close()

    async def carry(self, reader, writer):
        call_later = asyncio.get_running_loop().call_later
        has_lost_bytes = False
        while data := await reader.read(1 << 16):
            has_lost_bytes |= self.is_cut
            if not has_lost_bytes:
                call_later(self.delay_s, writer.write, data)
            elif not self.is_cut:
                break
        call_later(self.delay_s, writer.close)


def region_file(name, other, numbers, more=""):
    text = stack.code_blocks(REGIONS_GUIDE, "toml")[1]
    servers = json.dumps([f"10.0.0.{100 + number}:{TLS_PORT}" for number in numbers])
    text = text.replace('["cache.eu.example.com:11212"]', servers).replace("/etc/ringcached/", "")
    return text.replace('name = "us"', f'name = "{name}"').replace("regions.eu", f"regions.{other}") + more


def start_regions(us_more="", eu_more=""):
    names = ",".join(f"IP:10.0.0.{100 + number}" for number in US + EU)
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out regions-ca.pem"
    extensions = f"-subj /CN=cache -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    subprocess.run(f"{request} {extensions}".split(), check=True, capture_output=True)
    password = command("hash-password", input="a long random password").stdout.strip()
    private_file("users.toml", stack.code_blocks(REGIONS_GUIDE, "toml")[0].replace("$argon2id$...", password))
    flags = ["--tls-cert=regions-ca.pem", "--tls-key=key.pem", f"--listen=HOST:{TLS_PORT}", "--auth-file=users.toml"]
    ocean = Ocean(0.05)
    us = Region("us", US, region_file("us", "eu", EU, us_more), *flags)
    eu = Region("eu", EU, region_file("eu", "us", US, eu_more), *flags)
    for region in us, eu:
        stack.wait_until("the regions hear each other", lambda: region.remotes()[0]["inbound_lag_s"] is not None)
    return us, eu, ocean


def wait_until_gone(client, keys):
    stack.wait_until("the keys are invalidated", lambda: not any(client.values(keys)))


def scenario_regions():
    us, eu, ocean = start_regions(us_more='invalidate-on = "overwrites"\n')
    here = Client(1)
    there = Client(21)
    keys = [f"user:{number}" for number in range(4000)]
    for client in there, here:
        client.set_all([(key, "old") for key in [*keys, "local:1", "user:same", "user:kept"]])
    # Neither a refill, nor a key without the prefix, nor an invalidation from there travels.
    here.ask_all([write("user:same", "old"), "md local:1", write(keys[0], "new"), f"md {keys[1]}"])
    wait_until_gone(there, keys[:2])
    there.set_all([(keys[0], "new"), ("user:kept", "other")])
    for region in us, eu:
        region.wait_until_delivered()
    assert there.values(["user:same", "local:1", keys[0]]) == ["old", "old", "new"]
    assert here.values([keys[0], "user:kept"]) == ["new", "old"]
    assert [region.remotes()[0]["delivered"] for region in (us, eu)] == [2, 0]

    ocean.is_cut = True
    cut_at = time.monotonic()
    here.ask_all([f"md {key}" for key in keys[2:1000]])
    there.ask_all([f"md {key}" for key in keys[1000:2000]])
    us.end(3, signal.SIGKILL)
    us.wait_for_status("cache-3 is down")
    assert all(reply == ["HD"] for reply in here.ask_all([f"md {key}" for key in keys[2000:3000]]))
    us.wait_for_status("and may serve stale values")
    stack.wait_until("the link was cut for long enough", lambda: time.monotonic() - cut_at >= arguments.cut_s)
    print(us.status())
    assert all(there.values(keys[2:1000])), "the link was not cut"
    ocean.is_cut = False
    for region in us, eu:
        region.wait_until_delivered()
    for client in map(Client, [1, 2, *EU]):
        assert not any(client.values(keys[1:3000])), "a region serves what the other has invalidated"
        assert client.values(keys[3000:]) == ["old"] * 1000, "a region was flushed"

    eu.reload(region_file("eu", "us", [1, 2]).replace("a long random", "a wrong"))
    eu.wait_for_status("authentication failure")


def scenario_losses():
    us, eu, ocean = start_regions()
    here = Client(1)
    there = Client(21)
    keys = [f"user:{number}" for number in range(100)]

    def expect_drop(cause):
        there.set_all([(key, "old") for key in [*keys, "local:1"]])
        cause()
        for number in EU:
            wait_until_gone(Client(number), keys)
        assert there.values(["local:1"]) == ["old"], "keys that are not shared were dropped"
        ocean.is_cut = False
        us.wait_until_delivered()

    def flush():
        here.set_all([("user:0", "old")])
        assert here.ask("flush_all") == "OK"

    def overflow():
        us.reload('queue-limit = "64k"\n' + region_file("us", "eu", EU))
        ocean.is_cut = True
        here.ask_all([f"md user:other:{number}" for number in range(6000)])
        assert us.remotes()[0]["owes_flush"]
        ocean.is_cut = False

    def silence():
        eu.reload(region_file("eu", "us", US, 'max-lag = "5s"\n'))
        ocean.is_cut = True

    for cause in flush, overflow, silence:
        expect_drop(cause)
    assert eu.remotes()[0]["flushes"] == 0, "a flush went back"


def scenario_prefix():
    start_memcached(11)
    start_memcached(12, "-X")
    start_memcached(13)
    eu = Region("eu", [21], '[fleets.old]\nservers = ["10.0.0.13:11211"]\n')
    link = 'name = "us"\n[regions.eu]\nservers = ["10.0.0.21:11211"]\ninsecure = true\nkey-prefixes = ["a:shared:", "b:"]\n'
    us = Region("us", US, link + '[fleets.old]\nservers = ["10.0.0.11:11211", "10.0.0.12:11211"]\n')
    shared = [f"a:shared:{number}" for number in range(arguments.items)]
    others = ["a:local", "b:1"]
    expected = {21: ["old", "old"], 13: ["old", "old"], 11: [None, "old"], 12: [None, None]}
    for server in expected:
        Client(server).set_all([(key, "old") for key in shared + others])
        eu.wait_until_delivered()
    assert Client(1).ask("flush_prefix a:") == "OK"
    for server, values in expected.items():
        wait_until_gone(Client(server), shared)
        us.wait_until_delivered()
        assert Client(server).values(others) == values, server


def percentile_99(samples):
    return 1000 * sorted(samples)[len(samples) * 99 // 100]


def invalidation_times_s():
    here = Client(1)
    there = Client(21)
    times_s = []
    for number in range(250):
        there.set_all([(f"user:{number}", "old")])
        began = time.perf_counter()
        here.ask(f"md user:{number}")
        while there.values([f"user:{number}"])[0]:
            time.sleep(0.0005)
        times_s.append(time.perf_counter() - began)
    return times_s


def request_times_s():
    client = Client(1)
    times_s = []
    for number in range(12_000):
        began = time.perf_counter()
        client.ask(f"mg user:{number % 997} v" if number % 10 else write(f"user:{number % 997}", "new"))
        times_s.append(time.perf_counter() - began)
    return times_s


def scenario_latency():
    """Prints figures, and checks nothing. The clients have a process of their own, so that the proxy can't delay them."""
    clients = multiprocessing.get_context("fork").Pool(1)
    us, eu, ocean = start_regions(us_more='invalidate-on = "writes"\n')
    us.wait_until_delivered()
    delays_s = sorted(time_s - ocean.delay_s for time_s in clients.apply(invalidation_times_s))
    median_ms = 1000 * delays_s[len(delays_s) // 2]
    print(f"an invalidation, beyond the one-way delay: median {median_ms:.1f} ms, p99 {percentile_99(delays_s):.1f} ms")
    # The proxy and the other region stand for other machines, so they only get the time that is left.
    for pid in [os.getpid(), *(process.pid for process in eu.processes.values())]:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            os.sched_setscheduler(int(thread.name), os.SCHED_IDLE, os.sched_param(0))
    linked = region_file("us", "eu", EU, 'invalidate-on = "writes"\n')
    p99_ms = {"none": [], "up": [], "down": []}
    for _ in range(9):
        for link, figures in p99_ms.items():
            ocean.is_cut = link == "down"
            us.reload("" if link == "none" else linked)
            if link == "up":
                Client(1).ask_all([f"md user:{number}" for number in range(30)])
                us.wait_until_delivered()
            figures.append(percentile_99(clients.apply(request_times_s)))
    for link in "up", "down":
        ratios = sorted(with_link / without for with_link, without in zip(p99_ms[link], p99_ms["none"]))
        print(f"p99 with a link that is {link}, over none: {ratios[4]:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def scenario_speed():
    """Prints figures, and checks nothing."""
    fill_old_fleet(arguments.items)
    Region("new", US, "")
    tool = "perl /usr/share/memcached/scripts/memcached-tool 10.0.0.$old:11211 dump | nc -N 10.0.0.1 11211 >/dev/null"
    ways = {
        "memcached-tool": ["bash", "-c", f"for old in 11 12 13; do {tool} & done; wait"],
        "import": [arguments.ringcached, *import_command(), "--limit=none"],
    }
    for name, line in list(ways.items()) * 2:
        Client(1).ask("flush_all")
        began = time.monotonic()
        subprocess.run(line, check=True, capture_output=True)
        print(f"{name}: {arguments.items / (time.monotonic() - began):.0f} items/s")
        assert all(Client(1).values(f"item:{number}" for number in range(0, arguments.items, 100)))


def main():
    global arguments
    scenarios = {name[9:].replace("_", "-"): run for name, run in globals().items() if name.startswith("scenario_")}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--ringcached", type=lambda path: Path(path).resolve(), required=True, metavar="PROGRAM")
    parser.add_argument("--items", type=int, default=30_000, help="items to import")
    parser.add_argument("--cut-s", type=int, default=0, help="the least time for which the link is cut")
    arguments = parser.parse_args()
    stack.isolate()
    try:
        scenarios[arguments.scenario]()
    except Exception:
        stack.print_logs()
        raise


if __name__ == "__main__":
    main()
