"""Repeats a measurement in rounds, alternating between the compared systems, and summarizes the results."""

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from statistics import median

from .markdown import MISSING, number, spread
from .process import BenchError


@dataclass
class Result:
    """One round, as printed by a load generator."""

    rate: float
    p99_ms: float
    max_ms: float
    errors: int
    last_error: str | None

    @staticmethod
    def parse(line: str) -> Result:
        return Result(**json.loads(line))


@dataclass
class Series:
    """The rounds of one system in one row. A round that produced no result is None."""

    rounds: list[Result | None] = field(default_factory=list)

    def completed(self) -> list[Result]:
        return [result for result in self.rounds if result]

    def median_rate(self) -> float:
        return median([result.rate for result in self.completed()] or [0])

    def rate(self) -> str:
        return spread([result.rate for result in self.completed()])

    def p99(self) -> str:
        values = [result.p99_ms for result in self.completed() if result.rate]
        return f"{number(median(values))} ms" if values else MISSING

    def max_latency(self) -> str:
        values = [result.max_ms for result in self.completed() if result.rate]
        return f"{number(max(values))} ms" if values else MISSING

    def errors(self) -> str:
        requests = sum(result.errors for result in self.completed())
        failed = self.rounds.count(None)
        return f"{requests:,}" + (f" (failed rounds: {failed})" if failed else "")

    def ratio(self, baseline: Series) -> str:
        """Returns the median of the per-round throughput ratios."""
        ratios = [a.rate / b.rate for a, b in zip(self.rounds, baseline.rounds) if a and b and b.rate]
        return f"{median(ratios):.2f}" if ratios else MISSING


def alternate(rounds: int, systems: Mapping[str, Callable[[], Result]]) -> dict[str, Series]:
    """Measures each system once per round. Errors are counted and also logged to standard error."""
    series = {name: Series() for name in systems}
    for _ in range(rounds):
        for name, measure in systems.items():
            result = None
            try:
                result = measure()
            except BenchError as error:
                print(f"{name}: round failed: {error}", file=sys.stderr)
            if result and result.errors:
                print(f"{name}: {result.errors} errors, including: {result.last_error}", file=sys.stderr)
            series[name].rounds.append(result)
    return series


def errors(*series: Series) -> str:
    return " / ".join(each.errors() for each in series)
