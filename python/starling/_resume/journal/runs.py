"""`RunInfo`: when and where an earlier run took place, and with which version of the program."""

from __future__ import annotations

import dataclasses
from typing import Final

from starling._resume.journal.relocation import Relocation

GRACE_SECONDS: Final = 10.0
"""A task may have written for this long after the last heartbeat of its run."""
CLOCK_SKEW_SECONDS: Final = 60.0
"""The assumed maximum difference between the clocks of two hosts."""


@dataclasses.dataclass
class RunInfo:
    """What the manifest and the records of a run say about it."""

    relocation: Relocation
    version: str | None
    """The hash of the program's text and arguments."""
    text: str | None
    """The hash of the program's text alone. `None` for a run of Starling 0.2."""
    started: float
    """When the run began. For a run of Starling 0.2, this is the earliest time in its records."""
    ended: float
    """The last time at which the run is known to have been alive."""
    has_recorded_end: bool = False
    has_lost_records: bool = False
    """True if the run has stopped saving early, or if one of its files is damaged."""

    @property
    def is_of_release_0_2(self) -> bool:
        """True for a run of Starling 0.2, or of an earlier release."""
        return self.text is None

    @property
    def has_all_records(self) -> bool:
        """True if each file of a data set was recorded before it was written."""
        return self.has_recorded_end and not (self.has_lost_records or self.is_of_release_0_2)

    def add_end(self, time: float, is_complete: bool) -> None:
        """Notes the end of the run. `is_complete` is true if it was saving until then."""
        self.ended = max(self.ended, time)
        self.has_recorded_end = True
        self.has_lost_records |= not is_complete

    def was_alive_at(self, time: float) -> bool:
        """True if a task of this run may have written a file at this time."""
        return self.started - CLOCK_SKEW_SECONDS <= time <= self.ended + GRACE_SECONDS
