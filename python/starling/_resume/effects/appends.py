"""`AppendedBytes`: locates the bytes that tasks have appended to a file, without changing the file.

A task can be skipped only if its bytes are still in the file, and repeated only once they are cut out. But the recorded
offset of an append is usually just a lower bound: a worker records the file's size before it writes, and another task
or program may append in between. So the file is searched for the recorded bytes, starting at that offset.
"""

from __future__ import annotations

import collections
from collections.abc import Iterable, Sequence
from typing import IO, Final, NamedTuple

from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.journal.executions import Span
from starling._resume.observing import stamps

_OVERTAKEN_BYTES_MAX: Final = 64 * 1024
"""A task's bytes are still found if another program has appended up to this much between the record and the write."""
_SEARCHED_BYTES_MAX: Final = 64 * 1024 * 1024
"""How much of a file is searched for lines that have moved."""


class Range(NamedTuple):
    start: int
    end: int


class AppendedSpan(NamedTuple):
    """The bytes of one append, with the effect to which they belong."""

    effect: Effect
    span: Span

    def is_at(self, file: IO[bytes], start: int) -> bool:
        """True if the file has this span at `start`. Of a long span, only the first and last bytes are recorded."""
        span = self.span
        tail_start = start + span.length - len(span.tail)
        return _read(file, start, len(span.head)) == span.head and _read(file, tail_start, len(span.tail)) == span.tail


