"""`FileHistory`: the effects of all tasks on one path, and which of them the file still has.

Between two runs, a crash may lose writes, and the user may edit or delete the file. So the records alone do not tell
what the file contains. This module compares the file's current stamp with the stamps before and after each effect, and
searches the file for appended bytes. It never changes the file.
"""

from __future__ import annotations

import bisect
import itertools
import os
from collections.abc import Mapping, Sequence
from typing import Final

from starling._resume.effects.appends import AppendedBytes
from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.journal.executions import FileOperation, Rollback, Span
from starling._resume.journal.runs import RunInfo
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING, FileStamp

_TIME_RESOLUTION_SECONDS: Final = 2.0
"""Some file systems round modification times to this."""


class FileHistory:
    def __init__(self, path: str, runs: Mapping[int, RunInfo]) -> None:
        self.path = path
        self._runs = runs
        self.stamp_while_aside: str | None = None
        """The file's stamp while the file is set aside in the journal, as a leftover of one of Dask's writers."""
        self.successors: dict[Effect, Effect] = {}
        """Maps each superseded effect to the effect that has superseded it."""
        self._effects: list[Effect] = []
        self._statuses: dict[Effect, EffectStatus] = {}
        self._judged_stamp: str | None = None
        """The stamp of the file for which `_statuses` was computed."""
        self._appended: AppendedBytes | None = None
        self._last_appending_run = 0

    # Adding records, in chronological order.

    def add(self, effect: Effect) -> None:
        bisect.insort(self._effects, effect, key=lambda other: (other.execution.run, other.change.time))
        self.invalidate()

    def add_span(self, run: int, effect: Effect, span: Span) -> None:
        if run > self._last_appending_run:
            # A run's first append shows where the file ended. Earlier spans beyond that were lost in between.
            self._last_appending_run = run
            for earlier in self._effects:
                earlier.is_truncated |= any(old.offset + old.length > span.offset for old in earlier.spans.values())
        effect.spans[span.number] = span
        effect.is_truncated = False
        self.invalidate()

    def apply(self, rollback: Rollback) -> None:
        executions = set(rollback.executions)
        for effect in self._effects:
            effect.is_rolled_back = effect.execution.id.hex() in executions
        self._effects = [effect for effect in self._effects if not effect.is_rolled_back]
        self._shift_spans(rollback.cuts)
        self._appended = None
        self.invalidate()

    def _shift_spans(self, cuts: Sequence[Sequence[int]]) -> None:
        """Lowers the offset of each span by the bytes that were cut out before it."""
        if not cuts:
            return
        starts = [start for start, _ in cuts]
        removed_bytes = list(itertools.accumulate(end - start for start, end in cuts))
        for effect in self._effects:
            for number, span in effect.spans.items():
                previous = bisect.bisect_left(starts, span.offset) - 1
                if previous < 0:
                    continue
                _, cut_end = cuts[previous]
                # An offset is only a lower bound, so it may lie within the cut.
                offset = max(span.offset, cut_end) - removed_bytes[previous]
                effect.spans[number] = span._replace(offset=offset)

    def invalidate(self) -> None:
        self._judged_stamp = None

    # The present state.

    @property
    def effects(self) -> list[Effect]:
        return [effect for effect in self._effects if not effect.is_void]

    @property
    def is_shared(self) -> bool:
        return len(self._effects) > 1

    @property
    def has_appends(self) -> bool:
        return self._last_appending_run > 0

    def stamp(self) -> str:
        return self.stamp_while_aside or stamps.of_output(self.path)

    def locate_appends(self) -> AppendedBytes:
        """Searches the file for the appends that come after all other effects."""
        effects = self.effects
        start = len(effects)
        while start > 0 and effects[start - 1].is_append:
            start -= 1
        return AppendedBytes(self.path, effects[start:])

    def status_of(self, effect: Effect) -> EffectStatus:
        if effect.is_append and self._appended is not None and self._appended.still_has(effect):
            return EffectStatus.PRESENT
        return self.statuses().get(effect, EffectStatus.GONE)

    def statuses(self, stamp: str | None = None) -> Mapping[Effect, EffectStatus]:
        if (stamp := stamp or self.stamp()) != self._judged_stamp:
            self._judge(stamp)
            self._judged_stamp = stamp
        return self._statuses

    def _judge(self, stamp: str) -> None:
        """Finds the status of each effect, going from the last run to the first.

        If a run's effects lead to the stamp, then the earlier runs are compared with the stamp from before these
        effects.
        """
        effects = self.effects
        self._statuses = {}
        self._appended = None
        if effects and effects[-1].is_append:
            self._appended = self.locate_appends()
            self._statuses.update(self._appended.statuses)
            effects = effects[: -len(self._statuses)]
            for effect, ranges in self._appended.ranges.items():
                if ranges:
                    stamp = effect.before
                    break
        has_later_effects = False
        for _, newest_first in itertools.groupby(reversed(effects), lambda effect: effect.execution.run):
            of_run = list(newest_first)[::-1]
            count = self._count_present(of_run, stamp, has_later_effects)
            for index, effect in enumerate(of_run):
                if count is None:
                    self._statuses[effect] = _status_after_other_writer(effect)
                else:
                    self._statuses[effect] = EffectStatus.PRESENT if index < count else EffectStatus.GONE
            if count:
                stamp = of_run[0].before
                has_later_effects = True
        self._mark_superseded(effects)

    def _count_present(self, effects: Sequence[Effect], stamp: str, has_later_effects: bool) -> int | None:
        """Returns how many of one run's effects lead to this stamp, or `None` if another program wrote the file."""
        # An append records no stamp to compare with.
        if has_later_effects and effects[-1].is_append and stamp != MISSING:
            return len(effects)
        for index in reversed(range(len(effects))):
            effect = effects[index]
            if stamp == effect.before:
                return _first_that_began_with(effects, index)
            if any(own is not None and have_same_version(own, stamp) for own in (effect.after, effect.at_close)):
                return index + 1
        # Equal contents with a different modification time are weaker evidence, so they are tried second.
        for index in reversed(range(len(effects))):
            if stamps.are_equal(effects[index].before, stamp):
                return _first_that_began_with(effects, index)
            if self._may_be_half_done(effects[index], stamp):
                # Later tasks may have finished while this one had the file open.
                return len(effects)
        # An empty or missing file has none of the effects, no matter who emptied or removed it.
        return 0 if stamps.size_in(stamp) <= 0 else None

    def _may_be_half_done(self, effect: Effect, stamp: str) -> bool:
        """True if an interrupted task may have left the file with this stamp, judging by the modification time."""
        if effect.execution.has_ended or effect.is_append or effect.is_move:
            return False
        if effect.at_close is not None:
            return False
        if stamp == FOLDER:
            return effect.before == MISSING
        if effect.after == MISSING:
            return False
        if stamp == MISSING:
            # Only Starling 0.2 records neither the function nor a removal.
            return not (effect.execution.function or effect.is_in_place)
        run = self._runs[effect.execution.run]
        file = FileStamp.parse(stamp)
        if file is not None and file.mtime_ns / 1e9 >= effect.change.time - _TIME_RESOLUTION_SECONDS:
            return run.was_alive_at(file.mtime_ns / 1e9)
        # The file is a link, or has kept the modification time of its source. The inode's change time tells when it was
        # created.
        return os.path.lexists(self.path) and run.was_alive_at(os.lstat(self.path).st_ctime)

    def _mark_superseded(self, effects: Sequence[Effect]) -> None:
        """Marks the effects that later effects have replaced.

        A write that is not cumulative supersedes all earlier effects. A rewrite, which builds on the file's contents,
        supersedes only the effects that are not cumulative.
        """
        self.successors = {}
        replacement: Effect | None = None
        rewrite: Effect | None = None
        for effect in reversed(effects):
            if self._statuses[effect] is not EffectStatus.PRESENT:
                continue
            successor = replacement if effect.is_cumulative else rewrite or replacement
            if successor is not None:
                self._statuses[effect] = EffectStatus.SUPERSEDED
                self.successors[effect] = successor
            if not effect.is_cumulative:
                replacement = effect
                rewrite = None
            elif effect.change.operation is FileOperation.REWRITE:
                rewrite = effect


def _first_that_began_with(effects: Sequence[Effect], index: int) -> int:
    """Returns the first index of the adjacent effects that began with the same file version as `effects[index]`.

    Concurrent tasks record the same version.
    """
    while index > 0 and stamps.are_equal(effects[index - 1].before, effects[index].before):
        index -= 1
    return index


def _status_after_other_writer(effect: Effect) -> EffectStatus:
    has_written_nothing = effect.after == effect.before
    return EffectStatus.ALTERED if effect.is_cumulative and not has_written_nothing else EffectStatus.GONE


def have_same_version(first: str, second: str) -> bool:
    """Like `stamps.are_equal`, but one of the stamps may be only a file status, without a hash."""
    return stamps.are_equal(first, second) or first.startswith(f"{second}:") or second.startswith(f"{first}:")
