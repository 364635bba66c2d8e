"""Resumed reads and writes of Zarr stores and rasters, and the tests of `test_resume_files.py` in S3.

`../check-stores` provides their packages and MinIO. `upstream/check --quick` runs a few cases.
"""

from __future__ import annotations

import json
import os
import shlex
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import numpy as np
import pandas as pd
import pytest
import resumed_runs
import test_resume_files
import xarray as xr
import zarr
from resumed_runs import Runs, Store
from test_resume_files import (  # noqa: F401
    empty_dataset,
    test_a_copy_does_not_continue_a_write_outside_of_it,
    test_a_deleted_dataset_and_a_changed_file_are_written_again,
    test_a_half_finished_to_parquet_continues,
    test_a_partitioned_append_keeps_a_file_of_another_job_that_has_its_name,
    test_a_series_of_appends_continues,
    test_an_append_is_not_doubled_after_the_saving_has_stopped,
    test_an_append_keeps_a_file_that_another_job_writes_during_the_run,
    test_an_append_keeps_the_files_of_another_job_that_have_its_names,
    test_only_the_tasks_of_changed_files_run_again,
    test_rows_that_move_to_another_partition_are_not_doubled,
    test_text_files_continue,
)
from test_resume_outputs import ALL_ROWS, Project
from test_resume_overwrites import test_a_failed_overwrite_keeps_the_old_table  # noqa: F401

from starling import ResumeError, get_client

SECRET = "only for tests"
cluster, runs = resumed_runs.cluster, resumed_runs.runs
pytestmark = pytest.mark.filterwarnings("ignore:Consolidated metadata")


