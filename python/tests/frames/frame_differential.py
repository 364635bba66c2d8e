"""Differential testing of random dask.dataframe programs, on the engine and as Python tasks:
`frame_differential.py SEED COUNT [--seconds N] [--matching PATTERN] [--timing]`.

Whatever a program observes must be the same for both: values, dtypes, labels, order and partitions. A program that is
native as a whole must also have pandas' values. `frame_exemptions.py` lists the differences that are accepted, and a
run prints how many programs have needed each.

A program is also flagged if its SQL grows faster than its expression, and with `--timing` if it is slow on the engine.
One that hangs ends the run, which prints its seed and the stacks of all threads.
"""

import argparse
import contextlib
import faulthandler
import os
import random
import re
import shutil
import sys
import tempfile
import threading
import time
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, takewhile
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import dask
import pandas as pd
from dask.dataframe.dask_expr._shuffle import divisions_lru
from frame_comparison import difference_from_pandas, misalignment, single_precision, strict_difference
from frame_exemptions import Exemption, applied
from frame_growth import excess_growth, recorded_statements
from frame_observations import (
    COMPUTING_LINES,
    FED_OBSERVATIONS,
    Context,
    Observation,
    Observed,
    choose_observations,
    compute,
)
from frame_programs import PANDAS, Generator, Program, evaluate
from frame_sources import Sources, make_layouts, make_sources

import starling
from starling._frames import compute as frames_compute
from starling._frames.compute import outcomes
from starling._frames.explain.explanation import describe
from starling._frames.plan import costs

MODES = {
    "require": {"starling.native": "require", "starling.native-min-size": 0},
    "on": {"starling.native": "on", "starling.native-min-size": 0},
    "default": {"starling.native": "on", "starling.native-min-size": "8 MiB"},
    "fed": {"starling.native": "on", "starling.native-min-size": 1},
}
TASKS = {"starling.native": "off", "dataframe.shuffle.method": "tasks"}
SMALL_SOURCES = [
    *["files", "pair"] * 8,
    *["file", "typed"] * 5,
    *["arrow", "persisted_categories"] * 3,
    *["csv_categories", "parquet_categories", "converted_categories"] * 2,
    *["many", "late", "memory", "blocks", "persisted"] * 3,
    *["csv", "options0", "options1", "hive", "filtered"] * 2,
    "staged",
    *["store", "store", "store_hive", "row_groups", "arrow_fs"],
]
FED_SOURCES = [
    *["files", "pair", "many", "csv", "options0", "options1"] * 2,
    "file",
    "typed",
    "hive",
    "late",
    "persisted",
]
LARGE_SOURCES = [*["padded"] * 5, "padded_many"]
FLAGGED = ("WRONG", "SQL GROWS", "SLOW")
OUTCOMES = [*FLAGGED, "Dask differs", "fell back", "native", "declined", "refused by Dask"]
"""In order of precedence: a program's outcome is the first of these among its observations."""
FED_SHARE = 0.15
"""Of the programs, those in the mode `fed`. `--matching "mode fed"` selects them."""
SEEDS_PER_DATA_SET = 100
PROGRAM_TIMEOUT_SECONDS = 300
"""Most programs take about a second. Under pytest, its own timeout applies instead."""


class Verdict(NamedTuple):
    outcome: str
    kind: str = ""
    details: str = ""
    observation: str = ""


