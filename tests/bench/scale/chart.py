"""Draws line charts as SVG. The background is transparent, and the colours are legible on white and dark pages."""

import dataclasses
import html
import math
from collections.abc import Sequence

GREY, BLUE, ORANGE, GREEN, PURPLE = "#767d86", "#2f7de1", "#c8620c", "#23934a", "#a05bd6"
PANEL_WIDTH, HEIGHT = 380, 320
# The edges of the plot area within a panel.
LEFT, RIGHT, TOP, BOTTOM = 68, 356, 56, 242
LEGEND_STEP = 148


@dataclasses.dataclass
class Line:
    """A series of points. A dashed line is a reference, and has no markers."""

    name: str
    colour: str
    points: Sequence[tuple[float, float]]
    is_dashed: bool = False

    def stroke(self, path: str) -> str:
        dashes = ' stroke-dasharray="6 5"' if self.is_dashed else ""
        return f'<path d="{path}" fill="none" stroke="{self.colour}" stroke-width="2"{dashes}/>'


def svg(panels: dict[str, list[Line]], x_label: str, y_label: str) -> str:
    """Draws the panels side by side. All panels share the legend of the first."""
    width, legend = PANEL_WIDTH * len(panels), next(iter(panels.values()))
    root = (f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{HEIGHT}" viewBox="0 0 {width} {HEIGHT}" '
            f'role="img" font-family="sans-serif" font-size="13" fill="{GREY}">')
    parts = [root, f"<title>{html.escape(y_label)}</title>", text(width / 2, 18, y_label)]
    for index, (title, lines) in enumerate(panels.items()):
        parts += [f'<g transform="translate({index * PANEL_WIDTH})">', *panel(title, lines, x_label), "</g>"]
    for index, line in enumerate(legend):
        x = (width - LEGEND_STEP * len(legend)) / 2 + LEGEND_STEP * index + 20
        parts += [line.stroke(f"M{x:.0f} {HEIGHT - 16}h28"), text(x + 36, HEIGHT - 12, line.name, "start")]
    return "\n".join([*parts, "</svg>\n"])


def panel(title: str, lines: list[Line], x_label: str) -> list[str]:
    """Both axes are linear and start at zero."""
    xs = sorted({x for line in lines for x, _ in line.points})
    ys = ticks(max(y for line in lines for _, y in line.points))

    def place(x: float, y: float) -> tuple[float, float]:
        return round(LEFT + (RIGHT - LEFT) * x / xs[-1], 1), round(BOTTOM - (BOTTOM - TOP) * y / ys[-1], 1)

    middle = (LEFT + RIGHT) / 2
    parts = [f'<g font-weight="bold">{text(middle, TOP - 12, title)}</g>', text(middle, BOTTOM + 38, x_label)]
    for y in ys:
        _, height = place(0, y)
        parts += [f'<path d="M{LEFT} {height}H{RIGHT}" stroke="{GREY}" stroke-opacity="{0.3 if y else 1}"/>',
                  text(LEFT - 8, height + 4, f"{y:,.0f}", "end")]
    parts += [text(place(x, 0)[0], BOTTOM + 20, f"{x:g}") for x in xs]
    for line in lines:
        points = [place(*point) for point in line.points]
        parts.append(line.stroke("M" + "L".join(f"{x} {y}" for x, y in points)))
        parts += [f'<circle cx="{x}" cy="{y}" r="4" fill="{line.colour}"/>' for x, y in points if not line.is_dashed]
    return parts


def ticks(highest: float) -> list[float]:
    """Round values from zero to at least `highest`, in at most five steps."""
    magnitude = 10.0 ** math.floor(math.log10(highest / 5))
    step = next(factor * magnitude for factor in (1, 2, 2.5, 5, 10) if 5 * factor * magnitude >= highest)
    return [index * step for index in range(math.ceil(highest / step) + 1)]


def text(x: float, y: float, content: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{html.escape(content)}</text>'
