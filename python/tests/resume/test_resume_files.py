"""Resumed writes, and changed input files. `test_resume_stores.py` has those of Zarr, and repeats these in S3."""

from __future__ import annotations

import io
import os
import shutil
import sqlite3
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
import resumed_runs
import xarray as xr
from resumed_runs import Runs, Store

from starling import Client, ResumeError, get_client
from starling._resume.observing.observer import Unobserved

pytestmark = pytest.mark.slow

PARTS = 4
cluster, runs, store = resumed_runs.cluster, resumed_runs.runs, resumed_runs.store


@pytest.fixture
def empty_dataset(store: Store) -> None:
    """Dask cannot append to a prefix without objects."""
    store.write("out/_SUCCESS", b"")


def rows(start: int = 0, parts: int = PARTS) -> pd.DataFrame:
    numbers = np.arange(start, start + 2 * parts)
    return pd.DataFrame({"x": numbers, "key": numbers % 2}, numbers)


def costly(runs: Runs, frame: Any) -> Any:
    if isinstance(frame, pd.DataFrame):
        frame = dd.from_pandas(frame, npartitions=len(frame) // 2)
    return frame.map_partitions(runs.work, meta=frame._meta)


def write(store: Store, frame: Any, **options: Any) -> Any:
    return frame.to_parquet(store / "out", storage_options=store.options, **options)


def numbers_in(store: Store) -> list[int]:
    """Reads each file, whatever the metadata says."""
    names = [name for name in store.files("out") if not name.startswith("_")]
    tables = (pq.ParquetFile(io.BytesIO(store.fs.cat_file(store / f"out/{name}"))).read() for name in names)
    return sorted(number for table in tables for number in table["x"].to_pylist())


def rows_in_metadata(store: Store) -> int:
    return pq.read_metadata(io.BytesIO(store.fs.cat_file(store / "out/_metadata"))).num_rows


def write_inputs(store: Store, kind: str, numbers: Any = range(PARTS), key: int = 0) -> None:
    for number in numbers:
        frame = pd.DataFrame({"x": [2 * number, 2 * number + 1], "key": key})
        text = frame.to_csv(index=False) if kind == "csv" else frame.to_json(orient="records", lines=True)
        content = frame.to_parquet() if kind == "parquet" else text.encode()
        store.write(f"in/{number}.{kind}", content)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"overwrite": True, "write_metadata_file": True, "name_function": "data-{}.parquet".format},
        {"overwrite": True, "partition_on": "key", "write_metadata_file": True},
        {"append": True, "ignore_divisions": True},
        {"append": True, "partition_on": "key", "compute": False},
    ],
    ids=lambda options: "-".join(options),
)
@pytest.mark.full_program
def test_a_half_finished_to_parquet_continues(runs: Runs, store: Store, options: dict[str, Any]) -> None:
    old = list(range(-4, 0)) if options else []
    if old:
        frame = dd.from_pandas(rows(-4, 2), npartitions=2)
        write(store, frame, write_metadata_file=True, partition_on=options.get("partition_on"), compute=False).compute(
            scheduler="sync"
        )

    def program() -> None:
        dask.compute(write(store, costly(runs, rows()), **options))

    expected = old * ("append" in options) + list(range(2 * PARTS))
    runs.crash(program, 2)
    assert runs.run(program) == PARTS - 2
    assert runs.summary.reasons == {}
    # The write has finished, but the job has not.
    store.fs.rm_file(store / f"out/{[name for name in store.files('out') if name[0] not in '._'][-1]}")
    assert runs.run(program, finish=True) == 1
    assert numbers_in(store) == expected
    assert not old or rows_in_metadata(store) == len(expected)


def test_a_deleted_dataset_and_a_changed_file_are_written_again(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), overwrite=True)

    runs.run(program)
    store.fs.rm(store / "out", recursive=True)
    assert runs.run(program) == PARTS
    store.write("out/part.1.parquet", b"torn")
    store.write("out/other.parquet", rows(100).to_parquet())
    assert (runs.run(program), len(runs.summary.changed_outputs)) == (1, 1)
    assert numbers_in(store) == list(range(2 * PARTS))


