"""Draws panels of grouped horizontal bars as SVG."""

from dataclasses import dataclass
from html import escape

PANEL_WIDTH = 440
MARGIN = 24
HEADER_HEIGHT = 128
BAR_HEIGHT = 17
GROUP_TITLE_HEIGHT = 34
# Room for the label at the end of the longest bar.
LABEL_WIDTH = 64
INK = "#1f2933"
MUTED_INK = "#616e7c"


@dataclass
class Panel:
    """`groups` maps the title of each group to its bars: a value for each series. The values are ratios."""

    title: str
    groups: dict

    def height(self):
        return sum(GROUP_TITLE_HEIGHT + BAR_HEIGHT * len(bars) for bars in self.groups.values())


def draw(title, subtitle, colours, panels):
    """`colours` maps the name of each series to its colour."""
    width = MARGIN + len(panels) * (PANEL_WIDTH + MARGIN)
    height = max(panel.height() for panel in panels)
    parts = []
    for number, panel in enumerate(panels):
        parts += draw_panel(panel, MARGIN + number * (PANEL_WIDTH + MARGIN), height, colours)
    return picture(title, subtitle, colours, parts, width, HEADER_HEIGHT + height + MARGIN)


def picture(title, subtitle, colours, parts, width, height):
    """Puts the title and the legend above `parts`, which start at `HEADER_HEIGHT`."""
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
            'role="img" font-family="system-ui, Helvetica, Arial, sans-serif">',
            f"<title>{escape(title)}</title>",
            '<rect width="100%" height="100%" rx="8" fill="#fff"/>',
            text(MARGIN, 36, title, size=20, weight=600),
            text(MARGIN, 58, subtitle, colour=MUTED_INK),
            *legend(colours),
            *parts,
            "</svg>\n",
        ]
    )


def legend(colours):
    x = MARGIN
    for name, colour in colours.items():
        yield f'<rect x="{x}" y="74" width="12" height="12" rx="2" fill="{colour}"/>'
        yield text(x + 18, 85, name)
        x += 40 + 8 * len(name)


def draw_panel(panel, left, height, colours):
    """Stretches the bars so that the panel fills `height`."""
    stretch = (height - GROUP_TITLE_HEIGHT * len(panel.groups)) / sum(
        map(len, panel.groups.values())
    )
    unit = (PANEL_WIDTH - LABEL_WIDTH) / max(
        value for bars in panel.groups.values() for value in bars.values()
    )
    y = HEADER_HEIGHT
    yield text(left, y - 4, panel.title, size=16, weight=600)
    for title, bars in panel.groups.items():
        y += GROUP_TITLE_HEIGHT
        yield text(left, y - 7, title)
        for series, value in bars.items():
            length = value * unit
            yield (
                f'<rect x="{left}" y="{y:.1f}" width="{length:.1f}" height="{stretch - 2:.1f}" '
                f'rx="2" fill="{colours[series]}"/>'
            )
            yield text(
                left + length + 6,
                y + stretch / 2 + 3,
                f"{value:.{2 if value < 2 else 1}f}×",
                size=13,
                colour=MUTED_INK,
            )
            y += stretch


def text(x, y, words, size=14, weight=400, colour=INK):
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" font-size="{size}" font-weight="{weight}" fill="{colour}">'
        f"{escape(words)}</text>"
    )
