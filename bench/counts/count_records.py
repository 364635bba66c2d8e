"""Compares one workload's measured counts with its record in counts.json. It runs nothing, and touches no file."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

Counts = dict[str, int]

NOISE_PERCENT = 1
LIMIT_PERCENT = 5
RELEASE_PERCENT = 10


class ReasonNeeded(Exception):
    """An update without a reason would accept more work."""


@dataclass(frozen=True)
class Record:
    # Why the counts were last raised. Empty if they have not been since the release.
    reason: str = ""
    current: Counts = field(default_factory=dict)
    release: Counts = field(default_factory=dict)

    def find_failures(self, measured: Counts) -> list[str]:
        """A fall fails too: it would leave room for a later rise, and it may be work that a probe has lost."""
        return [describe(name, self.current, measured) for name in self._find_changes(measured, LIMIT_PERCENT)]

    def find_notices(self, measured: Counts) -> list[str]:
        """The counts that are well above the release's, and those that noise could soon take over the limit."""
        reason = f": {self.reason}" if self.reason else ""
        notices = [
            f"{describe(name, self.release, measured)} since the release{reason}"
            for name, released in self.release.items()
            if 100 * measured.get(name, 0) > (100 + RELEASE_PERCENT) * released
        ]
        return notices + [
            f"{describe(name, self.current, measured)} is close to the limit: update the counts"
            for name in self._find_changes(measured, LIMIT_PERCENT - NOISE_PERCENT)
            if name not in self._find_changes(measured, LIMIT_PERCENT)
        ]

    def update(self, measured: Counts, reason: str) -> Record:
        """Without a reason no count rises, so that small rises cannot add up. Noise changes nothing."""
        changes = self._find_changes(measured, NOISE_PERCENT)
        worse = {name for name in changes if self._is_worse(name, measured)}
        if not reason:
            if refused := [name for name in self._find_changes(measured, LIMIT_PERCENT) if name in worse]:
                raise ReasonNeeded(", ".join(describe(name, self.current, measured) for name in refused))
            changes = [name for name in changes if name not in worse]
        current = {name: count if name in changes else self.current[name] for name, count in measured.items()}
        return replace(self, current=current, reason=reason if reason and worse else self.reason)

    def _find_changes(self, measured: Counts, percent: int) -> list[str]:
        return [
            name
            for name in self.current | measured
            if name not in self.current.keys() & measured.keys()
            or 100 * abs(measured[name] - self.current[name]) > percent * self.current[name]
        ]

    def _is_worse(self, name: str, measured: Counts) -> bool:
        """A count that has changed to nothing may mean that the engine no longer runs, or that a probe is bypassed."""
        return not measured.get(name) or measured[name] > self.current.get(name, 0)


def describe(name: str, before: Counts, after: Counts) -> str:
    change = f" ({after[name] / before[name] - 1:+.1%})" if before.get(name) and name in after else ""
    return f"{name} {before.get(name, 'absent')} -> {after.get(name, 'absent')}{change}"
