#!/usr/bin/env python3
"""Measures what monitoring costs a cluster, and whether it finds the hot keys.

    cargo build --release --workspace
    benches/monitoring.py [--nodes 3,15,30] [--seconds 10]

Three nodes serve a skewed load over a million keys (zipf 0.99). The top ten from `ringcached hotkeys` are compared
with the keys that the load generator requests most. Then more nodes join, and the first node is scraped the way
Prometheus would. The load generator, `ringcached-bench`, must be in the same directory as the server."""

import argparse
import http.client
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import measure
from measure import Failed, Node, note, table

KEYS = 1_000_000
DIGITS = 6
HOTTEST = 10
SCRAPES = 200
IDLE_S = 5
# With a million keys, `ringcached-bench load` gives the key of rank r the number r * KEY_STRIDE % KEYS.
KEY_STRIDE = 618_033


def start(program, folder, nodes):
    file = Path(folder) / f"node-{len(nodes)}"
    join = f"--join {nodes[0].ready_info['peer']}" if nodes else ""
    line = f"-p 0 -t 1 -m 512 --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 --cluster monitoring {join}"
    nodes.append(Node([program], line, file))


def count_hot_keys_found(program, load, nodes, seconds):
    """Runs the load and returns how many of the hottest keys `ringcached hotkeys` reports."""
    server = f"--server {nodes[0].ready_info['client']} --ring=any --keys 1M --dist zipf:0.99 --connections 8 --pipeline 16"
    measure.bench(load, "the cluster", f"{server} --preload --reads 90% --duration {seconds}s")
    admin = nodes[0].ready_info["admin"]
    command = [program, "hotkeys", "-n", str(HOTTEST), "-o", "csv", "--admin", admin]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    # The last digits of a key are its number.
    numbers = {int(line[-DIGITS:]) for line in output.splitlines()[1:]}
    return len(numbers & {rank * KEY_STRIDE % KEYS for rank in range(HOTTEST)})


def cpu_s(pid):
    times = Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
    return (int(times[11]) + int(times[12])) / os.sysconf("SC_CLK_TCK")


def scrape_cost(node):
    """The CPU time of a scrape, less that of an idle node, and the size of the response."""
    address = node.ready_info["admin"]
    connection = http.client.HTTPConnection(address, timeout=10)

    def scrape():
        connection.request("GET", "/metrics")
        return len(connection.getresponse().read())

    size = scrape()
    before = cpu_s(node.pid)
    began = time.monotonic()
    time.sleep(IDLE_S)
    idle = (cpu_s(node.pid) - before) / (time.monotonic() - began)
    before = cpu_s(node.pid)
    began = time.monotonic()
    for _ in range(SCRAPES):
        scrape()
    spent = cpu_s(node.pid) - before - idle * (time.monotonic() - began)
    return f"{spent / SCRAPES * 1000:.1f} ms", f"{size / 1000:.0f} kB"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ringcached", metavar="PATH", default=measure.release_binary(), help="server binary (default: release build)")
    parser.add_argument("--nodes", metavar="N,...", default="3,15,30", help="cluster sizes (default: 3,15,30)")
    parser.add_argument("--seconds", metavar="N", type=float, default=10, help="duration of the load (default: 10)")
    args = parser.parse_args()
    nodes = []
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            measure.require_built(args.ringcached)
            load = measure.load_generator([args.ringcached])
            for count in map(int, args.nodes.split(",")):
                while len(nodes) < count:
                    start(args.ringcached, folder, nodes)
                if not rows:
                    found = count_hot_keys_found(args.ringcached, load, nodes, args.seconds)
                    table("Hot keys", ["nodes", "found of the top ten"], [[count, found]])
                time.sleep(IDLE_S)
                rows.append([count, *scrape_cost(nodes[0])])
                note(f"{count} nodes")
            table("A scrape", ["nodes", "CPU time", "size"], rows)
        except Failed as error:
            note(f"error: {error}")
            return 1
        finally:
            for node in nodes:
                node.process.kill()
                node.process.wait()
    return 0


if __name__ == "__main__":
    sys.exit(main())
