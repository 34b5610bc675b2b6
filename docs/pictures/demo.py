#!/usr/bin/env python3
"""Records `ringcached demo` as an animated SVG for the README: three nodes, a kill -9, and no miss.

    docs/pictures/demo.py target/release/ringcached docs/pictures/demo.svg

The recording shows what the program printed, at the time when it printed it. The script
fails, and writes nothing, if a read missed.
"""

import fcntl
import os
import re
import select
import struct
import subprocess
import sys
import termios
import textwrap
import time
from dataclasses import dataclass
from html import escape
from pathlib import Path

COLUMNS = 110
# What to wait for, how many seconds to let the viewer look at it, and the key to press then.
SCRIPT = [
    ("HEALTHY, 3 nodes up", 3, "k"),
    ("DEGRADED, 2 nodes up", 3, "a"),
    ("HEALTHY, 3 nodes up", 3, "q"),
]
WAIT_S_MAX = 120
NO_MISS = re.compile(r"In total: .*\bmisses 0\b")
# The status line changes ten times a second. Fewer frames keep the file small.
FRAME_S = 0.25
LAST_FRAME_S = 5
LINE_HEIGHT = 19
CHARACTER_WIDTH = 8.4
MARGIN = 18
COLOURS = {
    "HEALTHY": "#56d364",
    "DEGRADED": "#f0b849",
    "REBALANCING": "#79c0ff",
    "SIGKILL": "#ff7b72",
    "misses 0": "#56d364",
}


@dataclass
class Line:
    """Text that is visible in one row for some time; until the end, if `until_s` is None."""

    row: int
    text: str
    from_s: float
    until_s: float | None = None


class Recording:
    """A terminal that knows what the demo needs: new lines, and a last line that is erased and rewritten."""

    def __init__(self, command):
        self._started = time.monotonic()
        self._rows = 1
        self._unfinished = ""
        self._status = None
        self.lines = [Line(0, f"$ {command}", 0)]

    def elapsed_s(self):
        return time.monotonic() - self._started

    def rows(self):
        return self._rows

    def status(self):
        return self._unfinished

    def feed(self, output):
        *finished, unfinished = (self._unfinished + output).replace("\r\n", "\n").split("\n")
        for line in finished:
            self._erase_status()
            for part in textwrap.wrap(
                after_last_erasure(line), COLUMNS, subsequent_indent=" " * 7
            ) or [""]:
                self.lines.append(Line(self._rows, part, self.elapsed_s()))
                self._rows += 1
        self._unfinished = after_last_erasure(unfinished)
        if self._unfinished and (
            not self._status or self.elapsed_s() - self._status.from_s >= FRAME_S
        ):
            self._erase_status()
            self._status = Line(self._rows, self._unfinished, self.elapsed_s())
            self.lines.append(self._status)

    def _erase_status(self):
        if self._status:
            self._status.until_s = self.elapsed_s()
        self._status = None


def after_last_erasure(line):
    return line.rsplit("\r\x1b[K", 1)[-1]


def record(program):
    terminal, device = os.openpty()
    fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", 40, COLUMNS, 0, 0))
    recording = Recording("ringcached demo")
    demo = subprocess.Popen(
        [program, "demo"], stdin=device, stdout=device, stderr=device, start_new_session=True
    )

    def watch(is_over, what):
        deadline = time.monotonic() + WAIT_S_MAX
        while not is_over():
            if time.monotonic() > deadline:
                sys.exit(
                    "\n".join(
                        [
                            *(line.text for line in recording.lines[-10:]),
                            f"error: the demo never showed {what}",
                        ]
                    )
                )
            if select.select([terminal], [], [], 0.05)[0]:
                recording.feed(os.read(terminal, 65536).decode())

    try:
        for status, pause_s, key in SCRIPT:
            watch(lambda: status in recording.status(), status)
            pressed_at = recording.elapsed_s() + pause_s
            watch(lambda: recording.elapsed_s() >= pressed_at, status)
            os.write(terminal, key.encode())
        watch(lambda: recording.lines[-1].text.startswith("In total"), "its totals")
    finally:
        demo.terminate()
        demo.wait()
    return recording


def draw(recording):
    """Where animations are off, the picture shows the final screen."""
    duration_s = recording.elapsed_s() + LAST_FRAME_S
    width = round(2 * MARGIN + COLUMNS * CHARACTER_WIDTH)
    height = 2 * MARGIN + recording.rows() * LINE_HEIGHT

    def animated(line):
        times = [0, line.from_s, *([] if line.until_s is None else [line.until_s])]
        key_times = ";".join(f"{at / duration_s:.4f}" for at in times)
        values = ";".join("010"[: len(times)])
        coloured = re.sub(
            rf"\b({'|'.join(COLOURS)})\b",
            lambda word: f'<tspan fill="{COLOURS[word[1]]}">{word[1]}</tspan>',
            escape(line.text),
        )
        return (
            f'<text x="{MARGIN}" y="{MARGIN + (line.row + 0.75) * LINE_HEIGHT:.0f}" opacity="{values[-1]}" '
            f'xml:space="preserve">{coloured}'
            f'<animate attributeName="opacity" calcMode="discrete" values="{values}" keyTimes="{key_times}" '
            f'dur="{duration_s:.1f}s" repeatCount="indefinite"/></text>'
        )

    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
            'role="img" fill="#e6edf3" '
            'font-size="14" font-family="ui-monospace, Menlo, Consolas, DejaVu Sans Mono, monospace">',
            "<title>ringcached demo: one of three nodes is killed and replaced, and no read misses</title>",
            '<rect width="100%" height="100%" rx="8" fill="#161b22"/>',
            *(animated(line) for line in recording.lines if line.text),
            "</svg>\n",
        ]
    )


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    recording = record(sys.argv[1])
    totals = recording.lines[-1].text
    if not NO_MISS.match(totals):
        sys.exit(f"error: reads missed. {totals}")
    Path(sys.argv[2]).write_text(draw(recording))
    print(totals)


if __name__ == "__main__":
    main()
