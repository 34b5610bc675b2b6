"""What single servers get out of their memory. Each figure comes from a fresh server."""

import resource
import time
from contextlib import contextmanager

from harness import Client, Failed, note
from harness.script import TIMEOUT_S
from measure import ERROR_SHARE_MAX, MIB, captioned_table, pinned, spread
from sides import Memcached, Redis, Ringcached, Testbed, Valkey

KINDS = [Ringcached, Memcached, Valkey, Redis]
NAMES = [kind.name for kind in KINDS]
KEY_BYTES = 16
ITEM_BYTES = [32, 100, 1024]
FILL_BYTES = [100, 1000, 10_000, 33_000, 66_000, 262_144, 524_288, 1_048_266]
CHURN_PHASES = ["50-150", "800-1200", "100-4000", "10000-60000", "20-60", "50-150"]
HIT_LOADS = [
    ("Zipf 0.99", "--dist zipf:0.99 --scan 0%"),
    ("Zipf 0.99 with 10% scans", "--dist zipf:0.99 --scan 10%"),
]


@contextmanager
def fresh(options, kind, memory_mb, cores=(), **limits):
    note(f"{kind.name} with {memory_mb:.0f} MB")
    with Testbed(options, memory_mb, **limits) as testbed:
        with pinned(cores):
            side = kind.alone(testbed)
        yield side


def settled_rss(options, side):
    """The RSS once it is stable within 0.1 %. Hash tables keep growing in the background for a while."""
    deadline = time.monotonic() + 20
    last = 0
    while abs((rss := side.rss_bytes()) - last) > last / 1000 and time.monotonic() < deadline:
        last = rss
        time.sleep(0.1 if options.quick else 1)
    return rss


def compare_overhead(options):
    items = 50_000 if options.quick else 1_000_000
    rows = []
    for value_bytes in ITEM_BYTES[1:2] if options.quick else ITEM_BYTES:
        sizes = {kind: overhead(options, kind, items, value_bytes) for kind in KINDS}
        ratio = sizes[Ringcached] / sizes[Memcached]
        rows.append(
            [f"{value_bytes} B", *(f"{size:.1f}" for size in sizes.values()), f"{ratio:.2f}"]
        )
    title = f"Overhead per item in bytes, {items:,} items with keys of {KEY_BYTES} bytes"
    return captioned_table(title, ["Values", *NAMES, "Ratio to memcached"], rows)


def overhead(options, kind, items, value_bytes):
    data = f"--keys {items} --key-bytes {KEY_BYTES} --value-bytes {value_bytes}"
    reads = "--connections 4 --reads 100% --requests 1k"
    with fresh(options, kind, 4096) as side:
        # Allocate the connection and thread buffers first, so that they don't count as item overhead.
        side.run(data, reads)
        empty = settled_rss(options, side)
        side.fill(data, reads, "--verify")
        full = settled_rss(options, side)
        if side.items() != items:
            raise Failed(f"{side.name} holds {side.items()} of {items} items")
        side.record(items=items, value_bytes=value_bytes, rss_empty=empty, rss=full)
    return (full - empty) / items - KEY_BYTES - value_bytes


def compare_hits(options):
    keys = 200_000 if options.quick else 4_000_000
    requests = "100k" if options.quick else "12M"
    data = f"--keys {keys} --value-bytes 100 --connections 16 --pipeline 16"
    reads = f"--protocol meta --reads 100% --cache-aside --warm-up {requests} --requests {requests}"
    overfill = f"{data} --reads 0% --dist sequential --requests {keys // 2}"
    limits = limits_for_equal_rss(options, 8 if options.quick else 64, overfill)

    def cell(kind, load):
        with fresh(options, kind, limits[kind]) as side:
            run = side.run(data, reads, load)
        return f"{run['hit_ratio_without_scan']:.1%} at {run['server_rss_bytes'] / MIB:.0f} MiB"

    loads = HIT_LOADS[-1:] if options.quick else HIT_LOADS
    return captioned_table(
        f"Hit ratio, cache-aside, {keys:,} keys of 100 bytes, at equal RSS (scanned keys not counted)",
        ["Load", *(f"{kind.name}, limit {limits[kind]:.0f} MB" for kind in KINDS)],
        [[name, *(cell(kind, load) for kind in KINDS)] for name, load in loads],
    )


