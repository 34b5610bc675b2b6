"""Draws ratios against a count as SVG: a line through the medians, in a band for their range."""

import math
import statistics

from bar_chart import HEADER_HEIGHT, MARGIN, MUTED_INK, picture, text

WIDTH = 952
LEFT = 64
# Leaves room for the labels at the ends of the lines.
RIGHT = WIDTH - 230
BOTTOM = HEADER_HEIGHT + 280
LABEL_HEIGHT = 18
GRID_LINES_MAX = 8


def draw(title, subtitle, colours, axis_title, series):
    """`series` maps each name to its points, which map a count to the ratios of all rounds."""
    counts = sorted(next(iter(series.values())))
    highest = max(max(ratios) for points in series.values() for ratios in points.values())
    step = math.ceil(highest / GRID_LINES_MAX)
    top = step * math.ceil(highest / step)

    def x(count):
        return round(LEFT + (RIGHT - LEFT) * (count - counts[0]) / (counts[-1] - counts[0] or 1), 1)

    def y(ratio):
        return round(BOTTOM - (BOTTOM - HEADER_HEIGHT) * ratio / top, 1)

    def corners(points, pick):
        return [(x(count), y(pick(points[count]))) for count in counts]

    parts = [centred((LEFT + RIGHT) / 2, BOTTOM + 44, axis_title)]
    parts += [centred(x(count), BOTTOM + 22, str(count)) for count in counts]
    for ratio in range(0, top + 1, step):
        parts.append(f'<path d="M{LEFT},{y(ratio)} H{RIGHT}" stroke="#e4e7eb"/>')
        parts.append(text(MARGIN, y(ratio) + 5, f"{ratio}×", colour=MUTED_INK))
    for name, points in reversed(series.items()):
        band = corners(points, min) + corners(points, max)[::-1]
        parts += draw_line(corners(points, statistics.median), band, colours[name])
    ends = {name: statistics.median(points[counts[-1]]) for name, points in series.items()}
    label_y = math.inf
    for name in sorted(ends, key=ends.get):
        label_y = min(y(ends[name]) + 5, label_y - LABEL_HEIGHT)
        parts.append(text(RIGHT + 12, label_y, f"{ends[name]:.1f}× {name}"))
    return picture(title, subtitle, colours, parts, WIDTH, BOTTOM + 44 + MARGIN)


def draw_line(medians, band, colour):
    def listed(corners):
        return " ".join(f"{x},{y}" for x, y in corners)

    yield f'<polygon points="{listed(band)}" fill="{colour}" opacity="0.15"/>'
    yield f'<polyline points="{listed(medians)}" fill="none" stroke="{colour}" stroke-width="2.5"/>'
    for x, y in medians:
        yield f'<circle cx="{x}" cy="{y}" r="4" fill="{colour}"/>'


def centred(x, y, words):
    return f'<g text-anchor="middle">{text(x, y, words, colour=MUTED_INK)}</g>'
