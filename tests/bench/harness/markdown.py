"""Formats numbers and Markdown tables."""

import textwrap
from statistics import median

MISSING = "n/a"


def number(value: float) -> str:
    """Rounds to three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def spread(values: list[float]) -> str:
    """Formats the median and the range."""
    if len(values) == 1:
        return number(values[0])
    return f"{number(median(values))} ({number(min(values))} to {number(max(values))})" if values else MISSING


def method(rounds: int, seconds: float) -> str:
    return f"median and range of {rounds} {'round' if rounds == 1 else 'rounds'} of {seconds:g} s"


def section(title: str, caption: str, header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join([f"## {title}", "", textwrap.fill(caption, 120, break_on_hyphens=False), "", *lines, ""])
