"""What a run tells the user: the summary of what it has resumed, and the messages that several modules share."""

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

# The endings of error messages, which name the options that get past the error.
START_OVER: Final = "then run with --start-over (start_over=True)"
FINISH_ANYWAY: Final = "or use --resume-anyway (resume_anyway=True) to finish the job as it is"
_REASONS_MAX: Final = 20
"""A summary keeps this many distinct reasons, and ignores further ones."""
NAMES_MAX: Final = 4
"""A message abbreviates a list of more files than this."""


@dataclasses.dataclass
class RunSummary:
    """The task counts of one run, and the changed files and variables that have made tasks run again."""

    run: int = 1
    tasks: int = 0
    """The number of tasks that the program has asked for."""
    resumed: int = 0
    """How many of these did not run, because their results or the results of all their dependents were saved."""
    changed_inputs: set[str] = dataclasses.field(default_factory=set)
    changed_outputs: set[str] = dataclasses.field(default_factory=set)
    """The outputs that have changed or are missing."""
    damaged: int = 0
    """The number of journal files and saved results that could not be read."""
    reasons: dict[str, int] = dataclasses.field(default_factory=dict)
    """The number of tasks that could not be resumed, by reason. The number is 0 if it is unknown.

    The dict is replaced and never mutated, so it can be read without the lock, and copies can share it.
    """
    _announced_lines: list[str] = dataclasses.field(default_factory=list, repr=False, compare=False)
    _lock: threading.Lock = dataclasses.field(default_factory=threading.Lock, repr=False, compare=False)

    def count(
        self, reasons: Mapping[str, int] | None = None, *, tasks: int = 0, resumed: int = 0, damaged: int = 0
    ) -> None:
        """Adds each argument to the field of the same name."""
        with self._lock:
            self.tasks += tasks
            self.resumed += resumed
            self.damaged += damaged
            if not reasons:
                return
            for reason, count in reasons.items():
                if reason in self.reasons or len(self.reasons) < _REASONS_MAX:
                    self.reasons = {**self.reasons, reason: self.reasons.get(reason, 0) + count}

    def copy(self) -> RunSummary:
        with self._lock:
            return dataclasses.replace(
                self, changed_inputs=self.changed_inputs.copy(), changed_outputs=self.changed_outputs.copy()
            )

    def announce_new_lines(self, is_partial: bool) -> bool:
        """Prints the lines that have changed since the last call. Returns true if it has printed any."""
        with self._lock:
            lines = self.lines()
            if is_partial:
                lines[0] = f"so far, {lines[0]}"
            new_lines = [line for line in lines if line not in self._announced_lines]
            self._announced_lines = lines
        for line in new_lines:
            announce(line)
        return bool(new_lines)

    def lines(self) -> list[str]:
        """The text of the summary. It is empty if there is nothing to report, as in most first runs."""
        counts = self._describe_counts()
        if self.run > 1:
            return [counts, *self._describe_reasons("not resumed")]
        return self._describe_reasons("cannot be resumed")

    def _describe_counts(self) -> str:
        # Other threads add to these sets without the lock.
        inputs = self.changed_inputs.copy()
        outputs = self.changed_outputs.copy()
        parts = [f"resumed {self.resumed:,} of {format_count(self.tasks, 'task')}"]
        if inputs:
            parts.append(f"{format_count(len(inputs), 'input')} changed: {enumerate_files(inputs)}")
        if outputs:
            parts.append(f"{format_count(len(outputs), 'output')} changed or missing: {enumerate_files(outputs)}")
        if self.damaged:
            parts.append(f"{format_count(self.damaged, 'part')} of the journal damaged")
        return "; ".join(parts)

    def _describe_reasons(self, prefix: str) -> list[str]:
        lines = []
        for reason, count in self.reasons.items():
            line = f"{prefix}: {reason}"
            if count:
                line += f" ({format_count(count, 'task')})"
            lines.append(line)
        return lines


def format_count(count: int, noun: str) -> str:
    """Returns text like "1 task" or "1,200 tasks"."""
    plural = "" if count == 1 else "s"
    return f"{count:,} {noun}{plural}"


def enumerate_files(files: Collection[str]) -> str:
    """Lists files for a message, the shortest names first. Paths below the working directory become relative."""
    working_directory = os.path.join(os.getcwd(), "")
    names = [name.removeprefix(working_directory) for name in files]
    names.sort(key=lambda name: (len(name), name))
    if len(names) <= NAMES_MAX:
        return ", ".join(names)
    shown = names[: NAMES_MAX - 1]
    return f"{', '.join(shown)} and {len(names) - len(shown):,} more"


def overwritten_inputs(paths: Collection[str]) -> ResumeError:
    """The error for a job that has overwritten files which it must read again."""
    return ResumeError(
        f"the job writes over its own input {enumerate_files(paths)}, which an earlier run has already changed: "
        f"restore the input, {START_OVER}. A job that writes to another place can be resumed"
    )


def repeated_effects(paths: Collection[str], reason: str) -> ResumeError:
    """The error for a task that must run again, although its earlier effects cannot be rolled back."""
    return ResumeError(
        f"a task would repeat what it has done to {enumerate_files(paths)} in an earlier run, which cannot be rolled "
        f"back, as {reason}: restore the file or move it away and run the program again, {FINISH_ANYWAY}"
    )


def effects_of_other_tasks(paths: Collection[str]) -> ResumeError:
    """The error for files that were appended to or updated by tasks which this run does not recognize."""
    return ResumeError(
        "tasks with other code or arguments, or of the project of which this is a copy, "
        f"have already added to or updated {enumerate_files(paths)}, and this run "
        f"might repeat that: remove or restore what they have changed and run the program again, {FINISH_ANYWAY}"
    )


def announce(text: str) -> None:
    """Prints a line to standard error, with control characters escaped."""
    print(f"starling: {text.translate(CONTROL_ESCAPES)}", file=sys.stderr, flush=True)


def warn(text: str) -> None:
    """Shows a warning, with control characters escaped."""
    show_warning(text.translate(CONTROL_ESCAPES))