class Trial:
    """Runs one program with both executors."""

    def __init__(self, client: starling.Client, folder: Path, seed: int, program: Program, mode: str) -> None:
        self.client, self.folder, self.seed, self.program = client, folder, seed, program
        self.mode = mode
        # Only a client reads futures.
        needs_client = any("persist" in line for line in program.lines)
        self.engine = {"scheduler": client, **MODES[mode]}
        self.tasks = {"scheduler": client if needs_client else "sync", **TASKS}
        self.values: list[Any] = []
        """The collection that each program line has produced so far."""

    def run(self, sources: Sources) -> Verdict:
        frames, self.pandas_frames = sources
        verdicts = []
        for line in self.program.lines:
            if line in COMPUTING_LINES:
                verdict, lazy = self.check(COMPUTING_LINES[line])
                verdicts.append(verdict)
            else:
                lazy = self.build(line, frames)
            if lazy is None:
                verdicts.append(Verdict("refused by Dask"))
                break
            self.values.append(lazy)
        else:
            observations = choose_observations(lazy, random.Random(f"observations {self.seed}"))
            observations += self.fed_observations(lazy)
            verdicts += [self.check(observation)[0] for observation in observations]
        return min(verdicts, key=lambda verdict: OUTCOMES.index(verdict.outcome))

    def fed_observations(self, lazy: Any) -> list[Observation]:
        rng = random.Random(f"fed observations {self.seed}")
        count = 2 if self.mode == "fed" else int(rng.random() < 0.15)
        return rng.sample(FED_OBSERVATIONS, count) if lazy.ndim else []

    def build(self, line: str, frames: dict[str, Any]) -> Any:
        """Evaluates a program line. None if Dask raises."""
        try:
            with dask.config.set(self.tasks):
                return evaluate(line, self.values[-1] if self.values else None, frames)
        except Exception:
            return None

    def observe(self, observation: Observation, lazy: Any, settings: dict[str, Any]) -> Observed | Exception:
        # Neither executor may reuse the divisions that the other has sampled.
        divisions_lru.clear()
        try:
            with dask.config.set(settings):
                return observation(lazy, Context(self.client, self.folder, random.Random(self.seed)))
        except Exception as error:
            return error

    def check(self, observation: Observation) -> tuple[Verdict, Any]:
        """Observes the latest line. Also returns the collection that was stored, if any."""
        before = outcomes.copy()
        with recorded_statements() as statements:
            actual = self.observe(observation, self.values[-1], self.engine)
        counted = outcomes - before
        if isinstance(actual, starling.NativeError) and not counted["failed"]:
            if counted["native"]:
                # Only some of the observation's computations ran on the engine.
                actual = self.observe(observation, self.values[-1], self.engine | MODES["on"])
            elif observation not in COMPUTING_LINES.values():
                return Verdict("declined"), None
        expected = self.observe(observation, self.values[-1], self.tasks)
        verdict = self.judge(actual, expected, counted, may_be_tasks=observation.__name__ == "fired_persist")
        if verdict.outcome != "WRONG" and (growth := excess_growth(self.values[-1], statements)):
            verdict = Verdict("SQL GROWS", details=growth)
        verdict = verdict._replace(observation=observation.__name__)
        return verdict, next((each.stored for each in (actual, expected) if isinstance(each, Observed)), None)

    def judge(
        self,
        actual: Observed | Exception,
        expected: Observed | Exception,
        counted: Counter[str],
        may_be_tasks: bool = False,
    ) -> Verdict:
        """With `may_be_tasks`, tasks may have taken over a native plan, and give Dask's values instead of pandas'."""
        if isinstance(actual, Exception):
            if isinstance(expected, Exception):
                # In the mode `require`, that is how the engine leaves a program to the tasks.
                if not isinstance(actual, starling.NativeError):
                    applied.add(Exemption.BOTH_RAISE if type(actual) is type(expected) else Exemption.OTHER_EXCEPTION)
                return Verdict("refused by Dask")
            if not isinstance(actual, starling.NativeError):
                return Verdict("WRONG", "exception", repr(actual))
            return Verdict("fell back", details=str(actual)) if counted["failed"] else Verdict("declined")
        if counted["native"] and (problem := self.wrong_values(actual)):
            is_shared = isinstance(expected, Observed) and not strict_difference(actual.comparable, expected.comparable)
            if is_shared and may_be_tasks:
                applied.add(Exemption.TASKS_TOOK_OVER)
                return Verdict("fell back", details=problem)
            if not (is_shared and self.averages_large_integers()):
                return Verdict("WRONG", "values, as in the tasks" if is_shared else "values", problem)
            applied.add(Exemption.LARGE_INTEGERS)
        if isinstance(expected, Exception):
            applied.add(Exemption.ONLY_TASKS_RAISE)
            return Verdict("refused by Dask")
        if difference := strict_difference(actual.comparable, expected.comparable):
            if not self.dask_differs():
                return Verdict("WRONG", *difference)
            applied.add(Exemption.DASK_DIFFERS)
            return Verdict("Dask differs", *difference)
        return Verdict("native" if counted["native"] else "fell back" if counted["failed"] else "declined")

    def averages_large_integers(self) -> bool:
        """Dask sums them exactly. pandas sums doubles, so its mean depends on the order of terms that cancel."""
        return all(any(word in line for line in self.program.lines) for word in ("mean", "'big'"))

    def against_pandas(self, actual: Any, line: int, expected: Any) -> str | None:
        program = self.program
        has_column_order = program.has_column_order or line < len(program.lines) - 1
        has_late_blanks = mentions(program, "late")
        return difference_from_pandas(actual, expected, has_column_order, has_late_blanks)

    def wrong_values(self, actual: Observed) -> str | None:
        """Compares with pandas, but only for fully native plans: Python tasks may give Dask's values instead."""
        if actual.full_result is None or len(self.values) > len(self.program.expected):
            return None
        line = len(self.values) - 1
        expected = self.program.expected[line]
        problem = self.against_pandas(actual.full_result, line, expected) or misalignment(actual.full_result, expected)
        if problem and not self.is_wholly_native():
            applied.add(Exemption.PARTLY_TASKS)
            return None
        return problem

    def is_wholly_native(self) -> bool:
        """`explain` shows the first plan. A later one, made after an assumption has failed, may leave more to tasks."""
        with mock.patch.object(frames_compute, "_report", wraps=frames_compute._report) as report:
            self.observe(compute, self.values[-1], self.engine)
        with dask.config.set(self.engine):
            plan = describe(report.call_args.args[1].plan) if report.called else starling.explain(self.values[-1])
        by_python = {line for line in plan.splitlines() if line.startswith("Python:")}
        return "engine:" in plan and by_python <= {"Python: from_pandas", "Python: from_pandas, [columns]"}

    def dask_differs(self) -> bool:
        """True if the engine matches pandas and the tasks do not, at the last line that pandas can check or a later
        one."""
        last = min(len(self.values), len(self.program.expected)) - 1
        return any(self.dask_differs_at(line, line == last) for line in range(last, len(self.values)))

    def dask_differs_at(self, line: int, is_known: bool) -> bool:
        seen = [self.observe(compute, self.values[line], settings) for settings in (self.engine, self.tasks)]
        if is_known:
            expected = self.program.expected[line]
        else:
            # The rows depend on Dask's partitions, so pandas continues from those of the tasks.
            before = self.observe(compute, self.values[line - 1], self.tasks)
            if not isinstance(before, Observed):
                return False
            expected = evaluate(self.program.lines[line], before.full_result, self.pandas_frames, PANDAS)
        has_values = [
            not self.against_pandas(it.full_result, line, expected) for it in seen if isinstance(it, Observed)
        ]
        if has_values == [True, True]:
            # Strings that were selected from mixed labels stay objects, unless Dask's optimizer selects them earlier.
            results = [*(it.full_result for it in seen if isinstance(it, Observed)), expected]
            return [isinstance(it, pd.Series) and it.index.dtype == object for it in results] == [True, False, True]
        return has_values == [True, False]


