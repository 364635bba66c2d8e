"""Runs random dask.dataframe programs on the engine, and compares with pandas: `frame_differential.py SEED COUNT`.

A program that is native as a whole must equal pandas' result, with order and labels where they are promised. If
Python's tasks run a part, it may also equal what these give alone, since Dask differs from pandas in places.
"""

import contextlib
import sys
import tempfile
import warnings
from collections import Counter
from pathlib import Path

import dask
import numpy as np
import pandas as pd
from frame_programs import Generator, make_sources

import starling
from starling._frames.compare import difference


def against_pandas(result, program):
    expected = program.expected
    if not program.has_column_order and expected.ndim == 2 and set(result) == set(expected):
        expected = expected[list(result)]
    if any("late" in line for line in program.lines):
        # Integers stay integers if a filter drops the rows with blanks before the engine looks at them.
        result, expected = with_floats(result), with_floats(expected)
    return difference_in_order(result, expected, program) or misalignment(result, expected)


def with_floats(data):
    if not isinstance(data, (pd.DataFrame, pd.Series)):
        return float(data) if isinstance(data, (int, np.integer)) else data
    frame = pd.DataFrame(data).reset_index(drop=data.index.names == [None], allow_duplicates=True)
    return frame.astype(dict.fromkeys(frame.select_dtypes("int64"), float))


def misalignment(result, expected):
    """Equal keys may still fail to find each other, if two indexes code a missing value differently."""
    if not isinstance(getattr(expected, "index", None), pd.MultiIndex):
        return None
    # pandas does not look the keys up if both have them in the same order.
    aligned = pd.Series(1, result.index) + pd.Series(1, expected.index[::-1])
    return f"{aligned.isna().sum()} groups do not align with those of pandas" if aligned.hasnans else None


def difference_in_order(result, expected, program):
    if not program.has_order or not isinstance(expected, (pd.DataFrame, pd.Series)):
        return difference(result, expected)
    frames = [
        pd.DataFrame(it).reset_index(drop=not program.has_labels, allow_duplicates=True) for it in (result, expected)
    ]
    try:
        pd.testing.assert_frame_equal(*frames)
    except AssertionError as error:
        return str(error)
    return difference(result, expected)


def by_tasks(lazy):
    """None if Dask raises."""
    with contextlib.suppress(Exception), dask.config.set({"scheduler": "sync", "starling.native": "off"}):
        return lazy.compute()


def check(client, program, frames):
    """The outcome, and the details."""
    try:
        lazy = program.on_dask(frames)
    except Exception:
        return "refused by Dask", ""
    with dask.config.set({"starling.native": "require"}):
        try:
            plan = starling.explain(lazy)
            if "engine:" not in plan:
                return "declined", ""
            result = lazy.compute(scheduler=client)
        except starling.NativeError as error:
            return ("refused by Dask", "") if by_tasks(lazy) is None else ("fell back", str(error))
        except Exception as error:
            plan, result = "", error
    by_python = {line for line in plan.splitlines() if line.startswith("Python:")}
    if plan and by_python <= {"Python: FromPandas", "Python: FromPandas, Projection"}:
        problem = against_pandas(result, program)
        return ("WRONG", problem) if problem else ("native", "")
    if not (problem := difference(result, program.expected) if plan else repr(result)):
        return "mixed", ""
    if (alone := by_tasks(lazy)) is None:
        return "refused by Dask", ""
    return ("mixed", "") if plan and not difference(result, alone) else ("WRONG", problem)


def run(client, folder, seeds):
    """Prints the programs that are wrong or fall back, and counts the outcomes."""
    outcomes = Counter()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for seed in seeds:
            if not (data := folder / str(seed // 100)).exists():
                data.mkdir()
                frames, whole = make_sources(data, seed // 100)
            program = Generator(seed, whole).generate()
            outcome, details = check(client, program, frames)
            outcomes[outcome] += 1
            if details:
                print(
                    f"seed {seed}: {outcome}", *program.lines, " ".join(details.split())[:400], sep="\n  ", flush=True
                )
    return outcomes


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    with starling.Client(n_workers=2, threads_per_worker=1) as client, tempfile.TemporaryDirectory() as folder:
        found = run(client, Path(folder), range(first, first + count))
    print(dict(found))
    sys.exit(found["WRONG"] > 0)
