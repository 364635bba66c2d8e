"""`Lineages`: recognizes a task whose fingerprint has changed with its inputs.

A task's *lineage* is the key that it would have had in the first run: without epochs, draws and later stamps. It finds
the earlier executions of a task, whose effects must be rolled back before the task runs again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from starling._resume.journal.records import NO_KEY, Kind, digest

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class Lineages:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self.of_futures: dict[bytes, bytes] = {}
        """By their fingerprints, where the two differ."""

    def add_first_stamps(self, lineage: bytes, input_stamps: bytes) -> bytes:
        """The counterpart of `identity.add_input_stamps`, whose notes it uses."""
        if not input_stamps:
            return lineage
        contents = self._job.contents
        if (first := contents.first_notes.get(lineage) or contents.notes.get(lineage)) is None:
            self._job.append(Kind.NOTE, lineage, first := digest(input_stamps))
        return digest(lineage + first)

    def add_future(self, fingerprint: bytes, lineage: bytes) -> None:
        if fingerprint != lineage:
            self.of_futures[fingerprint] = lineage

    def record(self, lineages: dict[bytes, bytes]) -> None:
        """Takes those of the tasks that are about to run, by their keys."""
        if pairs := b"".join(key + lineage for key, lineage in lineages.items() if key != lineage):
            self._job.append(Kind.LINEAGES, NO_KEY, pairs)
            self._job.writer.flush()