@pytest.fixture(scope="module")
def s3_options(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    settings = {"MINIO_ROOT_USER": "test", "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    command = ["minio", "server", "--address", address, tmp_path_factory.mktemp("minio")]
    with subprocess.Popen(
        command, env=os.environ | settings, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as server:
        try:
            assert any(line.startswith(b"API:") for line in server.stdout), "minio has not started"
            yield {"key": "test", "secret": SECRET, "endpoint_url": f"http://{address}"}
        finally:
            server.kill()


@pytest.fixture
def s3_project(s3_options: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    """Its journal is in the bucket that the variable `BUCKET` names."""
    bucket = Store(f"s3://{uuid.uuid4().hex}", s3_options)
    bucket.fs.mkdir(bucket.url)
    monkeypatch.setenv("FSSPEC_S3", json.dumps(s3_options))
    monkeypatch.setenv("BUCKET", bucket.url)
    (tmp_path / "project").mkdir()
    return Project(tmp_path / "project", bucket / "journal")


@pytest.fixture(params=["disk", "s3"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Store:
    if request.param == "disk":
        return Store(str(tmp_path / "data"))
    store = Store(f"s3://{uuid.uuid4().hex}", request.getfixturevalue("s3_options"))
    store.fs.mkdir(store.url)
    return store


def costly(runs: Runs, start: int = 1, stop: int = 9) -> Any:
    return da.arange(start, stop, chunks=2, dtype=float).map_blocks(runs.work, meta=np.ones(0))


def dataset(values: Any, start: int = 0) -> xr.Dataset:
    return xr.Dataset({"v": ("t", values)}, {"t": np.arange(start, start + len(values))})


def save(data: Any, store: Store, name: str = "out", **options: Any) -> Any:
    return data.to_zarr(store / name, storage_options=store.options, **options)


def open_array(store: Store, name: str, mode: str = "r") -> Any:
    return zarr.open_array(store / name, mode=mode, storage_options=store.options)


def values_in(store: Store) -> list[float]:
    found = xr.open_zarr(store / "out", storage_options=store.options, chunks=None)
    assert found.t.values.tolist() == list(range(found.sizes["t"]))
    return found.v.fillna(-1).values.tolist()


def chunks_in(store: Store, name: str) -> list[str]:
    return [it for it in store.files(name) if it[-1].isdigit()]


@pytest.mark.parametrize(
    "options",
    [{}, {"mode": "w"}, {"mode": "w", "zarr_format": 2}, {"mode": "w", "chunks": (1,), "shards": (2,)}],
    ids=lambda options: "-".join(options),
)
def test_a_half_finished_array_continues(runs: Runs, store: Store, options: dict[str, Any]) -> None:
    def program() -> None:
        save(costly(runs), store, **options)

    runs.crash(program, 2)
    assert (runs.run(program), runs.summary.reasons) == (2, {})
    store.fs.rm_file(store / f"out/{chunks_in(store, 'out')[1]}")
    assert runs.run(program) == 1
    open_array(store, "out", "r+")[6] = 0.5
    if not options:
        with pytest.raises(ResumeError, match="has added or changed c/3 since"):
            runs.run(program)
        assert open_array(store, "out")[6] == 0.5
        store.fs.rm_file(store / "out/c/3")
    assert runs.run(program) == 1
    assert open_array(store, "out")[:].tolist() == list(range(1, 9))
    store.fs.rm(store / "out", recursive=True)
    assert runs.run(program, finish=True) == 4
    assert open_array(store, "out")[:].tolist() == list(range(1, 9))


def test_tasks_that_share_a_shard_all_run_again(runs: Runs, store: Store) -> None:
    def program() -> None:
        save(costly(runs), store, mode="w", chunks=(2,), shards=(4,))

    runs.crash(program, 3)
    assert runs.run(program) == 4
    assert open_array(store, "out")[:].tolist() == list(range(1, 9))


def test_chunks_that_are_left_out_count_as_written(runs: Runs, store: Store) -> None:
    def program() -> None:
        save(costly(runs) // 7, store, mode="w")

    runs.run(program)
    assert (len(chunks_in(store, "out")), runs.run(program)) == (1, 0)
    open_array(store, "out", "r+")[0] = 5
    assert runs.run(program) == 0
    assert open_array(store, "out")[:].tolist() == [0] * 6 + [1, 1]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"mode": "w", "zarr_format": 2},
        {"mode": "w", "compute": False, "encoding": {"v": {"chunks": (1,), "shards": (2,)}}},
        {"mode": "a", "encoding": {"v": {"dtype": "float32"}}},
    ],
    ids=lambda options: "-".join(options),
)
def test_a_half_finished_dataset_continues(runs: Runs, store: Store, options: dict[str, Any]) -> None:
    def program() -> None:
        dask.compute(save(dataset(costly(runs)).assign_attrs(made=uuid.uuid4().hex), store, **options))

    if options.get("mode") == "w":
        save(dataset(np.ones(20)).rename(v="old"), store)
    runs.crash(program, 1)
    runs.crash(program, 2)
    # Tasks that wait for S3 overlap. A crash stops the others after their current call, and a delayed write is not the
    # last call of its task. So such a task may run again although its chunk is written.
    may_repeat_writes = store.options is not None and not options.get("compute", True)
    calls = runs.run(program)
    assert calls == 1 or may_repeat_writes
    assert runs.summary.reasons == {}
    assert runs.run(program, finish=True) == 0
    assert values_in(store) == list(range(1, 9))
    assert not any(name.startswith("old") for name in store.files("out"))


def test_a_store_of_somebody_else_is_refused_in_each_run(runs: Runs, store: Store) -> None:
    save(dataset(np.ones(4)), store)
    for _ in range(2):
        with pytest.raises(FileExistsError):
            runs.run(lambda: save(dataset(costly(runs)), store, mode="w-"))
    assert values_in(store) == [1] * 4


def test_the_default_mode_keeps_what_somebody_else_has_added(runs: Runs, store: Store) -> None:
    runs.run(lambda: save(dataset(costly(runs)), store))
    save(dataset(np.ones(8)).rename(v="checked"), store, mode="a")
    before = store.files("out")
    with pytest.raises(ResumeError, match=r"something else has added or changed .*checked"):
        runs.run(lambda: save(dataset(costly(runs)), store))
    assert store.files("out") == before
    assert runs.run(lambda: save(dataset(costly(runs)), store, mode="w"), finish=True) == 0
    assert not any(name.startswith("checked") for name in store.files("out"))


def test_the_default_mode_keeps_what_somebody_else_has_appended(runs: Runs, store: Store) -> None:
    runs.run(lambda: save(dataset(costly(runs)), store))
    save(dataset(np.arange(9.0, 11.0), 8), store, append_dim="t")
    with pytest.raises(ResumeError, match="something else has added or changed"):
        runs.run(lambda: save(dataset(costly(runs)), store))
    assert values_in(store) == list(range(1, 11))


def test_a_half_done_append_keeps_a_value_that_somebody_else_has_corrected(runs: Runs, store: Store) -> None:
    def program() -> None:
        save(dataset(costly(runs, 4, 8), 4), store, append_dim="t")

    save(dataset(np.arange(4.0)), store, encoding={"v": {"chunks": (2,)}})
    runs.crash(program, 1)
    open_array(store, "out/v", "r+")[4:] = 9
    with pytest.raises(ResumeError, match="something else has changed it since"):
        runs.run(program)
    assert values_in(store) == [0, 1, 2, 3, 9, 9, 9, 9]


def test_a_half_done_append_keeps_a_correction_whose_time_is_before_the_job(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        save(dataset(costly(runs, 4, 8), 4), store, append_dim="t")

    save(dataset(np.arange(4.0)), store := Store(str(tmp_path / "data")), encoding={"v": {"chunks": (2,)}})
    before_the_job = time.time() - 5
    runs.crash(program, 1)
    open_array(store, "out/v", "r+")[4:] = 9
    for chunk in ("2", "3"):
        os.utime(store / f"out/v/c/{chunk}", (before_the_job, before_the_job))
    with pytest.raises(ResumeError, match="something else has changed it since"):
        runs.run(program)
    assert values_in(store) == [0, 1, 2, 3, 9, 9, 9, 9]


def test_a_store_with_groups_continues_in_the_default_mode(runs: Runs, store: Store) -> None:
    def program() -> None:
        for group in (None, "a/b"):
            save(dataset(costly(runs)), store, group=group)

    runs.crash(program, 6)
    assert (runs.run(program, finish=True), values_in(store)) == (2, list(range(1, 9)))


def test_a_half_done_append_that_the_script_skips_stops_the_job(runs: Runs, store: Store) -> None:
    def program() -> None:
        if len(values_in(store)) < 8:
            save(dataset(costly(runs, 4, 8), 4), store, append_dim="t")

    save(dataset(np.arange(4.0)), store, encoding={"v": {"chunks": (2,)}})
    runs.crash(program, 1)
    with pytest.raises(ResumeError, match=r"has left a write to .*out half done"):
        runs.run(program, finish=True)


def test_the_advised_command_undoes_an_append(runs: Runs, tmp_path: Path) -> None:
    save(dataset(np.arange(4.0)), store := Store(str(tmp_path)), encoding={"v": {"chunks": (2,)}})
    runs.run(lambda: save(dataset(costly(runs, 4, 8), 4), store, append_dim="t"))
    with pytest.raises(ResumeError) as refusal:
        runs.run(lambda: save(dataset(costly(runs, 8, 12), 8), store, append_dim="t"))
    exec(shlex.split(str(refusal.value).split("`")[1])[2], {})
    assert values_in(store) == [0, 1, 2, 3]


@pytest.mark.parametrize("kind", ["icechunk", "obstore"])
def test_reads_through_other_stores_continue_until_their_data_changes(runs: Runs, store: Store, kind: str) -> None:
    import icechunk
    import obstore.store

    if kind == "obstore" and store.options:
        options = {"access_key_id": "test", "secret_access_key": SECRET, "client_options": {"allow_http": True}}
        files = obstore.store.from_url(store / "in", endpoint=store.options["endpoint_url"], **options)
    elif kind == "obstore":
        files = obstore.store.LocalStore(store / "in", mkdir=True)
    else:
        repository = icechunk.Repository.create(icechunk.local_filesystem_storage(str(runs.folder / "in")))

    def write(values: list[float]) -> None:
        session = repository.writable_session("main") if kind == "icechunk" else None
        target = session.store if session else zarr.storage.ObjectStore(files)
        zarr.create_array(target, name="v", data=np.array(values), chunks=(2,), overwrite=True)
        if session:
            session.commit("values")

    def program() -> float:
        is_icechunk = kind == "icechunk"
        source = (
            repository.readonly_session("main").store
            if is_icechunk
            else zarr.storage.ObjectStore(files, read_only=True)
        )
        array = da.from_zarr(zarr.open_array(source, path="v", mode="r"))
        return array.map_blocks(runs.work, meta=np.ones(0)).sum().compute()

    write([1.0] * 4)
    assert (runs.run(program), runs.run(program), runs.summary.reasons) == (2, 0, {})
    write([1.0, 1.0, 1.0, 2.0])
    assert (runs.run(program) > 0, runs.result) == (True, 5)


@pytest.mark.filterwarnings("ignore:.*geotransform")
def test_a_raster_that_a_task_opens_is_an_input(runs: Runs, tmp_path: Path) -> None:
    import rasterio

    path, work = os.fsencode(tmp_path / "a.tif"), runs.work

    def write(value: int) -> None:
        with rasterio.open(path.decode(), "w", "GTiff", 1, 1, 1, dtype="uint8") as file:
            file.write(np.full((1, 1, 1), value, "uint8"))

    def program() -> int:
        return get_client().submit(lambda: work(rasterio.open(path.decode()).read().item())).result()

    write(1)
    assert (runs.run(program), runs.run(program)) == (1, 0)
    write(2)
    assert (runs.run(program), runs.result) == (1, 2)


def test_another_layout_starts_over(runs: Runs, store: Store) -> None:
    runs.run(lambda: save(dataset(costly(runs)), store))
    runs.run(lambda: save(dataset(costly(runs).rechunk(4)), store))
    assert (values_in(store), len(chunks_in(store, "out/v"))) == (list(range(1, 9)), 2)


@pytest.mark.parametrize(("zarr_format", "is_new"), [(2, False), (3, False), (3, True)])
def test_appends_continue_at_their_offsets(runs: Runs, store: Store, zarr_format: int, is_new: bool) -> None:
    def create() -> None:
        save(dataset(np.arange(4.0)), store, mode="w", zarr_format=zarr_format, encoding={"v": {"chunks": (2,)}})

    def program() -> None:
        if is_new:
            save(dataset(costly(runs, 0, 4)), store, mode="w")
        for start in (4, 8):
            save(dataset(costly(runs, start, start + 4), start), store, append_dim="t")

    if not is_new:
        create()
    runs.crash(program, 1 + 2 * is_new)
    runs.crash(program, 2)
    assert (runs.run(program), runs.run(program, finish=True)) == (1, 0)
    assert values_in(store) == list(range(12))


def test_an_append_within_a_chunk_keeps_the_old_values(runs: Runs, store: Store) -> None:
    def program() -> None:
        values = da.arange(3.0, 8.0, chunks=((1, 2, 2),)).map_blocks(runs.work, meta=np.ones(0))
        save(dataset(values, 3), store, append_dim="t")

    save(dataset(np.arange(3.0)), store, encoding={"v": {"chunks": (2,)}})
    runs.run(program)
    assert runs.run(program, finish=True) == 1
    assert values_in(store) == list(range(8))


def test_an_append_that_no_longer_matches_is_refused(runs: Runs, store: Store) -> None:
    def program(start: int) -> None:
        save(dataset(costly(runs, start, start + 4), start), store, append_dim="t")

    save(dataset(np.arange(4.0)), store, encoding={"v": {"chunks": (2,)}})
    runs.run(lambda: program(4))
    with pytest.raises(ResumeError, match="this run appends other data"):
        runs.run(lambda: program(8))
    save(dataset(np.arange(8.0, 10.0), 8), store, append_dim="t")
    with pytest.raises(ResumeError, match="something else has appended since"):
        runs.run(lambda: program(4))
    assert values_in(store) == list(range(10))


def test_regions_of_a_template_continue(runs: Runs, store: Store) -> None:
    def program(starts: tuple[int, ...] = (0, 4)) -> None:
        save(dataset(da.zeros(8, chunks=2)), store, mode="w", compute=False)
        for start in starts:
            save(dataset(costly(runs, start, start + 4), start), store, region="auto")

    runs.crash(program, 3)
    assert runs.run(program) == 1
    assert values_in(store) == list(range(8))
    assert runs.run(lambda: program((4,)), finish=True) == 0
    assert values_in(store) == [-1] * 4 + [4, 5, 6, 7]


@pytest.mark.parametrize("is_lazy", [True, False])
def test_a_read_between_two_writes_finds_only_the_first(runs: Runs, store: Store, is_lazy: bool) -> None:
    def program() -> list[list[float]]:
        save(dataset(da.zeros(4, chunks=2)), store, mode="w", compute=False)
        found = []
        for start in (0, 2):
            found.append(values_in(store))
            values = costly(runs, start, start + 2) if is_lazy else np.arange(start, start + 2.0)
            save(dataset(values, start), store, region="auto")
        return [*found, values_in(store)]

    runs.run(program)
    assert runs.run(program, finish=True) == 0
    assert runs.result == [[-1] * 4, [0, 1, -1, -1], [0, 1, 2, 3]]
    assert not any("hidden" in name for name in store.files("out"))


def test_a_variable_appears_with_its_own_write(runs: Runs, store: Store) -> None:
    def program() -> list[list[str]]:
        found = []
        for name in "ab":
            save(dataset(costly(runs, 0, 2)).rename(v=name), store, mode="a")
            found.append(sorted(xr.open_zarr(store / "out", storage_options=store.options).data_vars))
        return found

    save(dataset(np.ones(2)), store)
    runs.run(program)
    assert (runs.run(program, finish=True), runs.result) == (0, [["a", "v"], ["a", "b", "v"]])
    assert not any("hidden" in name for name in store.files("out"))


def test_to_hdf_starts_over_or_appends_once(runs: Runs, tmp_path: Path) -> None:
    def program(**options: Any) -> Any:
        return lambda: test_resume_files.costly(runs, test_resume_files.rows()).to_hdf(file, "/rows", **options)

    file = tmp_path / "out.h5"
    runs.crash(program(), 2)
    runs.run(program())
    assert len(pd.read_hdf(file)) == 8
    runs.run(program(append=True))
    assert (runs.run(program(append=True)), len(pd.read_hdf(file))) == (0, 16)
    file.unlink()
    runs.run(program(append=True))
    assert len(pd.read_hdf(file)) == 8


def test_to_hdf_with_a_file_for_each_partition_has_no_row_twice(runs: Runs, tmp_path: Path) -> None:
    def program() -> None:
        test_resume_files.costly(runs, test_resume_files.rows()).to_hdf(tmp_path / "*.h5", "/rows")

    runs.crash(program, 3)
    runs.run(program)
    assert [len(pd.read_hdf(file)) for file in tmp_path.glob("*.h5")] == [2] * 4
    test_resume_files.rows().to_hdf(tmp_path / "1.h5", key="checked")
    with pytest.raises(ResumeError, match=r"1\.h5 in an earlier run"):
        runs.run(program)


def test_tasks_that_write_regions_themselves_run_again(runs: Runs, store: Store) -> None:
    url, options, work = (store / "out").encode(), store.options, runs.work

    def fill(start: int) -> None:
        block = xr.Dataset({"v": ("t", work(np.arange(start, start + 4.0)))})
        block.to_zarr(url.decode(), storage_options=options, region={"t": slice(start, start + 4)})

    def program(starts: tuple[int, ...] = (0, 4)) -> None:
        save(dataset(da.zeros(8, chunks=2)), store, mode="w", compute=False)
        get_client().gather(get_client().map(fill, starts))

    runs.run(program)
    assert (runs.run(program), values_in(store)) == (2 if options else 0, list(range(8)))
    store.fs.rm(store / "out", recursive=True)
    assert runs.run(program) == 2
    assert values_in(store) == list(range(8))
    runs.run(lambda: program((4,)), finish=True)
    assert values_in(store) == [-1] * 4 + [4, 5, 6, 7]


def test_store_continues_unless_the_program_clears_its_array(runs: Runs, store: Store) -> None:
    def program(mode: str) -> None:
        array = zarr.open_array(
            store / "out", mode=mode, shape=10, chunks=2, dtype=float, storage_options=store.options
        )
        da.store(costly(runs), array, regions=(slice(2, 10),), lock=False)

    runs.crash(lambda: program("a"), 3)
    assert (runs.run(lambda: program("a")), runs.run(lambda: program("w"))) == (1, 4)
    assert open_array(store, "out")[:].tolist() == [0, 0, *range(1, 9)]


def test_an_update_in_place_is_not_repeated(runs: Runs, store: Store) -> None:
    def program() -> None:
        values = xr.open_zarr(store / "out", storage_options=store.options).v.data
        save(dataset(values.map_blocks(runs.work, meta=np.ones(0)) + 1), store, mode="r+")

    save(dataset(np.ones(8)), store, encoding={"v": {"chunks": (2,)}})
    runs.crash(program, 2)
    with pytest.raises(ResumeError, match="writes over its own input"):
        runs.run(program)
    assert sorted(values_in(store)) == [1] * 4 + [2] * 4


@pytest.mark.parametrize("reader", ["from_zarr", "from_array", "open_zarr"])
def test_only_the_tasks_of_changed_chunks_run_again(runs: Runs, store: Store, reader: str) -> None:
    def program() -> None:
        if reader == "open_zarr":
            values = xr.open_zarr(store / "in", storage_options=store.options).v.data
        elif reader == "from_zarr":
            values = da.from_zarr(store / "in/v", storage_options=store.options)
        else:
            values = da.from_array(open_array(store, "in/v", "r+"), chunks=2)
        save(dataset(values.map_blocks(runs.work, meta=np.ones(0))), store, mode="w")

    save(dataset(np.arange(24.0)), store, "in", encoding={"v": {"chunks": (2,)}}, zarr_format=2)
    assert (runs.run(program), runs.run(program)) == (12, 0)
    open_array(store, "in/v", "r+")[3] = 0.5
    store.fs.rm_file(store / "in/v/11")
    assert (runs.run(program), len(runs.summary.changed_inputs)) == (2, 2)
    assert values_in(store) == [0, 1, 2, 0.5, *range(4, 22), -1, -1]


def test_rows_are_appended_once_with_a_journal_in_s3(s3_project: Project) -> None:
    s3_project.kill("append(item); halt(item)")
    assert "resumed 3 of 5 tasks" in s3_project.resume()
    assert (s3_project / "rows").read_text() == ALL_ROWS


@pytest.mark.parametrize("folder", ["os.environ['BUCKET']", "os.getcwd()"], ids=["remote", "local"])
def test_files_that_wait_in_a_journal_in_s3_return_after_a_kill(s3_project: Project, folder: str) -> None:
    main = f"""
        import dask.array as da, xarray as xr
        out = {folder} + '/out'
        xr.Dataset(dict(v=('t', da.zeros(2, chunks=1)))).to_zarr(out, compute=False)
        assert xr.open_zarr(out, chunks=None).v.isnull().all()
        if client.is_resuming: halt(3)
        xr.Dataset(dict(v=('t', da.ones(2, chunks=1)))).to_zarr(out, region=dict(t=slice(0, 2)))
        time.sleep(4 * (not client.is_resuming))
        halt(3)
        assert xr.open_zarr(out, chunks=None).v.values.tolist() == [1, 1]
    """
    for _ in range(2):
        s3_project.kill("pass", main)
    assert not list(s3_project.folder.glob("out/v/c/*"))
    messages = s3_project.resume()
    assert "files of that write wait in s3://" in messages
    assert "changed or missing" not in messages
