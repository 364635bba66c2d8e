"""A job keeps the plan version with which its journal began."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
import resumed_runs
from resumed_runs import Runs

from starling._core import journal_hooks
from starling._core.journal_hooks import LATEST_PLAN, PlanVersion
from starling._resume.journal import records

cluster, runs = resumed_runs.cluster, resumed_runs.runs
ROWS = pd.DataFrame({"id": range(400), "body": "two\nlines", "time": "02/01/2024", "a": 1, "b": 2, "c": 3})


def read_plan_version() -> PlanVersion:
    return journal_hooks.of_program().plan_version


def remove_plan_version(journal: Path) -> None:
    """Leaves the manifests that 0.5.0 writes."""
    for manifest in journal.glob("*/*.manifest"):
        [(kind, key, body)], _ = records.decode(manifest.name, manifest.read_bytes())
        entries = json.loads(body)
        del entries["plan"]
        seed = records.checksum_seed(manifest.name)
        record = records.encode(seed, records.RecordKind(kind), key, records.encode_json(entries))
        manifest.write_bytes(records.header() + record)


@pytest.mark.slow
def test_a_job_keeps_its_version_until_it_finishes(runs: Runs) -> None:
    versions = []
    for number in range(5):
        if number == 2:
            remove_plan_version(runs.journal)
        runs.run(read_plan_version, finish=number == 3)
        versions.append(runs.result)
    assert versions == [LATEST_PLAN, LATEST_PLAN, PlanVersion.UNVERSIONED, PlanVersion.UNVERSIONED, LATEST_PLAN]


def write_inputs(folder: Path, first_id: int = 0) -> None:
    rows = ROWS.assign(id=ROWS.id + first_id)
    rows.to_csv(folder / "rows.csv", index=False)
    (folder / "parts").mkdir(exist_ok=True)
    for number in range(4):
        rows[number::4].to_parquet(folder / "parts" / f"{number}.parquet", index=False)
        rows[number::4].iloc[:, :: (-1) ** number].to_json(folder / f"{number}.json", orient="records", lines=True)


def parse_times(folder: Path) -> Any:
    frame = dd.read_csv(folder / "rows.csv", blocksize=3000)
    return frame.assign(time=dd.to_datetime(frame.time, format="%d/%m/%Y"))[["id", "time"]]


SOURCES = {
    "records": lambda folder: dd.read_csv(folder / "rows.csv", blocksize=3000),
    "narrow series": lambda folder: dd.read_csv(folder / "rows.csv", blocksize=3000, sep=",").id.to_frame(),
    "shortcut": parse_times,
    "unfused files": lambda folder: dd.read_parquet(folder / "parts").shuffle("id")[["id"]],
    "keys of JSON": lambda folder: dd.read_json(f"{folder}/*.json"),
}


@pytest.mark.full_program
@pytest.mark.parametrize("source", SOURCES.values(), ids=SOURCES)
def test_the_tasks_of_a_new_job_are_skipped_until_their_input_changes(
    runs: Runs,
    tmp_path: Path,
    source: Any,
) -> None:
    def program() -> list[int]:
        frame = source(tmp_path)
        with dask.config.set({"starling.native-min-size": 1}):
            return sorted(frame.map_partitions(runs.work, meta=frame._meta).compute().id)

    write_inputs(tmp_path)
    assert [runs.run(program), runs.run(program), runs.result] == [4, 0, list(range(400))]
    write_inputs(tmp_path, first_id=1)
    assert [runs.run(program), runs.result] == [4, list(range(1, 401))]


@pytest.mark.full_program
@pytest.mark.parametrize("name", ["rows.csv", "parts"])
def test_the_short_read_of_head_sees_a_changed_input(runs: Runs, tmp_path: Path, name: str) -> None:
    def program() -> list[int]:
        frame = (dd.read_csv if name == "rows.csv" else dd.read_parquet)(tmp_path / name)
        with dask.config.set({"starling.native-min-size": 1}):
            first_row = frame.head(1, compute=False)
            return list(dask.compute(first_row, frame.head(2, compute=False).map_partitions(len))[0].id)

    for first_id in (0, 0, 7):
        if first_id or not (tmp_path / name).exists():
            write_inputs(tmp_path, first_id)
        runs.run(program)
        assert runs.result == [first_id]
