"""What a program sees when one of its nodes fails. `failover.py` appends it to a block of the page.

It stores its keys, prints `ready`, and waits for a line. Then it reads and writes each key, and reads all again some
seconds later. It repeats what fails. At the end it prints how many requests failed, and the milliseconds of the
slowest. The programs beside this file do the same.
"""

import os
import sys
import time

KEYS = 60
TRIES = 5
# Some clients try a dead node again after 2 s.
PAUSE_S = 3


def key(number):
    return f"probe-{os.getpid()}-{number}"


def probe(read, write):
    failed = 0
    slowest = 0.0

    def expect(call, expected, *arguments):
        nonlocal failed, slowest
        for _ in range(TRIES):
            started = time.monotonic()
            try:
                found = call(*arguments)
            except Exception as error:  # Whatever a client throws is a failed request.
                found = error
            slowest = max(slowest, time.monotonic() - started)
            if found in (expected, str(expected).encode()):
                return
            failed += 1
        sys.exit(f"{arguments}: {found!r}, not {expected!r}")

    for number in range(KEYS):
        expect(write, True, key(number), "before")
    print("ready", flush=True)
    sys.stdin.readline()
    failed = 0
    slowest = 0.0
    for number in range(KEYS):
        expect(read, "before", key(number))
        expect(write, True, key(number), "after")
    time.sleep(PAUSE_S)
    for number in range(KEYS):
        expect(read, "after", key(number))
    print(failed, round(slowest * 1000), flush=True)
