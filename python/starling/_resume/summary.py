"""What a run has resumed, what it could not resume, and why."""

from __future__ import annotations

import dataclasses
import os
import sys
import threading
from collections.abc import Collection, Mapping
from typing import Final

from starling._core.background_warnings import show_warning
from starling._protocol.error_format import CONTROL_ESCAPES
from starling.errors import ResumeError

START_OVER: Final = "then run with --start-over (start_over=True)"
FINISH_ANYWAY: Final = "or use --resume-anyway (resume_anyway=True) to finish the job as it is"
_REASONS_MAX: Final = 20
NAMES_MAX: Final = 4


@dataclasses.dataclass
class Summary:
    """The counts of one run, and the files and variables for whose sake tasks run again."""

    run: int = 1
    tasks: int = 0
    """The tasks that the program has asked for."""
    resumed: int = 0
    """Those among them that did not run, because their results or those of all their dependents were saved."""
    changed_inputs: set[str] = dataclasses.field(default_factory=set)
    changed_outputs: set[str] = dataclasses.field(default_factory=set)
    """These include the missing ones."""
    damaged: int = 0
    """The files and saved results that could not be read."""
    reasons: dict[str, int] = dataclasses.field(default_factory=dict)
    """Why tasks could not be resumed, with their number, which is 0 if it is unknown. It is replaced, never changed."""
    _announced: list[str] = dataclasses.field(default_factory=list, repr=False, compare=False)
    _lock: threading.Lock = dataclasses.field(default_factory=threading.Lock, repr=False, compare=False)

    def count(self, reasons: Mapping[str, int] | None = None, **counts: int) -> None:
        """Adds to the fields. `reasons` has the number of tasks for each, or 0."""
        with self._lock:
            for name in counts:
                vars(self)[name] += counts[name]
            for reason, count in reasons.items() if reasons else ():
                if reason in self.reasons or len(self.reasons) < _REASONS_MAX:
                    self.reasons = {**self.reasons, reason: self.reasons.get(reason, 0) + count}

    def copy(self) -> Summary:
        with self._lock:
            return dataclasses.replace(
                self, changed_inputs=self.changed_inputs.copy(), changed_outputs=self.changed_outputs.copy()
            )

    def announce_new_lines(self, is_partial: bool) -> bool:
        """Prints the lines that have changed since the last call. False if there are none."""
        with self._lock:
            lines = self.lines()
            if is_partial:
                lines[0] = f"so far, {lines[0]}"
            new, self._announced = [line for line in lines if line not in self._announced], lines
        for line in new:
            announce(line)
        return bool(new)

    def lines(self) -> list[str]:
        """Empty if there is nothing to say, as in most first runs."""
        parts = [f"resumed {self.resumed:,} of {counted(self.tasks, 'task')}"]
        for names, noun, verb in (
            (self.changed_inputs.copy(), "input", "changed"),
            (self.changed_outputs.copy(), "output", "changed or missing"),
        ):
            parts += [f"{counted(len(names), noun)} {verb}: {enumerate_files(names)}"] if names else []
        parts += [f"{counted(self.damaged, 'part')} of the journal damaged"] * bool(self.damaged)
        verb = "not resumed" if self.run > 1 else "cannot be resumed"
        reasons = [
            f"{verb}: {reason}" + (f" ({counted(count, 'task')})" if count else "")
            for reason, count in self.reasons.items()
        ]
        return ["; ".join(parts)] * (self.run > 1) + reasons


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def enumerate_files(files: Collection[str]) -> str:
    """Paths below the working directory are relative."""
    here = os.path.join(os.getcwd(), "")
    names = sorted((name.removeprefix(here) for name in files), key=lambda name: (len(name), name))
    more = len(names) - NAMES_MAX
    return ", ".join(names) if more <= 0 else f"{', '.join(names[: NAMES_MAX - 1])} and {more + 1:,} more"


def overwritten_inputs(paths: Collection[str]) -> ResumeError:
    return ResumeError(
        f"the job writes over its own input {enumerate_files(paths)}, which an earlier run has already changed: "
        f"restore the input, {START_OVER}. A job that writes to another place can be resumed"
    )


def repeated_effects(paths: Collection[str], reason: str) -> ResumeError:
    return ResumeError(
        f"a task would repeat what it has done to {enumerate_files(paths)} in an earlier run, which cannot be rolled "
        f"back, as {reason}: restore the file or move it away and run the program again, {FINISH_ANYWAY}"
    )


def effects_of_other_tasks(paths: Collection[str]) -> ResumeError:
    return ResumeError(
        "tasks with other code or arguments, or of the project of which this is a copy, "
        f"have already added to or updated {enumerate_files(paths)}, and this run "
        f"might repeat that: remove or restore what they have changed and run the program again, {FINISH_ANYWAY}"
    )


def announce(text: str) -> None:
    print(f"starling: {text.translate(CONTROL_ESCAPES)}", file=sys.stderr, flush=True)


def warn(text: str) -> None:
    show_warning(text.translate(CONTROL_ESCAPES))
