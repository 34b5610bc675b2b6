"""Deletes and overwrites keys on request. `restart.py` appends it to a block of the page.

Each line of input is `delete` or `set`, followed by keys. It makes one call for each key, never
retries, and then prints `done`. The writers in the other languages do the same.
"""

import sys


def serve(delete, store):
    for line in sys.stdin:
        verb, *keys = line.split()
        for key in keys:
            try:
                if verb == "delete":
                    delete(key)
                else:
                    store(key, "new")
            except Exception as error:  # An application would log it and carry on.
                print(verb, key, repr(error), file=sys.stderr)
        print("done", flush=True)