def limits_for_equal_rss(options, memory_mb, load):
    """The limit at which each server has the RSS of ringcached with `memory_mb`, within 2 %."""
    limits = dict.fromkeys(KINDS, memory_mb)

    def filled_rss(kind):
        with fresh(options, kind, limits[kind]) as side:
            side.run(load)
            return settled_rss(options, side)

    target = filled_rss(Ringcached)
    for kind in KINDS[1:]:
        for _ in range(6):
            rss = filled_rss(kind)
            if abs(rss / target - 1) <= 0.02:
                break
            # The fixed overhead doesn't grow with the limit, so adjust by the difference, not the ratio.
            limits[kind] = max(limits[kind] + (target - rss) / MIB * 0.9, 2)
    return limits


def compare_fill(options):
    def cell(kind, memory_mb, value_bytes):
        with fresh(options, kind, memory_mb, threads=4) as side:
            share = filled_share(side, memory_mb * MIB, value_bytes)
            rss = side.rss_bytes() / (memory_mb * MIB)
            side.record(value_bytes=value_bytes, share=share, rss=rss)
        return f"{share:.3f}, {rss:.2f}"

    limits = [64] if options.quick else [64, 128, 1024]
    servers = [(kind, memory_mb) for memory_mb in limits for kind in (Ringcached, Memcached)]
    return captioned_table(
        "Share of -m that values take at the first eviction, and RSS / -m",
        ["Values, bytes", *(f"{kind.name} -m {memory_mb}" for kind, memory_mb in servers)],
        [[f"{size:,}", *(cell(*server, size) for server in servers)] for size in FILL_BYTES],
    )


def filled_share(side, memory_bytes, value_bytes):
    """Writes values until one is evicted. Returns the share of the memory that all of them would take."""
    batch_size = max(1, memory_bytes // value_bytes // 400)
    value = "x" * value_bytes
    written = 0
    with Client(side.servers[0].address, TIMEOUT_S) as client:
        while not side.is_full():
            if written * value_bytes > 2 * memory_bytes:
                raise Failed(
                    f"{side.name} evicted nothing after twice its memory limit was written"
                )
            client.set_many((key, value) for key in range(written, written + batch_size))
            written += batch_size
    return written * value_bytes / memory_bytes


def compare_churn(options):
    memory_mb = 32 if options.quick else 400
    turnovers = 1 if options.quick else 2

    def cell(rss, rejected=0):
        text = f"{rss / (memory_mb * MIB):.2f}"
        return f"{text} ({rejected:.1%} of writes failed)" if rejected else text

    def column(kind):
        with fresh(options, kind, memory_mb) as side:
            for number, sizes in enumerate(CHURN_PHASES):
                low, high = map(int, sizes.split("-"))
                requests = int(turnovers * memory_mb * MIB / ((low + high) / 2 + KEY_BYTES + 40))
                data = f"--keys {requests} --value-bytes {sizes} --key-prefix {number}:"
                # Redis 8 rejects writes when the values get larger, which is part of the result.
                run = side.run(
                    data,
                    f"--reads 0% --dist sequential --requests {requests} --pipeline 8",
                    error_share_max=1 if kind is Redis else ERROR_SHARE_MAX,
                )
                yield cell(side.rss_bytes(), round(run["errors"] / run["operations"], 3))
            yield cell(side.peak_rss_bytes())

    columns = [list(column(kind)) for kind in KINDS]
    rows = zip([*CHURN_PHASES, "Peak"], *columns, strict=True)
    return captioned_table(
        f"RSS as a multiple of `-m {memory_mb}`, after each phase of value sizes",
        ["Values, bytes", *NAMES],
        rows,
    )


def compare_idle(options):
    idle = 1000 if options.quick else 10_000
    allow_open_files(idle + 500)
    load = f"--keys 10k --connections 16 --duration {options.seconds or 4}s --warm-up 500ms"
    rows = []
    for kind in KINDS:
        with fresh(options, kind, 256, cores=[0], connections=idle + 200) as side, pinned([-1]):
            side.fill("--keys 10k --requests 64")
            runs = [
                (side.run(load), side.run(load, f"--idle {idle}")) for _ in range(options.rounds)
            ]
        before, after = (run["server_rss_bytes"] for run in runs[0])
        rss_max = max(with_idle["server_rss_bytes"] for _, with_idle in runs)
        p99 = spread([with_idle["p99_us"] / baseline["p99_us"] for baseline, with_idle in runs])
        rows.append([kind.name, f"{rss_max / MIB:.1f} MiB", f"{(after - before) / idle:.0f}", p99])
    return captioned_table(
        f"With {idle:,} idle connections beside 16 active ones",
        ["Server", "RSS", "Bytes per connection", "p99 vs. no idle connections"],
        rows,
    )


def allow_open_files(count):
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard_limit < count:
        raise Failed(f"this needs {count} open files, but the limit is {hard_limit}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(count, soft_limit), hard_limit))