@pytest.mark.parametrize("options", [{}, {"overwrite": True}, {"append": True}], ids=lambda it: "-".join(it))
@pytest.mark.full_program
def test_rows_that_move_to_another_partition_are_not_doubled(runs: Runs, store: Store, options: Any) -> None:
    def program() -> None:
        frame = dd.read_csv(store / "in/*.csv", blocksize=None, storage_options=store.options)
        write(store, costly(runs, frame), partition_on="key", **options)

    write_inputs(store, "csv")
    store.write("out/_SUCCESS", b"")
    runs.run(program)
    write_inputs(store, "csv", [2], key=7)
    if not options:
        store.write("out/key=9/part.2.parquet", pd.DataFrame({"x": [99]}).to_parquet())
    assert runs.run(program, finish=True) == 1
    assert numbers_in(store) == list(range(2 * PARTS)) + [99] * (not options)


@pytest.mark.base
def test_files_with_random_names_are_not_doubled(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), name_function=lambda _: f"{uuid.uuid4().hex}.parquet")

    runs.crash(program, 2)
    runs.run(program)
    assert numbers_in(store) == list(range(2 * PARTS))


@pytest.mark.parametrize("first", [{"overwrite": True}, {"append": True}], ids=lambda it: "-".join(it))
@pytest.mark.full_program
def test_a_series_of_appends_continues(runs: Runs, store: Store, first: dict[str, Any]) -> None:
    def program() -> list[int]:
        sums = []
        for step in range(3):
            options = {"append": True} if step else {**first, "write_metadata_file": True}
            write(store, costly(runs, rows(4 * step, 2)), **options)
            frame = dd.read_parquet(store / "out", ignore_metadata_file=True, storage_options=store.options)
            sums += [frame.x.sum().compute(), pd.read_parquet(store / "out", storage_options=store.options).x.sum()]
        return sums

    store.write("out/_SUCCESS", b"")
    runs.crash(program, 5)
    runs.run(lambda: write(store, costly(runs, rows(0, 2)), **first, write_metadata_file=True))
    assert len(numbers_in(store)) == 10
    assert runs.run(program, finish=True) == 1
    assert (numbers_in(store), rows_in_metadata(store)) == (list(range(12)), 12)
    assert runs.result == [6, 6, 28, 28, 66, 66]


@pytest.mark.parametrize("reader", ["polars", "duckdb", "pyarrow"])
def test_later_files_leave_their_place_only_for_a_read(runs: Runs, store: Store, reader: str) -> None:
    import duckdb
    import polars
    from pyarrow.dataset import dataset

    count_rows = {
        "polars": lambda: len(polars.read_parquet(store / "out/*.parquet")),
        "duckdb": lambda: len(duckdb.connect().execute(f"FROM '{store / 'out'}/*.parquet'").fetchall()),
        "pyarrow": lambda: dataset(store / "out").count_rows(),
    }[reader]

    def program() -> tuple[int, int]:
        write(store, costly(runs, rows(0, 1)), overwrite=True)
        with Unobserved():
            file_count = len(store.files("out"))
        row_count = count_rows()
        write(store, costly(runs, rows(2, 1)), append=True)
        return file_count, row_count

    runs.run(program)
    assert (runs.run(program, finish=True), runs.result) == (0, (2, 2))
    assert (numbers_in(store), list(runs.journal.iterdir())) == ([0, 1, 2, 3], [])


@pytest.mark.usefixtures("empty_dataset")
def test_a_partitioned_append_keeps_a_file_of_another_job_that_has_its_name(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows(parts=2)), append=True, partition_on="key", write_index=False)

    runs.crash(program, 1)
    for name in {"key=0/part.0.parquet", "key=0/part.1.parquet"}.difference(store.files("out")):
        store.write(f"out/{name}", pd.DataFrame({"x": [100]}).to_parquet(index=False))
    runs.run(program, finish=True)
    assert numbers_in(store) == [0, 1, 2, 3, 100]


