"""`Effect`: what one execution of a task has done to one path.

The journal has separate records for the start of a change, for appended bytes, and for the file's state afterwards. An
effect combines them, and answers the questions on which skipping and rollback depend: whether repeating the change is
harmless, and whether the earlier state can be restored.
"""

from __future__ import annotations

import dataclasses
import enum

from starling._resume.journal.executions import Change, Execution, FileOperation, Snapshot, Span
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING


class EffectStatus(enum.Enum):
    """What has become of an effect."""

    PRESENT = enum.auto()
    SUPERSEDED = enum.auto()
    """A later task of the job has replaced, moved or removed the file."""
    GONE = enum.auto()
    """The file no longer has the effect, so running the task again duplicates nothing."""
    ALTERED = enum.auto()
    """Another program has changed the file, so it is unknown whether the file still has the effect."""


@dataclasses.dataclass(eq=False)
class Effect:
    execution: Execution
    change: Change
    """The execution's first change of this kind to the path. A move has a second effect, on its destination."""
    path: str
    spans: dict[int, Span] = dataclasses.field(default_factory=dict)
    """The appends that make up this effect, by their numbers."""
    snapshot: Snapshot | None = None
    """The last snapshot of this path that the task has recorded."""
    is_rolled_back: bool = False
    own_write: Effect | None = None
    """For an append, the earlier write by which the same task started the file, if any."""
    is_truncated: bool = False
    """True if a later run has appended where these bytes were."""

    @property
    def before(self) -> str:
        """The stamp of the path before the effect."""
        return MISSING if self.is_arrival else self.change.before

    @property
    def after(self) -> str | None:
        """The last recorded stamp of the path after the effect, or `None` if there is none, as for an append."""
        if self.is_move:
            return self.execution.outputs.get(self.path, self.change.before) if self.is_arrival else MISSING
        if self.is_append:
            return None
        if self.execution.has_ended:
            return self.execution.outputs.get(self.path, self.before)
        return self.snapshot.stamp if self.snapshot is not None and self.snapshot.stamp else None

    @property
    def at_close(self) -> str | None:
        """The stamp when the task closed the file. Others may have written between then and the task's end."""
        return self.snapshot.stamp if self.snapshot is not None and self.snapshot.is_final else None

    @property
    def is_rewritten_by_task(self) -> bool:
        """True for an append that cannot be duplicated, since its task begins by truncating the file."""
        return self.own_write is not None and not self.own_write.obstructs_repetition

    @property
    def is_append(self) -> bool:
        return self.change.operation is FileOperation.APPEND

    @property
    def is_move(self) -> bool:
        return self.change.operation is FileOperation.MOVE

    @property
    def is_arrival(self) -> bool:
        """True for the effect of a move on its destination."""
        return self.is_move and self.path != self.change.path

    @property
    def is_in_place(self) -> bool:
        """True if the task has opened an existing file without truncating it."""
        return self.change.operation is FileOperation.UPDATE and self.before != MISSING

    @property
    def is_void(self) -> bool:
        """True if the task has left the path unchanged."""
        if self.own_write is not None and self.snapshot is not None:
            # The task has written the file once more, so the stamps of that write cover this append.
            return True
        if self.is_append:
            return self.execution.has_ended and self.before != MISSING and not self.has_bytes
        return self.execution.has_ended and self.after == self.before

    @property
    def has_bytes(self) -> bool:
        return any(span.length for span in self.spans.values())

    @property
    def is_cumulative(self) -> bool:
        """True if running the task twice may give a different file than running it once."""
        if self.is_append:
            return True
        # An empty file is a marker or a lock.
        if self.after is not None and stamps.size_in(self.after) <= 0 and self.execution.has_ended:
            return False
        if self.change.operation is FileOperation.REWRITE:
            return self.before != MISSING
        return self.change.operation is FileOperation.UPDATE

    @property
    def consumes_input(self) -> bool:
        """True if the task has overwritten or removed something that it needs in order to run again."""
        # A subprocess may have read a removed file.
        if self.after == MISSING and not (self.can_restore or self.is_move):
            return True
        return self.change.operation is FileOperation.REWRITE and self.before != MISSING

    @property
    def can_restore(self) -> bool:
        """True if the journal has enough information to restore the path's earlier state."""
        if self.is_move:
            return False
        return self.before in (MISSING, FOLDER) or (self.change.data is not None and not self.is_append)

    @property
    def obstructs_repetition(self) -> bool:
        """True if the task would behave differently while this effect is present.

        Otherwise a repeated task simply overwrites the file, and no rollback is needed.
        """
        if not self.execution.is_finished or self.is_cumulative or self.consumes_input or self.after == MISSING:
            return True
        if self.before != MISSING:
            return False
        if self.after == FOLDER:
            return not self.change.exist_ok
        is_link = stamps.size_in(self.after or "") < 0
        # Creating a link fails if it exists. A task that has probed the path may skip its work if the file exists.
        probes = (stamps.EXISTENCE, stamps.STATUS, stamps.CONTENTS)
        return is_link or any(kind + self.path in self.execution.inputs for kind in probes)
