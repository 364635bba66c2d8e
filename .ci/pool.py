"""Runs steps side by side, as far as their prerequisites and the cores allow."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from outcomes import Outcome, Timing, read_outcome
from steps import ALONE, Step

ROOT = Path(__file__).resolve().parent.parent
LOGS = ROOT / "target" / "logs"
FAILED_LINES_MAX = 300
POLL_SECONDS = 0.1
TERMINATION_SECONDS = 20


class Deadline(NamedTuple):
    """The limits of an optional step. The first two are values of `time.monotonic`."""

    start: float
    end: float
    hang_seconds: float
    """A step that is stopped after running for so long has failed. Otherwise it was only late."""
    reserved_seconds: Mapping[Step, float] = {}
    """The time that each regular step still needs, unless it has ended."""

    def allows_start(self, unfinished: Sequence[Step]) -> bool:
        return time.monotonic() + sum(self.reserved_seconds.get(step, 0) for step in unfinished) < self.start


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
            lines = [line for line in log.splitlines() if not line.lstrip().startswith("PASS [")]
            print(*lines[-FAILED_LINES_MAX:], f"The whole output is in {self.log}", sep="\n")
        print(f"{time.strftime('%T')} {self.step.name}: {outcome} after {timing.wall:.0f} s", flush=True)
        return outcome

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


def run_steps(steps: Sequence[Step], deadlines: Mapping[Step, Deadline]) -> list[Outcome]:
    """Runs the steps, earlier ones first.

    A step has no outcome if one that it needs has failed, or if it has missed a deadline.
    """
    waiting, running, outcomes = list(steps), list[RunningStep](), list[Outcome]()
    not_passed = {step.name for step in steps}
    try:
        while True:
            unfinished = waiting + [each.step for each in running]
            in_time = [step for step in waiting if step not in deadlines or deadlines[step].allows_start(unfinished)]
            ready = [step for step in in_time if not_passed.isdisjoint(step.needs)]
            for step in steps_to_start(ready, [each.step for each in running]):
                waiting.remove(step)
                running.append(RunningStep(step))
            if not running:
                return outcomes
            time.sleep(POLL_SECONDS)
            must_yield = any(each.step.load == ALONE for each in running)
            for each in list(running):
                each.set_niceness(19 if must_yield and each.step.can_yield else 0)
                if outcome := each.poll():
                    running.remove(each)
                    outcomes.append(outcome)
                    if not outcome.has_failed:
                        not_passed.remove(each.step.name)
                elif each.step in deadlines and time.monotonic() > deadlines[each.step].end:
                    stop([each])
                    running.remove(each)
                    print(f"{time.strftime('%T')} {each.step.name}: stopped unfinished; see {each.log}", flush=True)
                    seconds = time.monotonic() - each.started
                    if seconds > deadlines[each.step].hang_seconds:
                        outcomes.append(read_outcome(each.step, 1, Timing(seconds, 0), log="", records=""))
    finally:
        stop(running)
