"""Finds the differences between the results of two builds."""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .player import Result

CORRECTIONS = Path(__file__).parent.parent / "corrections.toml"
# The parts of a shape that depend on timing, such as measurements.
OPTIONAL = re.compile(r"\.(Notes|Doubts|Decisions\[\]|SyncTime|RoundTrip|Outlier|JoiningFor|LastFailure|EarliestIn)")


def differences(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """An object may gain fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key in new or not OPTIONAL.search(key):
                yield from differences(value, new.get(key, "(missing)"), f"{path} {key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for position, (before, after) in enumerate(zip(old, new)):
            yield from differences(before, after, f"{path}[{position}]")
    elif old != new or type(old) is not type(new):
        yield f"{path} was {old!r:.200}, is {new!r:.200}"


def compare(release: str, part: str, old: dict[str, Result], new: dict[str, Result]) -> list[str]:
    """Returns the first difference of each step that has succeeded with `release`."""
    corrections = tomllib.loads(CORRECTIONS.read_text())["correction"]
    corrected = [it["difference"] for it in corrections if release in it["releases"] and it.get("part", part) == part]
    problems = []
    for step, result in old.items():
        if result.succeeded:
            lines = (f"{step}:{it}" for it in differences(result.value, new[step].value if step in new else "(missing)"))
            problems += [line for line in lines if not any(re.fullmatch(pattern, line) for pattern in corrected)][:1]
    return problems
