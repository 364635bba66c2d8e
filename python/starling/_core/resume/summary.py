"""What a run has resumed, what it could not resume, and why."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Final

_REASONS_MAX: Final = 20


@dataclasses.dataclass
class Summary:
    """The counts of one run. `Job.count` is the only place that changes it."""

    run: int = 1
    tasks: int = 0
    """The tasks that the program has asked for."""
    resumed: int = 0
    """Those among them that did not run, because their results or those of all their dependents were saved."""
    changed_inputs: int = 0
    """The tasks whose input files have changed."""
    changed_outputs: int = 0
    """The tasks whose output files have changed, or are missing."""
    damaged: int = 0
    """The files and saved results that could not be read."""
    reasons: dict[str, int] = dataclasses.field(default_factory=dict)
    """Why tasks could not be resumed, with their number, which is 0 if it is unknown."""

    def add(self, reasons: Mapping[str, int] | None, counts: Mapping[str, int]) -> None:
        fields = vars(self)
        for name in counts:
            fields[name] += counts[name]
        for reason, count in reasons.items() if reasons else ():
            if reason in self.reasons or len(self.reasons) < _REASONS_MAX:
                self.reasons = {**self.reasons, reason: self.reasons.get(reason, 0) + count}

    def lines(self) -> list[str]:
        """Empty if there is nothing to say, as in most first runs."""
        parts = [f"resumed {self.resumed:,} of {counted(self.tasks, 'task')}"]
        parts += [f"{counted(self.changed_inputs, 'input')} changed"] * bool(self.changed_inputs)
        parts += [f"{counted(self.changed_outputs, 'output')} changed or missing"] * bool(self.changed_outputs)
        parts += [f"{counted(self.damaged, 'part')} of the journal damaged"] * bool(self.damaged)
        verb = "not resumed" if self.run > 1 else "cannot be resumed"
        reasons = [
            f"{verb}: {reason}" + (f" ({counted(count, 'task')})" if count else "")
            for reason, count in self.reasons.items()
        ]
        return ["; ".join(parts)] * (self.run > 1) + reasons


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
