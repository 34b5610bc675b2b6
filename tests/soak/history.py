"""Writes the log that `check-history` judges. tests/history/log/mod.rs describes the format."""

import contextlib
import math
import threading
import time


class History:
    """A log that many threads append to. Its lines are in the order of their times."""

    def __init__(self, file):
        self._file = file
        self._started_at = time.monotonic()
        self._lock = threading.Lock()
        self._resumed_at = {}

    def now(self):
        return time.monotonic() - self._started_at

    def record(self, event):
        with self._lock:
            self._file.write(f"{self.now():.6f} {event}\n")

    def record_request(self, sent_at, client, node, request, reply):
        self.record(f"request {sent_at:.6f} {client} {node} {request} -> {reply}")

    @contextlib.contextmanager
    def stall(self, node):
        """Records a time in which a node accepts connections but reads nothing, because it is frozen or starting."""
        began_at = self.now()
        self._resumed_at[node] = math.inf
        yield
        self._resumed_at[node] = self.now()
        self.record(f"resumed {node} {began_at:.6f}")

    def has_stalled_since(self, node, since):
        return self._resumed_at.get(node, 0) > since
