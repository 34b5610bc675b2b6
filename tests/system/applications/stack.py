"""What a web application runs on in these tests: a private network, cache servers, and PHP.

The network has the addresses that the docs use, so their configuration files work unchanged.
"""

import http.client
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CACHE_PORT = 11211
ADMIN_PORT = 12211
WEB_ADDRESS = "127.0.0.1:8080"
# Longer than anything here takes on a busy machine.
PATIENCE_S = 120


def isolate():
    """Continues this program in new namespaces and an empty folder. All that it starts ends with it."""
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory() as folder:
            unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
            command = [*unshare, sys.executable, *sys.argv]
            sys.exit(subprocess.run(command, env=os.environ | {"TMPDIR": folder}).returncode)
    os.chdir(os.environ["TMPDIR"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "addr", "add", "10.0.0.1/24", "dev", "lo"], check=True)


def code_blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(), re.M | re.S)


def spawn(name, *command, **options):
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)


def print_logs():
    for log in sorted(Path().glob("*.log")):
        print(f"-- {log}", *log.read_text(errors="replace").splitlines()[-20:], sep="\n")


def wait_until(what, holds):
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise TimeoutError(f"timed out waiting until {what}")


def is_listening(host, port):
    with socket.create_connection((host, port), 1):
        return True


def start_php(folder):
    environment = os.environ | {"PHP_CLI_SERVER_WORKERS": "3"}
    spawn("php", "php", "-q", "-d", "opcache.enable_cli=1", "-S", WEB_ADDRESS, "-t", folder, env=environment)
    wait_until("PHP listens", lambda: is_listening(*WEB_ADDRESS.split(":")))


class Servers:
    """Cache servers, of which number N is at 10.0.0.N. The first three are running."""

    def __init__(self):
        self.processes = {}
        self.members = [1, 2, 3]
        for number in self.members:
            self.processes[number] = self.spawn(number)
        for number in self.members:
            self.wait_until_ready(number)
        self.publish_members()

    def start(self, number):
        self.processes[number] = self.spawn(number)
        self.wait_until_ready(number)

    def wait_until_ready(self, number):
        wait_until(f"cache-{number} is ready", lambda: self.is_ready(number))

    def kill(self, number):
        self.processes[number].kill()
        self.processes[number].wait(PATIENCE_S)

    def stop(self, number):
        self.processes[number].terminate()
        self.processes[number].wait(PATIENCE_S)

    def restart(self, number):
        self.stop(number)
        self.start(number)

    def freeze(self, number):
        self.processes[number].send_signal(signal.SIGSTOP)

    def resume(self, number):
        self.processes[number].send_signal(signal.SIGCONT)
        self.wait_until_ready(number)

    def add(self, number):
        self.start(number)
        self.members.append(number)
        self.publish_members()

    def remove(self, number):
        self.members.remove(number)
        self.publish_members()
        self.stop(number)


class Cluster(Servers):
    """ringcached nodes behind HAProxy, run as docs/guides/load-balancer.md says."""

    def __init__(self, program):
        self.program = program
        self.haproxy = None
        Path("secret").touch(0o600)
        Path("secret").write_text(secrets.token_hex())
        super().__init__()

    def spawn(self, number):
        host = f"10.0.0.{number}"
        joins = [f"--join=10.0.0.{other}:7946" for other in self.members if other != number]
        addresses = [f"--listen={host}", f"--port={CACHE_PORT}", f"--peer-listen={host}:7946"]
        admin = [f"--admin-listen={host}:{ADMIN_PORT}", "--secret-file=secret"]
        return spawn(f"cache-{number}", self.program, f"--node-id=cache-{number}", *addresses, *admin, *joins)

    def probe(self, number, path):
        admin = http.client.HTTPConnection(f"10.0.0.{number}", ADMIN_PORT, timeout=PATIENCE_S)
        admin.request("GET", path)
        return admin.getresponse().status == 200

    def is_ready(self, number):
        return self.probe(number, "/readyz")

    def restart(self, number):
        wait_until(f"cache-{number} is safe to stop", lambda: self.probe(number, "/safe-to-stop"))
        super().restart(number)

    def remove(self, number):
        admin = [f"--admin=10.0.0.{number}:{ADMIN_PORT}", "--secret-file=secret"]
        assert spawn("drain", self.program, "drain", "--wait", *admin).wait(PATIENCE_S) == 0, "the drain failed"
        self.processes[number].wait(PATIENCE_S)
        self.members.remove(number)
        self.publish_members()

    def publish_members(self):
        """Gives HAProxy a `server` line for each member, and reloads it as systemd would."""
        config = re.sub(r"(?m)^ *server .*\n", "", (ROOT / "docs/deploy/haproxy.cfg").read_text())
        servers = [f"    server cache-{number} 10.0.0.{number}:{CACHE_PORT}\n" for number in self.members]
        Path("haproxy.cfg").write_text(config + "".join(servers))

        def loads():
            return Path("haproxy.log").read_text().count("Loading success")

        if self.haproxy:
            before = loads()
            self.haproxy.send_signal(signal.SIGUSR2)
        else:
            before = 0
            self.haproxy = spawn("haproxy", "haproxy", "-W", "-f", "haproxy.cfg")
        wait_until("HAProxy has loaded its configuration", lambda: loads() > before)


class MemcachedPool(Servers):
    """The usual alternative: memcached servers, and a list of them that the application reads."""

    LIST = "servers.txt"

    def spawn(self, number):
        return spawn(f"cache-{number}", "memcached", "-u", "nobody", "-l", f"10.0.0.{number}", "-p", str(CACHE_PORT))

    def is_ready(self, number):
        return is_listening(f"10.0.0.{number}", CACHE_PORT)

    def publish_members(self):
        draft = Path(f"{self.LIST}.new")
        draft.write_text("".join(f"10.0.0.{number}:{CACHE_PORT}\n" for number in self.members))
        draft.rename(self.LIST)