def eager_feeding() -> Any:
    """A context manager in which the engine reads and filters for tasks, however little that saves."""
    return mock.patch.multiple(costs, _SELECTIVITY_MAX=0.99, _FED_SHARE_MAX=1)


def mentions(program: Program, word: str) -> bool:
    return any(re.search(rf"\b{word}\b", line) for line in program.lines)


def load_sources(client: starling.Client, folder: Path, seed: int) -> Sources:
    with dask.config.set({"scheduler": client, **TASKS}):
        frames, pandas_frames = make_sources(folder, seed)
        more_frames, more_pandas_frames = make_layouts(folder, seed)
        # Dask's `meta` has integers for a column with nulls, and the engine refuses such partitions.
        frames["persisted"] = frames["files"].astype({"gap": float}).persist()
        pandas_frames["persisted"] = pandas_frames["files"].astype({"gap": float})
        # Persisted with unknown categories. Those of `s` are usually the same in both partitions.
        unknown = more_frames["pair"].astype({"gap": float, "s": "category", 'S "1"': "category"})
        frames["persisted_categories"] = unknown[["k", "n", "x", "s", 'S "1"', "flag"]].persist()
        pandas_frames["persisted_categories"] = frames["persisted_categories"].compute()
    return frames | more_frames, pandas_frames | more_pandas_frames


