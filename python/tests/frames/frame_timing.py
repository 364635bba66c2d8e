"""Finds random programs that take twice as much CPU time on the engine as by tasks: `frame_differential.py --timing`.

It runs them over many copies of their sources. The times mean something only for an optimized program.
"""

import contextlib
import re
import tempfile
from pathlib import Path

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import psutil
from frame_programs import DASK, PANDAS, evaluate

from starling._frames.expressions import operation_of, walk

COPIES = [2 * 4**power for power in range(7)]
ROWS_MAX = 3_000_000
"""For any step of a program. A join on few keys grows with the square of the copies."""
RATIO_MAX = 2
NOISE_SECONDS = 0.1
CONFIRMATIONS = 3
SETTINGS = {
    # The least size that leaves the estimates of speed on.
    "engine": {"starling.native": "on", "starling.native-min-size": 1},
    "tasks": {"starling.native": "off"},
}


def time_program(client, folder, program, sources):
    """Returns an outcome, and for a slow program its times."""
    text = "\n".join(program.lines)
    tables = {name: table for name, table in sources[1].items() if re.search(rf"(?<!['\w.]){name}\b", text)}
    with tempfile.TemporaryDirectory(dir=folder) as scratch, dask.config.set(scheduler=client):
        try:
            copies = choose_copies(program, tables)
            with dask.config.set(SETTINGS["tasks"]):
                frames = {it: store(enlarge(tables[it], copies), sources[0][it], Path(scratch, it)) for it in tables}
            measure(program, frames, scratch, "tasks")
        except Exception:
            return "refused by Dask", ""
        # The first run includes the self-checks.
        measure(program, frames, scratch, "engine")
        times = []
        for _ in range(CONFIRMATIONS):
            engine, tasks = (measure(program, frames, scratch, executor) for executor in SETTINGS)
            if engine < max(RATIO_MAX * tasks, tasks + NOISE_SECONDS):
                return "timed", ""
            times.append(f"{engine:.2f} s instead of {tasks:.2f} s")
    return "SLOW", f"{', '.join(times)} for {copies} copies"


def enlarge(table, copies):
    """Some columns get other values in each copy, so that there are keys with many values, and keys with few."""
    rows = table.take(np.tile(np.arange(len(table)), copies))
    copy = np.repeat(np.arange(copies), len(table))
    for name in rows.columns.intersection(["n", "big", "wide"]):
        rows[name] = rows[name] + copy * 20
    for name in rows.select_dtypes("string").columns.difference(["s"]):
        rows[name] = rows[name] + pd.array(copy.astype(str), rows[name].dtype)
    return rows.set_axis(pd.RangeIndex(len(rows), name=table.index.name))


def choose_copies(program, tables):
    """The most copies for which no step is expected to exceed `ROWS_MAX`, by the growth of its steps in pandas."""
    previous = None
    for copies in COPIES[:-1]:
        frames, value, rows = {name: enlarge(table, copies) for name, table in tables.items()}, None, 1
        for line in program.lines:
            value = evaluate(line, value, frames, PANDAS)
            rows = max(rows, len(value) if np.ndim(value) else 1)
        if previous and rows * rows / previous > ROWS_MAX:
            return copies
        previous = rows
    return COPIES[-1]


def store(rows, small_frame, folder):
    """A frame of four partitions, from the same kind of source as the small one."""
    source = operation_of(next(walk([small_frame.expr])))
    if source in ("FromGraph", "FromPandas"):
        persisted = dd.from_pandas(rows, 4).persist()
        persisted.map_partitions(len).compute()
        return persisted
    folder.mkdir()
    for number, positions in enumerate(np.array_split(np.arange(len(rows)), 4)):
        if source == "FromMapProjectable":
            rows.take(positions).to_csv(folder / f"{number}.csv", index=False)
        else:
            rows.take(positions).to_parquet(folder / f"{number}.parquet", index=rows.index.name is not None)
    if source == "FromMapProjectable":
        return dd.read_csv(folder / "*.csv", parse_dates=list(rows.select_dtypes("datetime")))
    return dd.read_parquet(folder)


def measure(program, frames, scratch, executor):
    """The CPU seconds of the client and its cluster."""
    with dask.config.set(SETTINGS[executor]), tempfile.TemporaryDirectory(dir=scratch) as folder:

        def write_and_read(lazy):
            lazy.to_parquet(target := tempfile.mkdtemp(dir=folder))
            return dd.read_parquet(target)

        library = DASK | {"persist": lambda lazy: lazy.persist(), "write_and_read": write_and_read}
        before, value = cpu_seconds(), None
        for line in program.lines:
            value = evaluate(line, value, frames, library)
        value.compute()
        return cpu_seconds() - before


def cpu_seconds():
    total = 0.0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total
