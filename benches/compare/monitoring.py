#!/usr/bin/env python3
"""Measures what monitoring costs a cluster, and whether it finds the hot keys.

    cargo build --release --workspace
    benches/compare/monitoring.py [--nodes 3,15,30] [--seconds 10]

Three nodes serve a skewed load over a million keys (zipf 0.99). The top ten from `ringcached hotkeys` are compared
with the keys that the load generator requests most. Then more nodes join, and the first node is scraped the way
Prometheus would. The load generator, `ringcached-bench`, must be in the same directory as the server."""

import http.client
import time

import measure
from harness import Cluster, note, script, table

KEYS = 1_000_000
DIGITS = 6
HOTTEST = 10
SCRAPES = 200
IDLE_S = 5
# With a million keys, `ringcached-bench load` gives the key of rank r the number r * KEY_STRIDE % KEYS.
KEY_STRIDE = 618_033


def count_hot_keys_found(cluster, seconds):
    """Runs the load and returns how many of the hottest keys `ringcached hotkeys` reports."""
    measure.run_load(
        measure.load_generator(cluster.program),
        f"--server {cluster.nodes[0].address} --ring=any --connections 8 --pipeline 16",
        f"--keys {KEYS} --dist zipf:0.99 --preload --reads 90% --duration {seconds}s",
    )
    output = cluster.command("hotkeys", "-n", HOTTEST, "-o", "csv")
    # The last digits of a key are its number.
    numbers = {int(line[-DIGITS:]) for line in output.splitlines()[1:]}
    return len(numbers & {rank * KEY_STRIDE % KEYS for rank in range(HOTTEST)})


def scrape_cost(node):
    """The CPU time of a scrape, less that of an idle node, and the size of the response."""
    connection = http.client.HTTPConnection(node.admin, timeout=10)

    def scrape():
        connection.request("GET", "/metrics")
        return len(connection.getresponse().read())

    size = scrape()
    before = node.cpu_s()
    began = time.monotonic()
    time.sleep(IDLE_S)
    idle = (node.cpu_s() - before) / (time.monotonic() - began)
    before = node.cpu_s()
    began = time.monotonic()
    for _ in range(SCRAPES):
        scrape()
    spent = node.cpu_s() - before - idle * (time.monotonic() - began)
    return f"{spent / SCRAPES * 1000:.1f} ms", f"{size / 1000:.0f} kB"


def main():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument(
        "--nodes", metavar="N,...", default="3,15,30", help="cluster sizes (default: 3,15,30)"
    )
    parser.add_argument(
        "--seconds", metavar="N", type=float, default=10, help="duration of the load (default: 10)"
    )
    args = parser.parse_args()
    rows = []
    with Cluster(args.ringcached, "-t1", "-m512") as cluster:
        for count in map(int, args.nodes.split(",")):
            cluster.grow_to(count)
            if not rows:
                found = count_hot_keys_found(cluster, args.seconds)
                table("Hot keys", ["nodes", "found of the top ten"], [[count, found]])
            time.sleep(IDLE_S)
            rows.append([count, *scrape_cost(cluster.nodes[0])])
            note(f"{count} nodes")
    table("A scrape", ["nodes", "CPU time", "size"], rows)


if __name__ == "__main__":
    script.run(main)
