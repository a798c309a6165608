# /// script
# requires-python = ">=3.15"
# dependencies = ["matplotlib==3.11.2"]
# ///
"""Plots failover and throughput from the Markdown tables that `run` prints and performance.md holds."""

import argparse
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path

import matplotlib.style
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.layout_engine import ConstrainedLayoutEngine
from matplotlib.ticker import EngFormatter

sys.dont_write_bytecode = True

from harness.markdown import MISSING, number

DOCS = Path(__file__).resolve().parents[2] / "docs"
OUR_COLOR = "#0969da"
PEER_COLOR = "#e0a04a"
BAR_HEIGHT = 0.4

Row = dict[str, str]


@dataclass(frozen=True)
class Panel:
    """One comparison. `category`, `ours`, `peer` and the keys of `only` name columns of the table."""

    heading: str
    ours: str
    peer: str
    unit: str
    category: str = "clients"
    only: dict[str, str] = field(default_factory=dict)


FAILOVER = Panel("Failover on slow disks", "agent", "etcd", "seconds from the leader's crash to a write", "sync")
THROUGHPUT = [
    Panel("Three processes over TCP", "default", "hashicorp/raft", "commits/s, log on disk", only={"log": "on disk"}),
    Panel("Three processes over TCP", "default", "hashicorp/raft", "commits/s, log in memory", only={"log": "in memory"}),
    Panel("Three servers in one process", "default", "openraft", "commits/s, one worker", only={"workers": "1"}),
    Panel("Three servers in one process", "default", "openraft", "commits/s, two workers", only={"workers": "2"}),
    Panel("The agent against etcd", "requests/s", "etcd", "PUT requests/s", only={"request": "PUT"}),
    Panel("SQLite against hiqlite", "inserts/s", "hiqlite", "inserts/s"),
]


def read_rows(page: str, panel: Panel) -> list[Row]:
    section = page.partition(f"## {panel.heading}\n")[2].partition("\n#")[0]
    table = re.search(r"(^\|.*\n?){3,}", section, re.MULTILINE)
    if table is None:
        raise ValueError(f"no table under {panel.heading!r}")
    header, _rule, *body = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table[0].splitlines())
    for column in (panel.category, panel.ours, panel.peer, *panel.only):
        if column not in header:
            raise ValueError(f"no column {column!r} under {panel.heading!r}")
    rows = [dict(zip(header, cells, strict=True)) for cells in body]
    selected = [row for row in rows if panel.only.items() <= row.items()]
    if not selected:
        raise ValueError(f"no row with {panel.only} under {panel.heading!r}")
    return selected


def read_spread(cell: str) -> tuple[float, float, float]:
    """Returns the median, minimum and maximum. If every round failed, they are zero, which draws no bar."""
    if cell == MISSING:
        return 0, 0, 0
    match = re.fullmatch(r"([\d.]+) \(([\d.]+) to ([\d.]+)\)", cell.replace(",", ""))
    if match is None:
        raise ValueError(f"expected 'MEDIAN (MIN to MAX)', found {cell!r}")
    return float(match[1]), float(match[2]), float(match[3])


def draw_panel(axes: Axes, panel: Panel, rows: list[Row]) -> None:
    systems = [("autopilot", panel.ours, OUR_COLOR), (panel.peer, panel.peer, PEER_COLOR)]
    for side, (name, column, color) in enumerate(systems):
        for index, row in enumerate(rows):
            median, low, high = read_spread(row[column])
            label = MISSING if row[column] == MISSING else number(median)
            # The median leaves out the rounds that timed out.
            if "failed rounds" in row and (failed := int(row["failed rounds"].split("/")[side])):
                label += f" ({failed} failed)"
            bar = axes.barh(
                index + (side - 0.5) * BAR_HEIGHT,
                median,
                BAR_HEIGHT,
                xerr=[[median - low], [high - median]],
                error_kw={"linewidth": 1},
                color=color,
                label=name if index == 0 else None,
            )
            axes.bar_label(bar, [label], padding=3, fontsize="small")
    axes.set_yticks(range(len(rows)), [row[panel.category].replace(", ", ",\n") for row in rows])
    axes.set(title=panel.heading, xlabel=panel.unit, ylabel=panel.category)
    axes.xaxis.set_major_formatter(EngFormatter(sep=""))
    axes.invert_yaxis()
    axes.margins(x=0.35)
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper right", frameon=False)


def draw(page: str, panels: list[Panel], columns: int, better: str) -> Figure:
    lines = len(panels) // columns
    figure = Figure(figsize=(7.8, 3.2 * lines), layout=ConstrainedLayoutEngine(h_pad=0.1, w_pad=0.1))
    for index, panel in enumerate(panels, start=1):
        draw_panel(figure.add_subplot(lines, columns, index), panel, read_rows(page, panel))
    figure.supxlabel(f"{better} is better. Bars are medians, and lines are ranges.", fontsize="medium")
    return figure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    page_help = "a Markdown file (default: docs/reference/performance.md)"
    parser.add_argument("page", nargs="?", type=Path, default=DOCS / "reference/performance.md", help=page_help)
    parser.add_argument("--output", type=Path, default=DOCS / "images", metavar="DIR", help="default: docs/images")
    arguments = parser.parse_args()

    # Local settings, random ids or a date would make the files differ between runs.
    matplotlib.style.use(["default", {"svg.hashsalt": "autopilot", "svg.fonttype": "none", "font.size": 9}])
    page = arguments.page.read_text(encoding="utf-8")
    figures = {
        "failover.svg": draw(page, [FAILOVER], columns=1, better="Shorter"),
        "throughput.svg": draw(page, THROUGHPUT, columns=2, better="Longer"),
    }
    arguments.output.mkdir(parents=True, exist_ok=True)
    for name, figure in figures.items():
        figure.savefig(arguments.output / name, metadata={"Date": None})


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError) as error:
        sys.exit(f"error: {error}")
