"""Resuming from a journal. A run that ends without `finish_resume` stands for one that has died."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import importlib
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import resume_kills
from resumed_runs import count_call
from waiting import until

import starling
from starling import Client, LocalCluster, ResumeError
from starling._resume import lease
from starling._resume.description import describe
from starling._resume.fingerprints.hashing import HashedFacts, Hasher
from starling._resume.journal import records
from starling._resume.journal.folder import LocalFolder

pytestmark = pytest.mark.slow

PACKAGE = Path(starling.__file__).parent.parent


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(n_workers=2, threads_per_worker=1, dashboard_address=None) as cluster:
        yield cluster


Counted = Any


def counted_work(log: bytes, value: Any, *others: Any) -> Any:
    time.sleep(0.004)
    count_call(log)
    return value


def counted(log: Path) -> Counted:
    """A costly function that returns its first argument."""
    work: Any = functools.partial(counted_work, os.fsencode(log))
    work.log = os.fsencode(log)
    log.touch()
    return work


@dataclasses.dataclass
class Runs:
    cluster: LocalCluster
    journal: Path
    work: Counted
    calls: int = 0
    """Those of `work` in the last run."""
    summary: Any = None

    @contextlib.contextmanager
    def start(self, **options: Any) -> Iterator[Client]:
        before = os.path.getsize(self.work.log)
        with Client(self.cluster, resume=self.journal, **options) as client:
            yield client
        self.calls, self.summary = os.path.getsize(self.work.log) - before, client._job.summary  # type: ignore[union-attr]

    def __call__(self, program: Callable[[Client], Any], **options: Any) -> Any:
        with self.start(**options) as client:
            return program(client)

    def files(self, pattern: str) -> list[Path]:
        return sorted(self.journal.glob(f"*/{pattern}"))


@pytest.fixture
def run(cluster: LocalCluster, tmp_path: Path) -> Runs:
    return Runs(cluster, tmp_path / "journal", counted(tmp_path / "calls"))


def mapped(work: Counted, values: Any) -> Callable[[Client], Any]:
    return lambda client: client.gather(client.map(work, values))


@pytest.mark.base
def test_only_new_and_changed_futures_run_again(run: Runs, capsys: pytest.CaptureFixture[str]) -> None:
    values = [1, "two", (3, {"four"}), b"5" * 10_000]
    assert run(mapped(run.work, values[:3])) == values[:3]
    assert (run(mapped(run.work, values)), run.calls) == (values, 1)
    assert (run(mapped(run.work, [True, *values])), run.calls) == ([True, *values], 1)
    assert "starling: resumed 4 of 5 tasks" in capsys.readouterr().err


def test_a_run_with_retries_resumes_the_frames_of_one_without(run: Runs) -> None:
    def program(client: Client, retries: int) -> Any:
        rows = dd.from_pandas(pd.DataFrame({"v": range(4)}), 2)
        for step in range(2):
            rows = rows.map_partitions(run.work, step, meta=rows._meta)
        return client.gather(client.compute([rows, rows.v.sum()], retries=retries))[1]

    assert (run(functools.partial(program, retries=0)), run.calls) == (6, 4)
    assert (run(functools.partial(program, retries=1)), run.calls) == (6, 0)


def test_a_function_with_very_many_files_depends_on_those_that_it_reads(run: Runs, tmp_path: Path) -> None:
    work, files = run.work, tuple(str(tmp_path / f"{number}.txt") for number in range(501))
    for file in files:
        Path(file).write_text("text")

    def read(number: int) -> str:
        return work(Path(files[number]).read_text())

    run(mapped(read, range(4)))
    Path(files[0]).write_text("next")
    assert (run(mapped(read, range(4))), run.calls) == (["next", "text", "text", "text"], 1)


def test_a_dependent_of_mapped_futures_and_scattered_data_is_resumed(run: Runs) -> None:
    def program(client: Client, scale: int = 2) -> Any:
        return client.submit(run.work, client.map(run.work, range(3)), client.scatter(np.full(3, scale))).result()

    assert (run(program), run.calls, run(program), run.calls) == ([0, 1, 2], 4, [0, 1, 2], 0)
    assert (run(lambda client: program(client, 3)), run.calls) == ([0, 1, 2], 1)


def test_finishing_deletes_only_the_files_of_the_journal(run: Runs) -> None:
    with run.start() as client:
        assert not client.is_resuming
        client.submit(run.work, bytes(10_000)).result()
    assert run.journal.stat().st_mode & 0o777 == 0o700
    foreign = [run.journal / "1.index", run.files("*.index")[0].parent / "notes.txt"]
    for file in foreign:
        file.touch()
    with run.start() as client:
        assert client.is_resuming
        client.finish_resume()
    assert sorted(file for file in run.journal.rglob("*") if file.is_file()) == sorted(foreign)
    assert not run(lambda client: client.is_resuming)


def make_function(source: str) -> Any:
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(source, names)
    return names["f"]


def test_a_function_is_known_by_what_it_does_and_not_by_its_position(run: Runs) -> None:
    source = "N = 1\ndef g(): return N\ndef f(work): return work(g() + 1)"
    cases = [(source, 2, 1), ("\n\n# moved\n" + source, 2, 0), (source.replace("N = 1", "N = 5"), 6, 1)]
    for text, result, calls in [*cases, (source.replace("return N", "return -N"), 0, 1)]:
        assert (run(lambda client, text=text: client.submit(make_function(text), run.work).result()), run.calls) == (
            result,
            calls,
        )
    assert "the first task that differs from the previous run is `f`" in run.summary.lines()[1]


def test_a_changed_task_of_a_graph_is_named_by_the_function_of_the_user(run: Runs) -> None:
    for factor in (2, 3):
        function = make_function(f"def f(block): return block * {factor}")
        run(lambda _, function=function: (da.ones(4, chunks=2).map_blocks(function) + 1).sum().compute())
    assert "the first task that differs from the previous run is `f`" in run.summary.lines()[1]


@pytest.mark.parametrize("size", [1, 10_000])
def test_a_loaded_object_has_the_class_of_this_run(run: Runs, size: int) -> None:
    for calls in (1, 0):
        function = make_function("class P: pass\ndef f(work, n):\n p = P(); p.data = bytes(n); return work(p)")
        result = run(lambda client, function=function: client.submit(function, run.work, size).result())
        assert (type(result), run.calls) == (function.__globals__["P"], calls)


def draw(work: Counted, size: int = 0) -> Any:
    return work((random.random(), bytes(size)))


def test_equal_impure_calls_stay_distinct(run: Runs) -> None:
    work = run.work

    def program(client: Client) -> Any:
        futures = client.map(draw, [run.work] * 3, pure=False)
        calls = [dask.delayed(draw)(run.work) for _ in range(3)]
        blocks = da.zeros(3, chunks=1).map_blocks(lambda block: block + draw(work)[0], meta=np.zeros(0))
        return [*client.gather(futures), *dask.compute(*calls), *dask.compute(*calls), *blocks.compute()]

    with dask.annotate(resume=True):
        first = run(program)
        assert (len(set(first)), run(program), run.calls) == (12, first, 0)


@pytest.mark.parametrize("is_delayed", [False, True])
def test_dependents_of_a_lost_draw_run_again(run: Runs, is_delayed: bool) -> None:
    def program(client: Client, count: int) -> Any:
        submit = (
            (lambda f, *args: dask.delayed(f)(*args))
            if is_delayed
            else (lambda *args: client.submit(*args, pure=False))
        )
        source = submit(draw, run.work, 10_000)
        parts = [submit(lambda pair, work, _: work(pair[0]), source, run.work, it) for it in range(count)]
        return set(dask.compute(*parts) if is_delayed else client.gather(parts))

    first = run(lambda client: program(client, 2))
    assert (run(lambda client: program(client, 3)), run.calls) == (first, 1)
    for file in run.files("*.data"):
        file.write_bytes(b"")
    second = run(lambda client: program(client, 4))
    assert (len(second), second == first, run.calls) == (1, False, 5)
    assert (run(lambda client: program(client, 4)), run.calls) == (second, 0)


@pytest.mark.parametrize("name", [None, "source"])
def test_a_draw_that_dask_has_fused_is_not_seen_in_two_versions(run: Runs, name: str | None) -> None:
    def take_first(block: Any, number: int) -> Any:
        time.sleep(0.004)
        return block[:1]

    def program(client: Client, count: int) -> Any:
        source = dask.delayed(lambda: np.full(1000, random.random()))(dask_key_name=name)
        array = da.from_delayed(source, (1000,), float) + 1
        first = [array.map_blocks(take_first, it, chunks=(1,), meta=np.zeros(0)) for it in range(count)]
        return set(da.concatenate(first).compute())

    run(lambda client: program(client, 2))
    for file in run.files("*.data"):
        file.write_bytes(b"")
    assert len(run(lambda client: program(client, 3))) == 1


def read_large(path: str) -> bytes:
    return Path(path).read_bytes() * 5_000_000


def test_a_changed_input_revokes_the_dependents_of_an_unsaved_task(run: Runs, tmp_path: Path) -> None:
    paths = [tmp_path / f"{name}.txt" for name in "ab"]
    for path in paths:
        path.write_text("1")

    def program(client: Client) -> Any:
        first_byte = dask.delayed(lambda data, work: work(data[:1]))
        return dask.compute(*[first_byte(dask.delayed(read_large)(str(path)), run.work) for path in paths])

    assert (run(program), run(program), run.calls) == ((b"1", b"1"), (b"1", b"1"), 0)
    paths[1].write_text("22")
    assert (run(program), run.calls, run.summary.changed_inputs) == ((b"1", b"2"), 1, {str(paths[1])})
    assert (run(program), run.calls) == ((b"1", b"2"), 0)


def test_a_deleted_output_is_written_again_and_a_shared_log_may_grow(run: Runs, tmp_path: Path) -> None:
    def write(path: Path, log: Path, work: Counted) -> None:
        path.write_text(work("done"))
        with log.open("a") as file:
            file.write("written\n")

    paths = [tmp_path / name for name in "abc"]

    def program(client: Client) -> Any:
        return client.gather(client.map(write, paths, log=tmp_path / "log", work=run.work))

    run(program)
    paths[1].unlink()
    run(program)
    assert (paths[1].read_text(), run.calls, run.summary.changed_outputs) == ("done", 1, {str(paths[1])})
    assert (tmp_path / "log").read_text() == "written\n" * 3


def test_a_shared_output_that_was_overwritten_is_written_again(run: Runs, tmp_path: Path) -> None:
    def write(path: Path, text: str, work: Counted) -> None:
        path.write_text(work(text))

    def program(client: Client, text: str, reads: bool = True) -> Any:
        client.submit(write, tmp_path / "text", text, run.work).result()
        return reads and client.submit(lambda path, work: work(path.read_text()), tmp_path / "text", run.work).result()

    assert run(lambda client: program(client, "a")) == "a"
    run(lambda client: program(client, "bb", reads=False))
    assert [run(functools.partial(program, text=text)) for text in ("bb", "a")] == ["bb", "a"]


def test_a_file_that_the_script_allocates_again_has_no_holes(run: Runs, tmp_path: Path) -> None:
    def fill(at: int, path: Path, work: Counted) -> None:
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), work(b"x"), 2000 + at)

    for _ in range(2):
        (tmp_path / "array").write_bytes(bytes(4000))
        run(lambda client: client.gather(client.map(fill, range(3), path=tmp_path / "array", work=run.work)))
        assert (tmp_path / "array").read_bytes().count(b"x") == 3


def test_lost_updates_are_submitted_again_before_any_of_them_has_run(run: Runs, tmp_path: Path) -> None:
    def fill(at: int, path: Path, work: Counted) -> None:
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), work(b"x"), 2000 + at)

    def program(client: Client, **options: Any) -> None:
        for at in range(2):
            future = client.submit(fill, at, tmp_path / "array", run.work, **options)
            assert future.status == "pending" if options else future.result() is None

    for options in ({}, {"resources": {"absent": 1}}, {}):
        (tmp_path / "array").write_bytes(bytes(4000))
        run(functools.partial(program, **options))
    assert (tmp_path / "array").read_bytes().count(b"x") == 2


def test_new_inputs_and_paths_in_arrays_are_noticed(run: Runs, tmp_path: Path) -> None:
    def read(paths: Any, work: Counted) -> str:
        return work("".join(Path(it).read_text() for it in np.ravel(paths) if os.path.exists(it)))

    paths = np.array([str(tmp_path / "old.txt")])
    arguments = [paths, paths[0], pd.Series(paths), str(tmp_path / "new.txt")]

    def program(client: Client) -> Any:
        return client.gather(client.map(read, arguments, work=run.work))

    (tmp_path / "old.txt").write_text("1")
    assert (run(program), run(program), run.calls) == (["1", "1", "1", ""], ["1", "1", "1", ""], 0)
    for name in ("old.txt", "new.txt"):
        (tmp_path / name).write_text("22")
    assert run(program) == ["22"] * 4


def test_similar_values_have_different_hashes(run: Runs) -> None:
    def define(source: str, **names: Any) -> Any:
        exec(source, names)
        return names["f"]

    matrix = np.arange(4).reshape(2, 2)
    sources = [f"class f:\n x = {it}" for it in (1, 2)] + ["def f(): pass", "def g(): pass\nf = g"]
    sources += [f"def f(x={it}): pass" for it in ("1", "1.0", "True")] + [f"f = lambda: {it}" for it in ("1", "1.0")]
    sources += [f"f = (lambda x: lambda: x)({it})" for it in (1, 2)] + [f"x = {it}\nf = lambda: x" for it in (1, 2)]
    values = [1, 1.0, True, 0.0, -0.0, "1", b"1", (1,), [1], {1}, [1] * 40, [1.0] * 40, np.int64(1), np.str_("1")]
    values += [matrix, matrix.T, matrix[::-1], matrix.ravel(), matrix.view("u8"), matrix.view("M8[s]")]
    values += [np.ma.masked_equal(matrix, it) for it in (0, 1)] + [pd.Series([1], name=it) for it in (1, True)]
    values += [pd.Series([1], [it], "category") for it in (0, 1)] + [pd.DataFrame(it) for it in (matrix, matrix.T)]
    values += [functools.partial(dict, a=1, b=2), functools.partial(dict, b=2, a=1), "a".upper, "b".upper]
    values += map(define, sources)
    with run.start() as client:
        facts = HashedFacts()
        hashes = {Hasher(client._job).encode([it], facts) for it in values}  # type: ignore[arg-type]
    assert (len(hashes), facts.obstacle) == (len(values), None)


def test_an_impure_task_for_one_worker_always_runs(run: Runs) -> None:
    def program(client: Client) -> Any:
        worker = min(client.nthreads())
        futures = [client.submit(run.work, 1, workers=worker, pure=is_pure) for is_pure in (False, True)]
        return client.gather(futures + client.map(run.work, [2], workers=worker, pure=False))

    assert [(run(program), run.calls) for _ in range(2)] == [([1, 1, 2], 3), ([1, 1, 2], 2)]


def test_a_loaded_result_is_not_confused_with_a_future_that_has_its_key(run: Runs) -> None:
    def program(client: Client) -> Any:
        key = "work-" + "a1" * 16
        return client.gather([client.get({"x": it, key: (run.work, "x")}, key, sync=False) for it in (1, 2)])

    assert (run(program), run(program), run.calls) == ([1, 2], [1, 2], 0)


def test_an_unreadable_manifest_keeps_the_job(run: Runs, monkeypatch: pytest.MonkeyPatch) -> None:
    run(mapped(run.work, [1]))
    with monkeypatch.context() as patch:
        read = LocalFolder.read_all
        patch.setattr(
            LocalFolder, "read_all", lambda it, names: read(it, [name.replace("manifest", "lost") for name in names])
        )
        with pytest.raises(ResumeError, match="cannot be read: try again"):
            run(repr)
    assert (run(mapped(run.work, [1])), run.calls) == ([1], 0)


def test_a_package_that_was_installed_again_stops_the_run(
    run: Runs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (metadata := tmp_path / "model-1.0.dist-info").mkdir()
    (metadata / "direct_url.json").touch()
    (metadata / "RECORD").write_text("model.py,sha256=a,1")
    monkeypatch.syspath_prepend(tmp_path)
    run(repr)
    (metadata / "RECORD").write_text("model.py,sha256=b,1")
    with pytest.raises(ResumeError, match=r"model was 1\.0 \(build"):
        run(repr)


def test_another_release_of_starling_resumes(run: Runs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (metadata := tmp_path / "starling_cluster-0.1.0.dist-info").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    run(mapped(run.work, [1]))
    metadata.rename(tmp_path / "starling_cluster-9.0.0.dist-info")
    assert (run(mapped(run.work, [1])), run.calls) == ([1], 0)


class Target:
    def __init__(self, work: Counted) -> None:
        self.work = work

    def __setitem__(self, index: Any, value: Any) -> None:
        self.work(None)


def test_writes_that_cannot_be_verified_always_run(run: Runs, tmp_path: Path) -> None:
    frame = dd.from_pandas(pd.DataFrame({"x": range(4)}), npartitions=2)
    for _ in range(2):
        with run.start(), dask.annotate(resume=True):
            da.store(da.ones(3, chunks=1), Target(run.work), lock=False)
            frame.to_csv(tmp_path / "all.csv", single_file=True)
        assert (run.calls, len(pd.read_csv(tmp_path / "all.csv"))) == (3, 4)
    assert [reason.split()[0] for reason in run.summary.reasons] == ["store,", "to_csv"]


def use_client(work: Counted) -> Any:
    return work(starling.get_client().submit(abs, -1).result())


def test_opted_out_tasks_those_with_a_client_and_their_dependents_always_run(run: Runs) -> None:
    def program(client: Client) -> Any:
        with dask.annotate(resume=False):
            call, future = dask.delayed(run.work)(1), client.submit(run.work, 2)
            blocks = da.ones(2, chunks=2).map_blocks(run.work, meta=np.zeros(0))
        futures = client.map(run.work, [future, client.submit(use_client, run.work)])
        return dask.delayed(run.work)(call).compute(), (blocks + 1).sum().compute(), client.gather(futures)

    assert [(run(program), run.calls) for _ in range(2)] == [((1, 4, [2, 1]), 7)] * 2


def test_a_large_cheap_result_is_saved_only_if_annotated(run: Runs) -> None:
    run(lambda client: starling.wait(client.submit(np.zeros, 3_000_000)))
    assert run.files("*.data") == []
    with dask.annotate(resume=True):
        run(lambda client: starling.wait(client.submit(np.zeros, 3_000_000)))
    assert [file.stat().st_size // 10**6 for file in run.files("*.data")] == [24]


@pytest.mark.full_program
def test_collections_with_shuffles_are_resumed(run: Runs) -> None:
    def program(client: Client) -> Any:
        array = da.arange(16, chunks=4).reshape(4, 4).rechunk((4, 1)).map_blocks(run.work, meta=np.zeros((0, 0), int))
        groups = db.range(8, npartitions=2).groupby(lambda x: x % 2).map_partitions(run.work)
        frame = dd.from_pandas(pd.DataFrame({"x": range(8)}), npartitions=2).shuffle("x")
        return (
            array.sum().compute(),
            sorted(groups.compute()),
            frame.map_partitions(run.work, meta=frame).x.sum().compute(),
        )

    with dask.annotate(resume=True):
        first = run(program)
        assert (run.calls, run(program), run.calls) == (8, first, 0)


@pytest.mark.full_program
def test_damaged_files_cost_only_time(run: Runs) -> None:
    values, generator = [0, 1, b"2" * 5000, b"3" * 5000], random.Random(0)
    for pattern in ("*.index", "*.data", "*.manifest") * 2:
        with dask.annotate(resume=True):
            run(mapped(run.work, values), start_over=True)
        for file in run.files(pattern):
            data = bytearray(file.read_bytes())
            data[generator.randrange(len(data))] ^= 1 << generator.randrange(8)
            file.write_bytes(data[: generator.choice([len(data), len(data) // 2])])
        assert run(mapped(run.work, values)) == values
        assert run.calls > 0


def test_a_computation_continues_if_a_verified_value_vanishes(run: Runs, monkeypatch: pytest.MonkeyPatch) -> None:
    call = dask.delayed(run.work)(bytes(5000))
    with dask.annotate(resume=True):
        run(lambda _: call.compute())
    with run.start() as client:
        verify = client._job.hits._verify  # type: ignore[union-attr]
        delete = lambda *args: (verify(*args), [file.unlink() for file in run.files("*.data")])  # noqa: E731
        monkeypatch.setattr(client._job.hits, "_verify", delete)  # type: ignore[union-attr]
        assert call.compute() == bytes(5000)
    assert (run.calls, run.summary.damaged) == (1, 1)


@pytest.mark.full_program
def test_submitting_needs_no_worker_to_verify_a_value(run: Runs) -> None:
    with dask.annotate(resume=True):
        run(mapped(run.work, [bytes(5000)]))
    with Client(n_workers=0, resume=run.journal) as client:
        client.map(run.work, [bytes(5000)])
        assert client._job.summary.resumed == 1  # type: ignore[union-attr]


def test_no_mutation_of_an_index_yields_a_wrong_record() -> None:
    generator, seed = random.Random(1), records.checksum_seed("name")
    written = [(1, generator.randbytes(16), generator.randbytes(generator.randrange(40))) for _ in range(8)]
    file = records.header() + b"".join(records.encode(seed, *record) for record in written)
    assert records.decode("name", file) == (written, False)
    assert records.decode("another name", file) == ([], True)
    for _ in range(2000):
        at = generator.randrange(16, len(file))
        found, is_damaged = records.decode(
            "name", file[:at] + bytes([file[at] ^ generator.randint(1, 255)]) + file[at + 1 :]
        )
        assert (len(found), is_damaged, set(found) <= set(written)) == (7, True, True)
        assert (found := records.decode("name", file[:at])[0]) == written[: len(found)]


def test_a_journal_of_a_later_format_is_refused_and_kept(run: Runs) -> None:
    run(mapped(run.work, [1]))
    run.files("*.manifest")[0].write_bytes(records.header(records.VERSION + 1))
    with pytest.raises(ResumeError, match="upgrade Starling"):
        run(repr)
    assert run.files("*.index")


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.full_program
def test_the_limit_or_a_full_disk_gives_one_warning(run: Runs, is_full: bool) -> None:
    def limit_files(size: int) -> None:
        import resource

        resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.getrlimit(resource.RLIMIT_FSIZE)[1]))

    values = [bytes([it]) * 20_000 for it in range(12)]
    with pytest.warns(RuntimeWarning, match="no more results are saved") as warned:  # noqa: PT031, SIM117
        with run.start(resume_limit=None if is_full else "100 kB") as client, dask.annotate(resume=True):
            client.run(limit_files, 50_000 if is_full else -1)
            try:
                assert mapped(run.work, values)(client) == values
            finally:
                client.run(limit_files, -1)
    assert len(warned) == 1
    assert sum(file.stat().st_size for file in run.files("*")) < 130_000
    assert run(mapped(run.work, values)) == values
    assert 0 < run.calls < 12


@pytest.mark.full_program
def test_a_changed_module_or_plugin_stops_the_run_with_a_choice(run: Runs, tmp_path: Path) -> None:
    (tmp_path / "resumed_module.py").write_text("RATE = 1")
    # Only the worker imports it, and without an import statement.
    load = f"import sys; sys.path.append({str(tmp_path)!r})"
    function = make_function(f"def f(work):\n {load}\n __import__('resumed_module')\n return work(1)")

    def program(client: Client) -> Any:
        return client.submit(function, run.work).result()

    def register(client: Client, rate: int) -> None:
        client.register_worker_callbacks(lambda: rate, name="rates")
        client.unregister_worker_plugin("rates")

    run(program)
    (tmp_path / "resumed_module.py").write_text("RATE = 2")
    with pytest.raises(ResumeError, match=r"the module .*resumed_module.py has changed.*--resume-anyway.*--start-over"):
        run(repr)
    assert (run(program, resume_anyway=True), run.calls) == (1, 0)
    assert (run(program, start_over=True), run.calls) == (1, 1)
    for _ in range(2):
        run(lambda client: register(client, 1))
    with pytest.raises(ResumeError, match="the plugin Callback has changed"):
        run(lambda client: register(client, 2))


def test_a_live_lease_refuses_and_that_of_a_dead_run_expires(run: Runs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "RENEWAL_SECONDS", 0.01)
    with run.start():
        with pytest.raises(ResumeError, match=f"in use by process {os.getpid()}"):
            run(repr)
        (file,) = run.journal.glob("starling-lease-" + "?" * 16)
        text = file.read_text()
    file.write_text(text.replace('"pid_space": "', '"pid_space": "another host '))
    monkeypatch.setattr(lease, "EXPIRY_SECONDS", 0.1)
    assert run(lambda client: client.is_resuming)
    assert not file.exists()


def test_a_folder_that_others_can_write_is_refused(run: Runs) -> None:
    run.journal.mkdir()
    run.journal.chmod(0o777)
    with pytest.raises(ResumeError, match="other users can write"):
        run(repr)


@pytest.mark.full_program
def test_sigterm_saves_the_backlog(run: Runs) -> None:
    def stop_saving_in_background() -> None:
        importlib.import_module("starling._resume.saving")._BACKLOG_PER_TICK = 0

    with Client(n_workers=1, threads_per_worker=1, resume=run.journal) as client:
        pid = client.submit(lambda: stop_saving_in_background() or os.getpid()).result()
        client.gather(client.map(abs, range(300)))
        os.kill(pid, signal.SIGTERM)
        until(lambda: "301 saved results" in str(describe(str(run.journal))))


def test_a_journal_in_an_object_store(tmp_path: Path) -> None:
    work, values = counted(tmp_path / "calls"), [1, bytes(10_000)]
    for _ in range(2):
        with Client(processes=False, n_workers=1, resume="memory://journal") as client, dask.annotate(resume=True):
            assert mapped(work, values)(client) == values
            sys.modules["starling._resume.saving"].saver.sync()
    assert os.path.getsize(work.log) == 2
    client.finish_resume()
    assert describe("memory://journal") is None


@pytest.mark.full_program
def test_the_launcher_keeps_the_journal_until_exit_code_0(tmp_path: Path) -> None:
    def launch(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        command, environment = (
            [sys.executable, "-m", "starling", *arguments],
            {**os.environ, "PYTHONPATH": str(PACKAGE)},
        )
        return subprocess.run(
            command, cwd=tmp_path, env=environment | variables, capture_output=True, text=True, timeout=100
        )

    code = (
        "import starling, sys, random; c = starling.Client(n_workers=1); "
        "print(c.submit(lambda: random.random(), key='draw\\x1b').result()); sys.exit(int(sys.argv[1]))"
    )
    first = launch("--resume", "journal", "-c", code, "3")
    description = launch("--describe-journal", "journal").stdout
    assert "1 saved result," in description
    assert "draw\\u001b" in description
    second = launch("--resume=journal", "--resume-limit", "1GB", "-c", code, "0")
    assert (first.returncode, second.returncode, second.stdout) == (3, 0, first.stdout)
    assert "starling: resumed 1 of 1 task\n" in second.stderr
    assert os.listdir(tmp_path / "journal") == []
    assert launch("--resume", "journal", "-c", code, "3", SLURM_STEP_NUM_TASKS="2").returncode == 3
    assert launch("--resume", "journal", "-c", "pass", SLURM_STEP_NUM_TASKS="2").returncode == 0
    assert os.listdir(tmp_path / "journal"), "a rank without a client must leave the journal alone"
    assert "needs --resume DIR" in launch("--start-over", "-c", "").stderr
    check = "import sys; print([it for it in sys.modules if '_resume' in it])"
    assert launch("-c", check).stdout == "['starling._resume', 'starling._resume.hooks']\n"


@pytest.mark.full_program
def test_a_result_of_the_engine_is_reused_whole_until_its_file_changes(
    run: Runs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from starling._frames.compute import outcomes

    def program(client: Client) -> Any:
        before = outcomes["native"]
        return dd.read_parquet(tmp_path / "rows.parquet").groupby("k").x.sum().compute().to_dict(), outcomes[
            "native"
        ] - before

    monkeypatch.setattr("starling._resume.whole_results._SAVED_SECONDS_MIN", 0)
    with dask.config.set({"starling.native": "require"}):
        for count in (2, 3):
            pd.DataFrame({"k": 0, "x": [1] * count}).to_parquet(tmp_path / "rows.parquet")
            assert [run(program), run(program)] == [({0: count}, 1), ({0: count}, 0)]


@pytest.mark.full_program
def test_a_failure_to_hash_a_query_warns_unless_the_query_fails_too(
    run: Runs, warned: Callable[[], list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = dd.from_pandas(pd.DataFrame({"x": [0, 1]}), 1)
    # The data of `from_pandas` is declined.
    assert run(lambda client: rows.x.sum().compute()) == 1
    monkeypatch.setattr("starling._resume.whole_results._ExpressionHasher", None)
    with pytest.raises(ZeroDivisionError):
        run(lambda client: rows.x.map(lambda x: 1 // int(x), meta=("x", int)).compute())
    assert not warned()
    assert run(lambda client: rows.x.max().compute()) == 1
    (text,) = warned()
    assert "the reuse of whole results" in text


@pytest.mark.full_program
@pytest.mark.linux_only
def test_a_job_survives_three_kills_of_all_its_processes(tmp_path: Path) -> None:
    resume_kills.check("futures", 0, tmp_path / "killed", resume_kills.run_unbroken("futures", tmp_path / "unbroken"))
