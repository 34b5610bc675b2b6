#!/usr/bin/env python3
"""Freezes each of three nodes in turn, while users browse a Django site and a PHP site behind the proxy.

Both write the session on every request, PHP also locks it, and everything has its default settings. No page may
fail, and nobody may be logged out. run.py installs Django and then runs this. Needs root.
"""

import threading
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Failed, sandbox, script

SITES = Path(__file__).resolve().parent / "sites"
DJANGO_PORT = 8001
PHP_PORT = 8002
USERS = 30
THINK_S = 0.3
FREEZES_S = (1, 3, 0.5)


class User:
    """Each page shows how many this user has seen, so a session that was lost or not saved is noticed."""

    def __init__(self, site, port):
        self.pages = 0
        self.slowest_s = 0
        self.faults = Counter()
        self._site = site
        self._url = f"http://127.0.0.1:{port}/"
        self._browser = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )
        self._views = 0
        self._view()

    def browse_until(self, is_over, start_s):
        is_over.wait(start_s)
        while not is_over.wait(THINK_S):
            self._view()
        self._view()

    def _view(self):
        sent_at = time.monotonic()
        try:
            views = int(self._browser.open(self._url, timeout=script.TIMEOUT_S).read())
        except (OSError, ValueError) as error:
            self.faults[f"{self._site}: {error}"] += 1
        else:
            if views != self._views + 1:
                self.faults[f"{self._site}: a session was lost or not saved"] += 1
            self._views = views
        self.pages += 1
        self.slowest_s = max(self.slowest_s, time.monotonic() - sent_at)


def start_sites():
    django = sandbox.spawn("django", "python3", SITES / "django_site.py", DJANGO_PORT)
    command = ["php", "-q", "-S", f"127.0.0.1:{PHP_PORT}", "-t", SITES]
    php = sandbox.spawn("php", *command, env={"PHP_CLI_SERVER_WORKERS": str(USERS)})
    django.wait_until_listening(f"127.0.0.1:{DJANGO_PORT}")
    php.wait_until_listening(f"127.0.0.1:{PHP_PORT}")


def freeze_each(cluster, proxy):
    for node, length_s in zip(cluster.nodes, FREEZES_S, strict=True):
        # A node that has just returned needs a moment to get its watchers.
        sandbox.wait_until("all nodes can be fenced", lambda: can_fence_all(cluster))
        node.freeze()
        time.sleep(length_s)
        node.resume()
        cluster.wait_until_settled()
        proxy.wait_until_current(len(cluster.nodes))


def can_fence_all(cluster):
    shortest = "\nringcached_failover_time_seconds 0.2\n"
    return all(shortest in node.http_get("/metrics") for node in cluster.nodes)


def main():
    parser = script.argument_parser(__doc__)
    parser.add_argument("ringcached", type=script.built_program)
    program = parser.parse_args().ringcached
    with sandbox.enter():
        cluster = sandbox.new_cluster("nodes", program)
        for number in range(1, len(FREEZES_S) + 1):
            cluster.add(host=sandbox.host(number))
        cluster.wait_until_settled()
        proxy = cluster.add_proxy(port=None)
        start_sites()
        sites = [("Django", DJANGO_PORT), ("PHP", PHP_PORT)]
        users = [User(*site) for _ in range(USERS) for site in sites]
        is_over = threading.Event()
        with ThreadPoolExecutor(len(users)) as pool:
            visits = [
                pool.submit(user.browse_until, is_over, THINK_S * number / len(users))
                for number, user in enumerate(users)
            ]
            try:
                time.sleep(2 * THINK_S)
                freeze_each(cluster, proxy)
            finally:
                is_over.set()
        for visit in visits:
            visit.result()
        if faults := sum((user.faults for user in users), Counter()):
            raise Failed(dict(faults))
    pages = sum(user.pages for user in users)
    print(f"{pages} pages, the slowest took {max(user.slowest_s for user in users):.2f} s")


if __name__ == "__main__":
    script.run(main)
