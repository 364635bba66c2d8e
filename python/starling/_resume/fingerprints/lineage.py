"""`Lineages`: recognizes a task whose fingerprint has changed with its inputs.

A task's *lineage* is the key that it would have had in the first run: without epochs, draws and later stamps. It finds
the earlier executions of a task, whose effects must be rolled back before the task runs again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from starling._resume.journal.records import NO_KEY, RecordKind, digest

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class Lineages:
    """Computes and records the lineages of one run's tasks."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self.of_futures: dict[bytes, bytes] = {}
        """The lineage of each future, by its fingerprint, where the two differ."""

    def add_first_stamps(self, lineage: bytes, input_stamps: bytes) -> bytes:
        """Mixes in the stamps that a known reader's files had when the job first submitted the task.

        This is the counterpart of `identity.add_input_stamps`, which mixes in the present stamps, and writes the notes
        that are read here.
        """
        if not input_stamps:
            return lineage
        contents = self._job.contents
        first_stamps = contents.first_notes.get(lineage) or contents.notes.get(lineage)
        if first_stamps is None:
            first_stamps = digest(input_stamps)
            self._job.append(RecordKind.NOTE, lineage, first_stamps)
        return digest(lineage + first_stamps)

    def add_future(self, fingerprint: bytes, lineage: bytes) -> None:
        if fingerprint != lineage:
            self.of_futures[fingerprint] = lineage

    def record(self, lineages: dict[bytes, bytes]) -> None:
        """Records the lineages of the tasks that are about to run. `lineages` has them by the tasks' journal keys."""
        pairs = b"".join(key + lineage for key, lineage in lineages.items() if key != lineage)
        if pairs:
            self._job.append(RecordKind.LINEAGES, NO_KEY, pairs)
            self._job.writer.flush()