@contextlib.contextmanager
def time_limit(seed: int, seconds: float | None) -> Iterator[None]:
    """Ends the process after `seconds`. A trial would catch an exception, and the cleanup after it might hang too."""

    def abort() -> None:
        print(f"seed {seed}: HANGS, no result after {seconds:g} s", file=sys.__stderr__, flush=True)
        faulthandler.dump_traceback(sys.__stderr__)
        os._exit(1)

    timer = threading.Timer(seconds, abort)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def run_seed(
    client: starling.Client, folder: Path, seed: int, sources: Sources, pattern: str, is_timed: bool
) -> list[str]:
    """Runs one seed, and returns its outcome labels. Prints the program if it is wrong or falls back."""
    mode = random.Random(f"mode {seed}").choice(["require", "require", "on", "on", "default"])
    if random.Random(f"fed {seed}").random() < FED_SHARE:
        mode, program = "fed", Generator(seed, sources[1], FED_SOURCES).fed_program()
    else:
        program = Generator(seed, sources[1], LARGE_SOURCES if mode == "default" else SMALL_SOURCES).generate()
    if not re.search(pattern, "\n".join([*program.lines, f"mode {mode}"]), re.DOTALL):
        return []
    has_float32 = any(word in line for line in program.lines for word in ("half", "float32", "f4"))
    applied.clear()
    if is_timed:
        # It needs psutil, which not every environment has.
        from frame_timing import time_program

        outcome, details = time_program(client, folder, program, sources)
        mode, verdict = "on", Verdict(outcome, details=details, observation="compute")
    else:
        feeding = eager_feeding() if mode == "fed" else contextlib.nullcontext()
        with single_precision() if has_float32 else contextlib.nullcontext(), feeding:
            verdict = Trial(client, folder, seed, program, mode).run(sources)
    title = f"{verdict.outcome} ({verdict.kind})" if verdict.kind else verdict.outcome
    if verdict.details:
        heading = f"seed {seed}: {title}, mode {mode}, observation {verdict.observation}"
        print(heading, *program.lines, " ".join(verdict.details.split())[:400], sep="\n  ", flush=True)
    exemptions = sorted(exemption.name for exemption in applied)
    if exemptions:
        print(f"seed {seed}: needs the exemptions", *exemptions, flush=True)
    is_by_default = mode == "default" and verdict.outcome in ("native", "WRONG")
    labels = ["programs", *{verdict.outcome, title}, *exemptions]
    if is_by_default:
        labels.append(f"{verdict.outcome} at default settings")
    return labels


def run(
    client: starling.Client,
    folder: Path,
    seeds: Iterable[int],
    pattern: str = "",
    is_timed: bool = False,
    timeout: float | None = None,
) -> Counter[str]:
    """Counts the `OUTCOMES`, the kinds of wrong results, and the exemptions by their names. "native" means that the
    engine ran, and was right."""
    counts: Counter[str] = Counter()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for number, batch in groupby(seeds, lambda seed: seed // SEEDS_PER_DATA_SET):
            (data := folder / str(number)).mkdir()
            sources = load_sources(client, data, number)
            for seed in batch:
                with time_limit(seed, timeout):
                    counts.update(run_seed(client, data, seed, sources, pattern, is_timed))
            shutil.rmtree(data)
    return counts


def main() -> bool:
    """Returns true if a program is flagged."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("count", type=int, help="the number of seeds")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no program after this time")
    parser.add_argument("--matching", default="", help="run only programs in which this regular expression occurs")
    parser.add_argument("--timing", action="store_true", help="compare CPU time over large tables, and not results")
    arguments = parser.parse_args()
    deadline = time.monotonic() + arguments.seconds
    seeds = takewhile(lambda _: time.monotonic() < deadline, range(arguments.seed, arguments.seed + arguments.count))
    # For the workers.
    os.environ["PYTHONWARNINGS"] = "ignore"
    with starling.Client(n_workers=2, threads_per_worker=1) as client, tempfile.TemporaryDirectory() as folder:
        found = run(client, Path(folder), seeds, arguments.matching, arguments.timing, PROGRAM_TIMEOUT_SECONDS)
    print("programs that have needed each exemption:")
    for exemption in Exemption:
        print(f"{found.pop(exemption.name, 0):6} {exemption.name}: {exemption.value}")
    print(dict(sorted(found.items())))
    print(
        f"{found['programs']} programs from seed {arguments.seed} on, with {outcomes['native']} computations on the "
        f"engine, {outcomes['declined']} declined and {outcomes['failed']} that fell back to tasks"
    )
    return any(found[outcome] for outcome in FLAGGED)


if __name__ == "__main__":
    sys.exit(main())
