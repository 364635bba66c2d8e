"""`RunInfo`: when and where an earlier run took place, and with which version of the program."""

from __future__ import annotations

import dataclasses
from typing import Final

from starling._resume.journal.relocation import Relocation

GRACE_SECONDS: Final = 10.0
"""A task may have written for so long after the last heartbeat of its run."""
CLOCK_SKEW_SECONDS: Final = 60.0


@dataclasses.dataclass
class RunInfo:
    relocation: Relocation
    version: str | None
    """The hash of the program's text and arguments."""
    text: str | None
    """The hash of its text alone. `None` for a run of Starling 0.2."""
    started: float
    ended: float
    """The last time at which it is known to have been alive."""
    has_recorded_end: bool = False
    may_lack_records: bool = False
    """True if its machine may have been lost, its saving has stopped, or one of its files is damaged."""

    @property
    def has_all_records(self) -> bool:
        return self.has_recorded_end and not self.may_lack_records

    def add_end(self, time: float, has_all_records: bool) -> None:
        self.ended = max(self.ended, time)
        self.has_recorded_end = True
        self.may_lack_records |= not has_all_records

    def was_alive_at(self, time: float) -> bool:
        return self.started - CLOCK_SKEW_SECONDS <= time <= self.ended + GRACE_SECONDS
