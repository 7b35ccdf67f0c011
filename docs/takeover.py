#!/usr/bin/env python3
"""Draws docs/takeover.svg, the chart of the takeover time against the longest outage that a holder survives.

cargo bench --bench processes -- takeover && docs/takeover.py [RESULTS [PICTURE]]
"""

from __future__ import annotations

import html
import json
import math
import pathlib
import sys
from typing import NamedTuple

ROOT = pathlib.Path(__file__).resolve().parent.parent
WIDTH, HEIGHT = 720, 480
LEFT, RIGHT, TOP, BOTTOM = 56, 700, 16, 372  # the edges of the plot, in pixels
COLOURS = {
    "ringrift-p2p lock": "#0072b2",
    "ringrift-p2p lock --grace 0": "#56b4e9",
    "etcdctl lock": "#d55e00",
    "consul lock": "#cc79a7",
    "keepalived": "#009e73",
}
INK, GRID = "#24292f", "#e5e7eb"


class Point(NamedTuple):
    """One setting of one tool. Times are in seconds."""

    tool: str
    survived: float
    lost: float
    fastest: float
    median: float
    slowest: float
    two_holders: bool


class Axes(NamedTuple):
    """The largest outage and takeover time that the plot can show."""

    outage: int
    takeover: int

    def x(self, seconds: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * seconds / self.outage, 1)

    def y(self, seconds: float) -> float:
        return round(BOTTOM - (BOTTOM - TOP) * seconds / self.takeover, 1)


def read(path: pathlib.Path) -> list[Point]:
    points = []
    for row in map(json.loads, path.read_text().splitlines()):
        if "tool" in row:
            takeover = (row["takeover"][key] for key in ("min", "median", "max"))
            points.append(Point(row["tool"], row["survived"], row["lost"], *takeover, row["two_holders"]))
    return points


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:g}" y="{y:g}"{attributes}>{html.escape(content)}</text>'


def marker(x: float, y: float, colour: str, two_holders: bool) -> str:
    fill = "#fff" if two_holders else colour
    return f'<circle cx="{x:g}" cy="{y:g}" r="4.5" fill="{fill}" stroke="{colour}" stroke-width="2"/>'


def grid(axes: Axes) -> list[str]:
    middle = ' text-anchor="middle"'
    shapes = [
        text((LEFT + RIGHT) / 2, BOTTOM + 38, "longest outage that the holder survives, s", middle),
        text(-(TOP + BOTTOM) / 2, 18, "takeover time, s", middle + ' transform="rotate(-90)"'),
    ]
    for seconds in range(0, axes.outage + 1, 2):
        shapes.append(f'<path d="M{axes.x(seconds)} {TOP}V{BOTTOM}" stroke="{GRID}"/>')
        shapes.append(text(axes.x(seconds), BOTTOM + 18, str(seconds), middle))
    for seconds in range(0, axes.takeover + 1, 5):
        shapes.append(f'<path d="M{LEFT} {axes.y(seconds)}H{RIGHT}" stroke="{GRID}"/>')
        shapes.append(text(LEFT - 8, axes.y(seconds) + 4, str(seconds), ' text-anchor="end"'))
    return shapes


def series(axes: Axes, points: list[Point], colour: str) -> list[str]:
    """Joins the settings of one tool, and draws the range of both measurements at each."""
    line = " ".join(f"{axes.x(point.survived)},{axes.y(point.median)}" for point in points)
    shapes = [f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>']
    for point in points:
        x, y = axes.x(point.survived), axes.y(point.median)
        ranges = f"M{x} {axes.y(point.fastest)}V{axes.y(point.slowest)}M{x} {y}H{axes.x(point.lost)}"
        shapes += [f'<path d="{ranges}" stroke="{colour}"/>', marker(x, y, colour, point.two_holders)]
    return shapes


def draw(points: list[Point]) -> str:
    axes = Axes(
        outage=2 * math.ceil(max(point.lost for point in points) / 2),
        takeover=5 * math.ceil(max(point.slowest for point in points) / 5),
    )
    shapes = grid(axes)
    for row, (tool, colour) in enumerate(COLOURS.items()):
        settings = [point for point in points if point.tool == tool]
        if settings:
            x, y = LEFT + 230 * (row // 3), BOTTOM + 60 + 18 * (row % 3)
            shapes += series(axes, settings, colour)
            shapes += [f'<path d="M{x} {y - 4}h18" stroke="{colour}" stroke-width="3"/>', text(x + 26, y, tool)]
    for row, label in enumerate(["one active holder", "two active holders"]):
        x, y = LEFT + 460, BOTTOM + 60 + 18 * row
        shapes += [marker(x, y - 4, INK, two_holders=row == 1), text(x + 14, y, label)]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-size="13" fill="{INK}" '
        'font-family="system-ui,sans-serif">\n<rect width="100%" height="100%" rx="8" fill="#fff"/>\n'
        + "\n".join(shapes)
        + "\n</svg>\n"
    )


def main() -> None:
    results = pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "target/bench/takeover.json"
    picture = pathlib.Path(sys.argv[2]) if len(sys.argv) > 2 else ROOT / "docs/takeover.svg"
    points = read(results) if results.exists() else []
    if not points:
        sys.exit(f"{results} has no results; run `cargo bench --bench processes -- takeover` first")
    picture.write_text(draw(points))


if __name__ == "__main__":
    main()
