"""`RunInfo`: when and where an earlier run took place, and with which version of the program."""

from __future__ import annotations

import dataclasses
import enum
from typing import Final

from starling._resume.journal.relocation import Relocation

GRACE_SECONDS: Final = 10.0
"""A task may have written for so long after the last heartbeat of its run."""
CLOCK_SKEW_SECONDS: Final = 60.0


class Coverage(enum.IntEnum):
    """Which records of a run the journal is known to have."""

    SOME = 0
    """Its saving has stopped, a file is damaged, or the journal is in an object store."""
    SYNCED = 1
    """Its machine may have been lost."""
    ALL = 2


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
    coverage: Coverage = Coverage.ALL

    @property
    def is_of_release_0_2(self) -> bool:
        """Or of an earlier one."""
        return self.text is None

    def has_records(self, coverage: Coverage) -> bool:
        return self.has_recorded_end and self.coverage >= coverage

    def add_end(self, time: float, coverage: int) -> None:
        self.ended = max(self.ended, time)
        self.has_recorded_end = True
        self.coverage = min(self.coverage, Coverage(coverage))

    def was_alive_at(self, time: float) -> bool:
        return self.started - CLOCK_SKEW_SECONDS <= time <= self.ended + GRACE_SECONDS
