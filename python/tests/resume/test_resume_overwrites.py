"""A job with a journal keeps the old table until its `to_parquet(overwrite=True)` has succeeded."""

from __future__ import annotations

from typing import Any

import dask
import dask.dataframe as dd
import pytest
import resumed_runs
from resumed_runs import Runs, Store
from test_plan_versions import remove_plan_version
from test_resume_files import PARTS, costly, rows, write

pytestmark = pytest.mark.slow

OLD, NEW = list(range(-12, 0)), list(range(2 * PARTS))
cluster, runs, store = resumed_runs.cluster, resumed_runs.runs, resumed_runs.store


def write_old_table(store: Store, **options: Any) -> None:
    write(store, dd.from_pandas(rows(-12, 6), npartitions=6), compute_kwargs={"scheduler": "sync"}, **options)


def read(store: Store) -> list[int]:
    return sorted(dd.read_parquet(store / "out", storage_options=store.options).x.compute(scheduler="sync"))


@pytest.mark.parametrize("is_lazy", [False, True])
@pytest.mark.parametrize("partition_on", [None, "key"])
def test_a_failed_overwrite_keeps_the_old_table(runs: Runs, store: Store, is_lazy: bool, partition_on: Any) -> None:
    options = {"partition_on": partition_on, "write_metadata_file": True}

    def program() -> None:
        dask.compute(write(store, costly(runs, rows()), overwrite=True, compute=not is_lazy, **options))

    write_old_table(store, **options)
    for limit in 0, 1, 1:
        runs.crash(program, limit)
        assert read(store) == OLD
    assert (runs.run(program), read(store)) == (PARTS - 2, NEW)
    files = store.files("out")
    assert not any(name.startswith(".") for name in files)
    assert (runs.run(program, finish=True), read(store), store.files("out")) == (0, NEW, files)


def test_a_resumed_overwrite_may_have_fewer_partitions(runs: Runs, store: Store) -> None:
    write_old_table(store)
    runs.crash(lambda: write(store, costly(runs, rows()), overwrite=True), PARTS - 1)
    runs.run(lambda: write(store, costly(runs, rows(parts=1)), overwrite=True), finish=True)
    assert (read(store), store.files("out")) == ([0, 1], ["part.0.parquet"])


def test_a_resumed_commit_keeps_the_other_outputs_in_its_folder(runs: Runs, store: Store) -> None:
    def program() -> None:
        table = write(store, costly(runs, rows()), overwrite=True, compute=False)
        costly(runs, rows(100, 1)).to_parquet(store / "out/rejects", storage_options=store.options)
        table.compute()

    write_old_table(store)
    runs.crash(program, 2)
    runs.run(program, finish=True)
    assert read(store) == [*NEW, 100, 101]


def test_a_lost_manifest_fails_only_one_run(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), overwrite=True, partition_on="key")

    write_old_table(store, partition_on="key")
    runs.crash(program, 2)
    for name in store.files("out"):
        if not name.endswith((".parquet", ".staged")):
            store.write(f"out/{name}", b"")
    with pytest.raises(OSError, match="leaves the table as it is"):
        runs.run(program)
    assert read(store) == OLD
    assert (runs.run(program, finish=True), read(store)) == (PARTS, NEW)


def test_a_job_without_a_plan_version_writes_in_place(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), overwrite=True)

    write_old_table(store)
    runs.run(int)
    remove_plan_version(runs.journal)
    runs.crash(program, 2)
    assert len(store.files("out")) == 2
    assert (runs.run(program, finish=True), read(store)) == (PARTS - 2, NEW)