@pytest.mark.usefixtures("empty_dataset")
def test_a_copy_does_not_continue_a_write_outside_of_it(
    runs: Runs, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def program() -> None:
        write(store, costly(runs, rows(parts=2)), append=True)

    original = runs.folder / "original"
    original.mkdir()
    monkeypatch.chdir(original)
    runs.journal = Path("journal")
    runs.crash(program, 1)
    monkeypatch.chdir(shutil.copytree(original, runs.folder / "copy"))
    with pytest.raises(ResumeError, match="this project is a copy"):
        runs.run(program)
    assert len(numbers_in(store)) == 2
    shutil.rmtree(original)
    assert (runs.run(program), numbers_in(store)) == (1, [0, 1, 2, 3])


def test_a_half_done_write_that_the_script_skips_stops_the_first_task(runs: Runs, store: Store) -> None:
    def program() -> None:
        if not Path(store / "out").exists():
            write(store, costly(runs, rows(parts=2)))
        get_client().submit(runs.work, 0).result()

    runs.crash(program, 1)
    with pytest.raises(ResumeError, match="half done"):
        runs.run(program)
    assert (runs.folder / "log").read_text() == ""


def test_an_append_that_the_journal_forgets_is_named(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        dd.from_pandas(rows(), npartitions=1).to_parquet(tmp_path / "out", append=True, ignore_divisions=True)

    runs.run(program)
    with pytest.warns(RuntimeWarning, match="the discarded job has appended to .*out: unless"):
        client = Client(runs.cluster, resume=runs.journal, start_over=True)
    with client:
        with pytest.warns(RuntimeWarning, match="no more results are saved"):
            client._job.writer._fail("No space left on device")
        with pytest.warns(RuntimeWarning, match="cannot record the append to .*out: remove"):
            program()


@pytest.mark.parametrize("is_lazy", [False, True])
def test_a_half_done_write_that_the_script_skips_stops_the_next_step(runs: Runs, store: Store, is_lazy: bool) -> None:
    def write_missing(*names: str) -> None:
        for name in names:
            if not Path(store / name).exists():
                dask.compute(costly(runs, rows()).to_parquet(store / name, compute=not is_lazy))

    runs.crash(lambda: write_missing("first", "second"), PARTS + 2)
    for step in (
        lambda: write_missing("second", "third"),
        lambda: costly(runs, dd.read_parquet(store / "second")).compute(),
    ):
        with pytest.raises(ResumeError, match=r"has left a write to [^,]*second half done"):
            runs.run(step)
    assert (store.files("third"), (runs.folder / "log").read_text()) == ([], "")
    with pytest.raises(ResumeError, match=r"has left a write to [^,]*second half done"):
        runs.run(lambda: write_missing("second"), finish=True)
    with pytest.warns(RuntimeWarning) as warnings:
        runs.run(lambda: None, finish=True)
    assert [str(each.message).rpartition("/")[2].partition(":")[0] for each in warnings] == [
        "second half done",
        "first",
    ]


def test_an_omitted_lazy_write_to_a_remote_store_is_named(runs: Runs) -> None:
    url = f"memory://{uuid.uuid4().hex}"
    runs.run(lambda: costly(runs, rows()).to_parquet(f"{url}/out", compute=False))
    with pytest.warns(RuntimeWarning, match=r"has begun a write to memory:.*/out with compute=False"):
        runs.run(lambda: None, finish=True)


def test_other_data_never_replaces_a_finished_append(runs: Runs, store: Store) -> None:
    runs.run(lambda: write(store, costly(runs, rows()), append=True))
    with pytest.raises(ResumeError, match=r"an earlier run has written .*part\.0\.parquet"):
        runs.run(lambda: write(store, costly(runs, rows(100)), append=True))
    assert numbers_in(store) == list(range(2 * PARTS))


def test_the_partitions_of_other_data_stay_and_are_listed(runs: Runs, store: Store) -> None:
    runs.run(lambda: write(store, costly(runs, rows(0, 1).assign(key=1)), partition_on="key"))
    with pytest.warns(RuntimeWarning, match=r"only an earlier run has written [^,]*key=1/part\.0\.parquet: remove"):
        runs.run(lambda: write(store, costly(runs, rows(2, 1).assign(key=2)), partition_on="key"), finish=True)
    assert numbers_in(store) == [0, 1, 2, 3]


@pytest.mark.usefixtures("empty_dataset")
def test_an_append_keeps_the_files_of_another_job_that_have_its_names(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), append=True)

    runs.crash(program, 2)
    finished = [name for name in store.files("out") if name != "_SUCCESS"]
    for name in {f"part.{number}.parquet" for number in range(PARTS)}.difference(finished):
        store.write(f"out/{name}", rows(100, 1).to_parquet())
    assert (runs.run(program), runs.run(program)) == (2, 0)
    assert numbers_in(store) == [*range(2 * PARTS), 100, 100, 101, 101]
    store.write(f"out/{finished[0]}", rows(200, 1).to_parquet())
    with pytest.raises(ResumeError, match=f"{finished[0]}, which has no recorded fingerprint"):
        runs.run(program)
    assert 200 in numbers_in(store)


@pytest.mark.usefixtures("empty_dataset")
def test_an_append_keeps_a_file_that_another_job_writes_during_the_run(runs: Runs, store: Store) -> None:
    def program(has_rival: bool = False) -> None:
        append = write(store, costly(runs, rows(parts=1)), append=True, write_index=False, compute=False)
        if has_rival:
            with Unobserved():
                store.write("out/part.0.parquet", rows(100, 1).to_parquet(index=False))
        append.compute()

    runs.crash(program, 0)
    with pytest.raises(ResumeError, match=r"has just written .*part\.0\.parquet"):
        runs.run(lambda: program(has_rival=True))
    runs.run(program)
    assert numbers_in(store) == [0, 1, 100, 101]


@pytest.mark.usefixtures("empty_dataset")
def test_an_append_is_not_doubled_after_the_saving_has_stopped(runs: Runs, store: Store) -> None:
    with runs.client() as client:
        append = write(store, costly(runs, rows()), append=True, compute=False)
        with pytest.warns(RuntimeWarning, match="no more results are saved"):
            client._job.stop_saving("it has reached its limit")
        append.compute()
    runs.run(lambda: write(store, costly(runs, rows()), append=True))
    assert numbers_in(store) == list(range(2 * PARTS))


def test_the_mode_x_overwrites_only_the_files_of_the_job(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        costly(runs, rows(parts=2)).to_csv(tmp_path / "out/*.csv", mode="xt")

    runs.crash(program, 1)
    runs.run(program)
    (tmp_path / "out/0.csv").write_text("by hand")
    with pytest.raises(FileExistsError):
        runs.run(program)
    assert (tmp_path / "out/0.csv").read_text() == "by hand"


def test_an_append_is_refused_if_its_record_may_be_lost(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, rows()), append=True)

    runs.crash(program, 2)
    for file in runs.journal.rglob("*.index"):
        file.write_bytes(file.read_bytes()[:30])
    with pytest.raises(ResumeError, match="the journal is damaged"):
        runs.run(program)


def test_a_write_over_its_own_input_is_not_repeated(runs: Runs, store: Store) -> None:
    def program() -> None:
        write(store, costly(runs, dd.read_parquet(store / "out", storage_options=store.options) + 1), write_index=False)

    for number in range(PARTS):
        store.write(f"out/part.{number}.parquet", rows(2 * number, 1).to_parquet(index=False))
    runs.crash(program, 2)
    before = numbers_in(store)
    with pytest.raises(ResumeError, match="writes over its own input"):
        runs.run(program)
    assert numbers_in(store) == before


READERS: dict[str, tuple[str, Callable[..., Any]]] = {
    "read_parquet": ("parquet", dd.read_parquet),
    "read_csv": ("csv", dd.read_csv),
    "read_json": ("json", lambda path, **options: dd.read_json(path, meta=rows().iloc[:0], **options)),
    "read_text": ("json", db.read_text),
}


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.full_program
def test_only_the_tasks_of_changed_files_run_again(runs: Runs, store: Store, reader: str) -> None:
    kind, read = READERS[reader]

    def program() -> str:
        data = read(store / f"in/*.{kind}", storage_options=store.options)
        parts = (dask.delayed(runs.work, pure=True)(dask.delayed(str, pure=True)(it)) for it in data.to_delayed())
        return " ".join(dask.compute(*parts))

    write_inputs(store, kind)
    assert (runs.run(program), runs.run(program)) == (PARTS, 0)
    write_inputs(store, kind, [0], key=9)
    assert (runs.run(program), len(runs.summary.changed_inputs), runs.result.count("9")) == (1, 1, 2)
    write_inputs(store, kind, [PARTS], key=9)
    assert runs.run(program) == 1
    store.fs.rm_file(store / f"in/{PARTS}.{kind}")
    assert (runs.run(program), runs.result.count("9")) == (0, 2)


@pytest.mark.full_program
def test_the_files_of_the_arrow_reader_are_stamped(runs: Runs, tmp_path: Path) -> None:
    def program() -> int:
        return costly(runs, dd.read_parquet(store / "in", filesystem="arrow")).key.sum().compute()

    write_inputs(store := Store(str(tmp_path)), "parquet")
    assert runs.run(program) > 1
    assert runs.run(program) == 0
    write_inputs(store, "parquet", [1], key=9)
    assert (runs.run(program), runs.result) == (1, 18)


@pytest.mark.parametrize("reader", ["open_mfdataset", "from_npy_stack", "hdf5", "memmap"])
@pytest.mark.full_program
def test_the_files_of_arrays_are_stamped(runs: Runs, tmp_path: Path, reader: str) -> None:
    import h5py

    def save(number: int, value: int) -> None:
        np.save(tmp_path / f"{number}.npy", np.full(2, value))
        xr.Dataset({"v": ("x", np.full(2, value))}).to_netcdf(tmp_path / "new", engine="h5netcdf")
        (tmp_path / "new").replace(tmp_path / f"{number}.nc")

    def program() -> int:
        paths = [tmp_path / f"{number}.nc" for number in range(2)]
        if reader == "open_mfdataset":
            array = xr.open_mfdataset(paths, combine="nested", concat_dim="x", engine="h5netcdf").v.data
        elif reader == "from_npy_stack":
            array = da.from_npy_stack(tmp_path)
        elif reader == "hdf5":
            array = da.concatenate([da.from_array(h5py.File(path, "r")["v"]) for path in paths])
        else:
            array = da.concatenate([da.from_array(np.load(path.with_suffix(".npy"), "r")) for path in paths])
        return array.map_blocks(runs.work, meta=np.ones(0, int)).sum().compute()

    with dask.config.set(scheduler="sync"):
        da.to_npy_stack(tmp_path, da.zeros(4, chunks=2, dtype=int))
    save(0, 1)
    save(1, 2)
    assert (runs.run(program), runs.run(program)) == (2, 0)
    save(1, 5)
    xr.backends.file_manager.FILE_CACHE.clear()
    assert (runs.run(program), runs.result) == (1, 12)


@pytest.mark.full_program
def test_each_direct_read_stamps_its_netcdf_file(runs: Runs, tmp_path: Path) -> None:
    path = tmp_path / "a.nc"

    def save(value: int) -> None:
        xr.Dataset({"v": ("x", np.full(6 * 20_000, value))}).to_netcdf(tmp_path / "new")
        # xarray's token has only this time, so it takes the stamp to tell the files apart.
        with open(tmp_path / "new", "ab") as file:
            file.write(bytes(value))
        os.utime(tmp_path / "new", (1e9, 1e9))
        (tmp_path / "new").replace(path)

    def program() -> int:
        with xr.open_dataset(path, chunks=20_000) as data:
            return data.v.data.map_blocks(runs.work, meta=np.ones(0, int)).min().compute()

    save(1)
    assert (runs.run(program), runs.run(program)) == (6, 0)
    save(5)
    assert (runs.run(program), runs.result) == (6, 5)


@pytest.mark.parametrize("writer", ["to_csv", "to_json", "to_textfiles"])
@pytest.mark.full_program
def test_text_files_continue(runs: Runs, store: Store, writer: str) -> None:
    def program() -> None:
        data = costly(runs, rows())
        data = data.x.to_bag().map(str) if writer == "to_textfiles" else data
        getattr(data, writer)(store / "out/*.txt", storage_options=store.options)

    runs.crash(program, 2)
    store.fs.rm_file(store / f"out/{store.files('out')[0]}")
    # The input of the deleted file may have been saved.
    assert runs.run(program) in (PARTS - 2, PARTS - 1)
    assert [store.fs.size(store / f"out/{name}") > 0 for name in store.files("out")] == [True] * PARTS


def test_files_that_only_an_earlier_run_has_written_are_named(runs: Runs, tmp_path: Path) -> None:
    runs.run(lambda: costly(runs, rows(parts=2)).to_csv(tmp_path / "out/*.csv"))
    with pytest.warns(RuntimeWarning, match=r"only an earlier run has written [^,]*out/1\.csv: remove"):
        runs.run(lambda: costly(runs, rows(parts=1)).to_csv(tmp_path / "out/*.csv"), finish=True)


def test_to_npy_stack_continues(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        da.to_npy_stack(tmp_path / "out", da.arange(8, chunks=2).map_blocks(runs.work, meta=np.ones(0, int)))

    runs.crash(program, 2)
    assert runs.run(program) == 2
    (tmp_path / "out/1.npy").write_bytes(b"torn")
    assert runs.run(program) <= 1
    assert da.from_npy_stack(tmp_path / "out").compute(scheduler="sync").tolist() == list(range(8))


@pytest.mark.full_program
def test_single_files_start_over(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        array = da.arange(8, chunks=2).map_blocks(runs.work, meta=np.ones(0, int))
        xr.Dataset({"v": ("x", array)}).to_netcdf(tmp_path / "out.nc")
        costly(runs, rows()).to_csv(tmp_path / "out.csv", single_file=True)

    runs.crash(program, 7)
    runs.run(program)
    assert xr.load_dataset(tmp_path / "out.nc").v.values.tolist() == list(range(8))
    assert pd.read_csv(tmp_path / "out.csv").x.tolist() == list(range(8))


def test_an_append_to_a_csv_file_is_skipped_or_refused(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        costly(runs, rows()).x.to_csv(file, single_file=True, mode="a", header=False, index=False)

    (file := tmp_path / "out.csv").write_text("-1\n")
    assert (runs.run(program), runs.run(program)) == (PARTS, 0)
    file.write_text("-1\n0\n")
    with pytest.raises(ResumeError, match=r"a part of the data to .*out.csv.*\(it had 3 bytes\)"):
        runs.run(program)
    file.write_text("-1\n")
    runs.run(program)
    assert list(map(int, file.read_text().split())) == list(range(-1, 2 * PARTS))
    runs.run(lambda: (program(), program()))
    with pytest.raises(ResumeError, match="appended several times"):
        runs.run(program)


def test_an_append_is_skipped_if_a_listed_folder_has_only_got_the_outputs(runs: Runs, store: Store) -> None:
    def program() -> None:
        get_client().submit(os.listdir, os.fsencode(store.url)).result()
        write(store, costly(runs, rows()))
        costly(runs, rows(8)).x.to_csv(runs.folder / "out.csv", single_file=True, mode="a", header=False)

    assert (runs.run(program), runs.run(program)) == (2 * PARTS, 0)
    store.write("new-input", b"")
    with pytest.raises(ResumeError, match="appended other data"):
        runs.run(program)


@pytest.mark.full_program
def test_to_sql_starts_over_or_is_refused(runs: Runs, tmp_path: Path) -> None:
    def program(table: str, if_exists: str) -> Callable[[], None]:
        return lambda: costly(runs, rows()).to_sql(table, f"sqlite:///{tmp_path}/db", if_exists=if_exists)

    def execute(query: str) -> list[Any]:
        with sqlite3.connect(tmp_path / "db") as connection:
            return connection.execute(query).fetchall()

    runs.crash(program("a", "replace"), 2)
    runs.run(program("a", "replace"))
    runs.run(program("b", "append"))
    assert runs.run(program("b", "append")) == 0
    assert execute("SELECT count(*) FROM a UNION ALL SELECT count(*) FROM b") == [(2 * PARTS,)] * 2
    execute("DELETE FROM b WHERE x > 3")
    with pytest.raises(ResumeError, match="a part of the data to the table 'b'"):
        runs.run(program("b", "append"))