class AppendedBytes:
    def __init__(self, path: str, effects: Sequence[Effect]) -> None:
        self.path = path
        self.stamp = stamps.status(path)
        self.size = max(0, stamps.size_in(self.stamp))
        self.ranges: dict[Effect, dict[int, Range]] = {effect: {} for effect in effects}
        """For each effect, the position in the file of each span that was found, by the span's number."""
        self.statuses = dict.fromkeys(effects, EffectStatus.GONE)
        self.gaps: list[Range] = []
        """The parts of the file that no task has appended."""
        if stamps.size_in(self.stamp) >= 0:
            self.statuses = dict.fromkeys(effects, EffectStatus.PRESENT)
            with open(path, "rb") as file:
                self._locate(file, effects)

    def _locate(self, file: IO[bytes], effects: Sequence[Effect]) -> None:
        pieces = []
        for effect in effects:
            pieces += [AppendedSpan(effect, span) for span in effect.spans.values() if span.length]
        pieces.sort(key=lambda piece: piece.span.offset)
        candidates = [piece for piece in pieces if not piece.effect.is_truncated]
        # A measured span has an exact offset. Other offsets are lower bounds, since they were taken before the write.
        for piece in candidates:
            if piece.span.is_measured and piece.is_at(file, piece.span.offset):
                self._place(piece, piece.span.offset)
        self._place_in_sequence(file, [piece for piece in candidates if not piece.span.is_measured])
        self.gaps = self._find_gaps()
        for piece in self._missing(candidates):
            self._place_in_gap(file, piece)
        if missing := self._missing(pieces):
            self._judge_missing(file, missing, pieces[0].span.offset)

    def _place(self, piece: AppendedSpan, start: int) -> Range:
        place = Range(start, min(start + piece.span.length, self.size))
        self.ranges[piece.effect][piece.span.number] = place
        return place

    def _missing(self, pieces: Iterable[AppendedSpan]) -> list[AppendedSpan]:
        return [piece for piece in pieces if piece.span.number not in self.ranges[piece.effect]]

    def _place_in_sequence(self, file: IO[bytes], pieces: Sequence[AppendedSpan]) -> None:
        """Locates the pieces by walking through the file.

        Tasks that recorded the same offset may have written in any order. So at each position, all pieces whose offset
        has been reached are tried.
        """
        pending = collections.deque(pieces)
        due: list[AppendedSpan] = []
        position = 0
        while pending or due:
            if not due:
                position = max(position, pending[0].span.offset)
            while pending and pending[0].span.offset <= position:
                due.append(pending.popleft())
            if matches := [piece for piece in due if piece.is_at(file, position)]:
                # A short piece may be a prefix of a long one, and an interrupted task may not have written at all.
                piece = max(matches, key=lambda match: (match.span.length, match.effect.execution.has_ended))
                due.remove(piece)
                position = self._place(piece, position).end
            else:
                due.clear()

    def _find_gaps(self) -> list[Range]:
        gaps = []
        position = 0
        for start, end in [*self.ranges_of(self.ranges), Range(self.size, self.size)]:
            if start > position:
                gaps.append(Range(position, start))
            position = end
        return gaps

    def _place_in_gap(self, file: IO[bytes], piece: AppendedSpan) -> None:
        """Locates a write that another program's append has displaced, or that a killed task has left incomplete."""
        span = piece.span
        for index, gap in enumerate(self.gaps):
            if gap.end <= span.offset or gap.start > span.offset + _OVERTAKEN_BYTES_MAX:
                continue
            start = max(gap.start, span.offset)
            found = _read(file, start, min(gap.end - start, _OVERTAKEN_BYTES_MAX + len(span.head)))
            is_short = gap.end == self.size and gap.end - start < span.length
            is_torn = (
                is_short and not piece.effect.execution.has_ended and span.head.startswith(found[: len(span.head)])
            )
            if not is_torn:
                # A match within a line could be part of the other program's row.
                line_start = (b"\n" + found).find(b"\n" + span.head)
                start += line_start
                if line_start < 0 or start + span.length > gap.end or not piece.is_at(file, start):
                    continue
            remains = Range(gap.start, start), Range(self._place(piece, start).end, gap.end)
            self.gaps[index : index + 1] = [rest for rest in remains if rest.start < rest.end]
            return

    def _judge_missing(self, file: IO[bytes], missing: Sequence[AppendedSpan], first_offset: int) -> None:
        """Sets the status of the effects whose pieces were not found.

        The status is `GONE` if the file is too short for the piece. It is `ALTERED` if other bytes are in the piece's
        place, or if one of its lines is elsewhere in the file, as after sorting. Repeating the task might then
        duplicate its rows.
        """
        other_lines: set[bytes] = set()
        budget = _SEARCHED_BYTES_MAX
        for gap in reversed(self.gaps):
            # Ignore what precedes the job's first append: an earlier job may well have written equal lines there.
            if gap.end != first_offset and (count := min(gap.end - gap.start, budget)):
                other_lines.update(_read(file, gap.end - count, count).splitlines())
                budget -= count
        other_lines.discard(b"")
        for effect, span in missing:
            has_other_bytes = not effect.is_truncated and self.has_gap_after(span.offset)
            if has_other_bytes or not other_lines.isdisjoint(span.head.splitlines()):
                self.statuses[effect] = EffectStatus.ALTERED
            elif self.statuses[effect] is EffectStatus.PRESENT:
                self.statuses[effect] = EffectStatus.GONE

    def has_gap_after(self, offset: int) -> bool:
        return bool(self.gaps) and self.gaps[-1].end > offset

    def ranges_of(self, effects: Iterable[Effect]) -> list[Range]:
        """Returns the ranges of the effects' bytes, in file order. Adjacent and overlapping ranges are merged."""
        ranges: list[Range] = []
        for effect in effects:
            ranges += self.ranges[effect].values()
        merged: list[Range] = []
        for start, end in sorted(ranges):
            if merged and start <= merged[-1].end:
                merged[-1] = Range(merged[-1].start, max(end, merged[-1].end))
            else:
                merged.append(Range(start, end))
        return merged

    def still_has(self, effect: Effect) -> bool:
        """True if the effect's bytes are still where they were found, which avoids a new search as the file grows."""
        if self.statuses.get(effect) is not EffectStatus.PRESENT:
            return False
        try:
            with open(self.path, "rb") as file:
                for number, place in self.ranges[effect].items():
                    if not AppendedSpan(effect, effect.spans[number]).is_at(file, place.start):
                        return False
        except OSError:
            return False
        return True


def _read(file: IO[bytes], start: int, count: int) -> bytes:
    file.seek(start)
    return file.read(count)
