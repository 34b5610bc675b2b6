"""What a request costs in server CPU time, under real conditions.

Each server has one worker thread and a host of its own, with packets of 1,500 bytes. Its memory is
full and evicting, items have a TTL, and keys follow a Zipf distribution.
"""

import dataclasses

from harness import network
from harness.script import markdown_table
from measure import MIB, spread
from rounds import CPU, Contender, Data, Row, Suite
from sides import (
    SHARDS,
    Memcached,
    Redis,
    Ringcached,
    Valkey,
    ringcached_for_any_client,
    sharded_memcached,
)

RIVALS = [Memcached, Valkey, Redis]
KEY_BYTES = 24
SMALL_BYTES = 100
# There are this many keys for each one that fits, so that writes keep evicting.
KEYS_PER_FITTING_KEY = 1.5
# No server stores an item with less than this beside its key and value.
OVERHEAD_BYTES_MIN = 40


def overflowing(value_bytes, memory_mb, pipeline):
    keys = int(
        KEYS_PER_FITTING_KEY * memory_mb * MIB / (KEY_BYTES + value_bytes + OVERHEAD_BYTES_MIN)
    )
    load = f"--keys {keys} --key-bytes {KEY_BYTES} --value-bytes {value_bytes}"
    # The servers learn from these requests which keys are popular, so all must get equally many.
    fill_load = f"--cache-aside --pipeline {pipeline} --requests {2 * keys}"
    return Data(load, fill_load, memory_mb, overflows=True)


# The memory holds hundreds of items at least, and fills in seconds.
SMALL = overflowing(SMALL_BYTES, memory_mb=64, pipeline=16)
MEDIUM = overflowing(1000, memory_mb=64, pipeline=16)
LARGE = overflowing(100_000, memory_mb=256, pipeline=1)
HUGE = overflowing(1_000_000, memory_mb=256, pipeline=1)
LOAD = "--ttl 1h --dist zipf:0.99 --threads 1 --timeout 20s"

SERVERS = [Contender(kind.name, kind.alone) for kind in (Ringcached, *RIVALS)]
ONE_SERVER = Suite(
    "One server",
    [
        Row("100 B values", SMALL, SERVERS),
        Row("100 B values, pipelines of 16", SMALL, SERVERS, "--pipeline 16 --protocol meta"),
        Row("1 kB values, 30 keys per read", MEDIUM, SERVERS, "--multiget 30"),
        Row("100 kB values", LARGE, SERVERS),
    ],
    f"{LOAD} --connections 15",
    seconds=1,
    warms_up=False,
)
CLUSTERS = [
    Contender(Ringcached.name, ringcached_for_any_client),
    Contender(Memcached.name, sharded_memcached),
]
THREE_SERVERS = Suite(
    "Three servers",
    [
        Row("100 B values", SMALL, CLUSTERS),
        Row("100 B values, writes only", SMALL, CLUSTERS, "--reads 0%"),
        Row("1 kB values, 30 keys per read", MEDIUM, CLUSTERS, "--multiget 30"),
        Row("100 kB values", LARGE, CLUSTERS),
        Row("1 MB values", HUGE, CLUSTERS),
    ],
    f"{LOAD} --connections 5",
    seconds=1,
    warms_up=False,
)


def compare(options):
    hosts = network.create_hosts(2 * SHARDS)

    def measure(suite, quick_data):
        rows = [row for row in suite.rows if row.data == quick_data or not options.quick]
        return dataclasses.replace(suite, rows=rows).measure(options, hosts)

    single = measure(ONE_SERVER, quick_data=SMALL)
    cluster = measure(THREE_SERVERS, quick_data=MEDIUM)
    sizes = ", ".join(f"{size:.0f} B in {name}" for name, size in single[0].bytes_per_item.items())
    memory = f"An item with {KEY_BYTES + SMALL_BYTES} B of key and value takes {sizes}."
    return f"{details('One node', single)}\n\n{details('Three nodes', cluster)}\n\n{memory}"


def details(title, outcomes):
    _, *peers = outcomes[0].runs

    def cells(outcome):
        hit_ratios = outcome.medians("hit_ratio").values()
        hits = " / ".join(f"{100 * ratio:.0f}" for ratio in hit_ratios) if any(hit_ratios) else "–"
        return [outcome.row.name, *(spread(outcome.ratios(CPU, peer)) for peer in peers), hits]

    return markdown_table(
        [title, *(f"CPU vs. {peer}" for peer in peers), "hit ratios, %"], map(cells, outcomes)
    )
