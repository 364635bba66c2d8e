"""The measurement of a workload on a system, and the comparison of answers."""

from __future__ import annotations

import statistics
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pandas as pd

# Floats differ with the order in which they were summed.
TOLERANCE = 1e-9
FLOAT32_TOLERANCE = 1e-4


@dataclass
class Result:
    """One line of the output. A failed workload has no seconds."""

    case: str
    system: str
    size: float
    seconds: list[float] = field(default_factory=list)
    # The metrics of `Meter`, averaged over the runs.
    usage: dict[str, float] = field(default_factory=dict)
    # True if the answer differs from the first one that the workload gave.
    wrong: bool = False
    note: str = ""

    @property
    def ok(self) -> bool:
        return bool(self.seconds) and not self.wrong

    @property
    def median(self) -> float:
        return statistics.median(self.seconds)

    def describe(self) -> str:
        """A human-readable summary."""
        figures = "FAILED"
        if self.seconds:
            cpu_s = self.usage["cpu_s"]
            parts = ("kernel", "nodes", "client")
            shares = ", ".join(f"{part} {self.usage[f'{part}_s'] / (cpu_s or 1):4.0%}" for part in parts)
            figures = f"{self.median:7.3f} s  CPU {cpu_s:6.2f} s ({shares})  {self.usage['peak_mb']:5.0f} MB"
        return f"{self.case:26} {self.system:12} {figures}  {self.note}".rstrip()


def find_difference(answer: Any, expected: Any) -> str | None:
    """How two answers differ in values, types, names or order; None if they do not."""
    try:
        assert_equal(answer, expected)
    except (AssertionError, TypeError, ValueError) as error:
        return " ".join(str(error).split())[:300]
    return None


def assert_equal(answer: Any, expected: Any) -> None:
    if isinstance(expected, tuple):
        for pair in zip(answer, expected, strict=True):
            assert_equal(*pair)
    elif isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(answer, expected, rtol=TOLERANCE, atol=TOLERANCE)
    elif isinstance(expected, pd.Series):
        pd.testing.assert_series_equal(answer, expected, rtol=TOLERANCE, atol=TOLERANCE)
    else:
        tolerance = FLOAT32_TOLERANCE if np.asarray(expected).dtype == np.float32 else TOLERANCE
        np.testing.assert_allclose(answer, expected, rtol=tolerance, atol=tolerance, strict=True)
