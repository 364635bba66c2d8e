"""Runs steps side by side, as far as their prerequisites and the cores allow."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from outcomes import Outcome, Timing, read_outcome, shows_failure
from steps import ALONE, Step

ROOT = Path(__file__).resolve().parent.parent
LOGS = ROOT / "target" / "logs"
FAILED_LINES_MAX = 300
POLL_SECONDS = 0.1
TERMINATION_SECONDS = 20
HANG_MARGIN_SECONDS = 5 * 60


class Deadline(NamedTuple):
    """The limits of a step of the queue."""

    end: float
    """A value of `time.monotonic`."""
    recorded_seconds: float

    def allows_start(self) -> bool:
        return time.monotonic() + self.recorded_seconds <= self.end

    def is_hung(self, seconds: float) -> bool:
        """True if a step that is stopped after running for so long has failed. Otherwise it was only late."""
        return seconds > 2 * self.recorded_seconds + HANG_MARGIN_SECONDS


class RunningStep:
    """A step in a session of its own."""

    def __init__(self, step: Step) -> None:
        self.step = step
        self.log, self.skips = LOGS / f"{step.name}.log", LOGS / f"{step.name}.skips"
        self.skips.write_text("")
        environment = {**os.environ, "STARLING_SKIPS": str(self.skips), "STARLING_STEP": step.name}
        # The tests start hundreds of processes, each of which would otherwise compile the packages.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        print(f"{time.strftime('%T')} {step.name}: {step.purpose}", flush=True)
        self.started = time.monotonic()
        self.niceness = 0
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*(["nice"] if step.can_yield else []), "bash", "-euo", "pipefail", "-c", step.command],
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def poll(self) -> Outcome | None:
        """Returns the outcome, or None while the step is running."""
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if pid == 0:
            return None
        self.process.returncode = os.waitstatus_to_exitcode(status)
        timing = Timing(time.monotonic() - self.started, usage.ru_utime + usage.ru_stime)
        log = self.log.read_text(errors="replace")
        outcome = read_outcome(self.step, self.process.returncode, timing, log, self.skips.read_text())
        if outcome.has_failed:
            self.print_log()
        print(f"{time.strftime('%T')} {self.step.name}: {outcome} after {timing.wall:.0f} s", flush=True)
        return outcome

    def judge_stopped(self, deadline: Deadline, log: str, seconds: float) -> Outcome | None:
        """A step that was stopped has failed if it hung, or if its log at the deadline shows a failed test."""
        print(f"{time.strftime('%T')} {self.step.name}: stopped at the deadline after {seconds:.0f} s", flush=True)
        if deadline.is_hung(seconds):
            problem = f"its recorded time is only {deadline.recorded_seconds:.0f} s"
        elif shows_failure(log):
            problem = "a test had failed by then"
        else:
            return None
        self.print_log()
        print(f"{time.strftime('%T')} {self.step.name}: FAILED, since {problem}", flush=True)
        return read_outcome(self.step, 1, Timing(seconds, 0), log="", records="")

    def print_log(self) -> None:
        lines = self.log.read_text(errors="replace").splitlines()
        lines = [line for line in lines if not line.lstrip().startswith("PASS [")]
        print(*lines[-FAILED_LINES_MAX:], f"The whole output is in {self.log}", sep="\n")

    def set_niceness(self, niceness: int) -> None:
        """Where Linux gives each session an equal share of the CPU, `nice` has no effect on other steps."""
        if niceness != self.niceness:
            with contextlib.suppress(OSError):
                Path(f"/proc/{self.process.pid}/autogroup").write_text(str(niceness))
                self.niceness = niceness

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)


def stop(running: Sequence[RunningStep]) -> None:
    for each in running:
        each.send_signal(signal.SIGTERM)
    for each in running:
        try:
            each.process.wait(TERMINATION_SECONDS)
        except subprocess.TimeoutExpired:
            each.send_signal(signal.SIGKILL)
            each.process.wait()


def fit_together(steps: Sequence[Step]) -> bool:
    if any(step.load == ALONE for step in steps):
        steps = [step for step in steps if not step.can_yield]
    return sum(step.load for step in steps) <= ALONE


def steps_to_start(ready: Sequence[Step], running: Sequence[Step]) -> list[Step]:
    """Only steps that yield overtake one that waits for room, since it would otherwise wait until the end."""
    starting, is_reserved = list[Step](), False
    for step in ready:
        others = [*running, *starting]
        if (is_reserved and not step.can_yield) or any(set(step.locks) & set(other.locks) for other in others):
            continue
        if fit_together([step, *others]):
            starting.append(step)
        else:
            is_reserved = True
    return starting


def drop_dependents(failed: Step, waiting: Sequence[Step]) -> list[Step]:
    """The waiting steps that do not need the failed one, also not indirectly."""
    remaining = [step for step in waiting if failed.name not in step.needs]
    for step in waiting:
        if failed.name in step.needs:
            remaining = drop_dependents(step, remaining)
    return remaining


def find_candidates(waiting: Sequence[Step], running: Sequence[Step], deadlines: Mapping[Step, Deadline]) -> list[Step]:
    """The queue waits until the gate has ended. Its units would slow the gate, and overtake those that need cargo."""
    if any(step not in deadlines for step in [*waiting, *running]):
        return [step for step in waiting if step not in deadlines]
    return [step for step in waiting if deadlines[step].allows_start()]


def stop_at_deadline(late: Sequence[RunningStep], deadlines: Mapping[Step, Deadline]) -> list[Outcome]:
    """Returns the failures among these steps."""
    now = time.monotonic()
    # The signal makes tests fail, so the logs are read before it.
    logs = [each.log.read_text(errors="replace") for each in late]
    stop(late)
    failures = []
    for each, log in zip(late, logs, strict=True):
        if failure := each.judge_stopped(deadlines[each.step], log, now - each.started):
            failures.append(failure)
    return failures


def run_steps(
    steps: Sequence[Step], deadlines: Mapping[Step, Deadline], on_outcome: Callable[[Outcome], None]
) -> list[Outcome]:
    """Runs the steps, earlier ones first. Those with a deadline are the queue, and the others the gate.

    A step has no outcome if one that it needs has not passed, or if it has missed its deadline.
    """
    waiting, running, outcomes = list(steps), list[RunningStep](), list[Outcome]()
    not_passed = {step.name for step in steps}
    try:
        while True:
            running_steps = [each.step for each in running]
            candidates = find_candidates(waiting, running_steps, deadlines)
            ready = [step for step in candidates if not_passed.isdisjoint(step.needs)]
            for step in steps_to_start(ready, running_steps):
                waiting.remove(step)
                running.append(RunningStep(step))
            if not running:
                return outcomes
            time.sleep(POLL_SECONDS)

            must_yield = any(each.step.load == ALONE for each in running)
            ended, late = list[Outcome](), list[RunningStep]()
            for each in list(running):
                each.set_niceness(19 if must_yield and each.step.can_yield else 0)
                if outcome := each.poll():
                    running.remove(each)
                    ended.append(outcome)
                elif each.step in deadlines and time.monotonic() > deadlines[each.step].end:
                    late.append(each)
            ended += stop_at_deadline(late, deadlines)
            running = [each for each in running if each not in late]

            for outcome in ended:
                outcomes.append(outcome)
                on_outcome(outcome)
                if outcome.has_failed:
                    waiting = drop_dependents(outcome.step, waiting)
                else:
                    not_passed.remove(outcome.step.name)
    finally:
        stop(running)
