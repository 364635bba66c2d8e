"""What a resumed run knows of the inputs and outputs of tasks, and what it makes of them."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import json
import multiprocessing
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import fsspec
import pytest
import resume_programs
from resumed_runs import count_call

from starling import Client, LocalCluster, ResumeError
from starling._resume.effects.table_copies import TableCopies
from starling._resume.journal import contents, records
from starling._resume.journal.executions import Change, Execution, FileOperation
from starling._resume.journal.folder import Folder, LocalFolder, open_folder
from starling._resume.journal.writer import Destination, Writer
from starling._resume.observing import stamps

pytestmark = pytest.mark.slow

LARGE = stamps.SMALL_BYTES_MAX + 1


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None) as cluster:
        yield cluster


def counted(log: bytes, function: Callable[..., Any], *args: Any) -> Any:
    count_call(log)
    time.sleep(0.003)
    return function(*args)


@dataclasses.dataclass
class Job:
    """Tasks get their folder as bytes, so only observation can tell their files."""

    cluster: LocalCluster
    folder: Path

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return functools.partial(counted, os.fsencode(self.folder / "log"), function, os.fsencode(self.folder))

    def run(self, function: Callable[..., Any], items: Any = (0,), finish: bool = False, **options: Any) -> Any:
        """Returns the results, and the number of tasks that have run."""
        (log := self.folder / "log").write_text("")
        task = self.wrap(function)
        with Client(self.cluster, resume=self.folder / "journal", **options) as client:
            results = [client.submit(task, item).result() for item in items]
            if finish:
                client.finish_resume()
        return results, log.stat().st_size


@pytest.fixture
def job(cluster: LocalCluster, tmp_path: Path) -> Job:
    return Job(cluster, tmp_path)


def by_value(source: str) -> Any:
    """The function `f` of a script, which takes a folder and an item. `path` is the item's file."""
    names: dict[str, Any] = {"__name__": "__main__"}
    header, _, body = source.rpartition("def f():")
    exec(f"import os\n{header}def f(folder, item):\n path = f'{{folder.decode()}}/{{item}}'\n {body.strip()}", names)
    return names["f"]


@pytest.mark.full_program
@pytest.mark.linux_only
@pytest.mark.parametrize("seed", range(8))
def test_a_generated_job_keeps_the_promise(seed: int, tmp_path: Path) -> None:
    resume_programs.check(seed, tmp_path)


def test_a_task_runs_again_if_the_files_of_its_raster_are_unknown(job: Job) -> None:
    source = """
from starling._resume.observing.libraries import _report_sidecars
class Raster:
    mode = "r"
    files = property(lambda self: [b"\\xff".decode()])
def f(): _report_sidecars(Raster())
"""
    assert [job.run(by_value(source)), job.run(by_value(source))] == [([None], 1)] * 2


def test_an_empty_mode_gives_the_error_of_the_library(job: Job) -> None:
    source = """
from starling._dask_compat.patches.journal import Opens
from starling._resume.observing.libraries import _observed_opener
def f(): _observed_opener(open, Opens("file", has_mode=True))(path, "")
"""
    with pytest.raises(ValueError, match="mode"):
        job.run(by_value(source))


NATIVE_FILES = {
    "h5py": ("with h5py.File(path, 'w') as file: file['v'] = V", "h5py.File(path)['v'][()]"),
    "netCDF4": ("with netCDF4.Dataset(path, 'w') as file: file.v = V", "netCDF4._netCDF4.Dataset(path).v"),
    "pyarrow.parquet": (
        "pyarrow.parquet.write_table(pyarrow.table({'v': [V]}), path)",
        "pyarrow.parquet.read_table(path)['v'][0].as_py()",
    ),
    "pyarrow.csv": (
        "pyarrow.csv.write_csv(pyarrow.table({'v': [V]}), path)",
        "pyarrow.csv.read_csv(path)['v'][0].as_py()",
    ),
    "pyarrow.fs": (
        "with pyarrow.OSFile(path, 'wb') as file: file.write(bytes([V]))",
        "pyarrow.fs.LocalFileSystem().open_input_file(path).read()[0]",
    ),
    "xarray": ("xarray.Dataset({'v': V}).to_netcdf(path)", "xarray.load_dataset(path).v.item()"),
    "polars": ("polars.LazyFrame({'v': [V]}).sink_parquet(path)", "polars.scan_parquet(path).collect()['v'][0]"),
}


@pytest.mark.full_program
@pytest.mark.parametrize("library", NATIVE_FILES)
def test_files_that_native_code_opens_are_observed(job: Job, library: str) -> None:
    write, read = (f"def f(): import {library}\n {it}" for it in NATIVE_FILES[library])
    writer, reader = by_value(write.replace("V", "1")), by_value(read.replace("\n ", "\n return "))
    assert [job.run(writer, [0, 1])[1] for _ in range(2)] == [2, 0]
    (job.folder / "1").unlink()
    assert job.run(writer, [0, 1], finish=True)[1] == 1
    assert [job.run(reader, [0, 1]) for _ in range(2)] == [([1, 1], 2), ([1, 1], 0)]
    by_value(write.replace("V", "2"))(os.fsencode(job.folder), 0)
    assert job.run(reader, [0, 1]) == ([2, 1], 1)


@pytest.mark.parametrize("cache", ["CACHE", "vars(os.path).setdefault('cache', {})"])
def test_a_file_that_an_earlier_task_has_cached_is_an_input(job: Job, cache: str) -> None:
    function = by_value(f"CACHE = {{}}\ndef f(): {cache}[item] = open(path).read(); return len({cache}[item])")
    for item in "01":
        (job.folder / item).write_text("a")
    assert [job.run(function, [0, 1])[1] for _ in range(2)] == [2, 0]
    (job.folder / "0").write_text("ab")
    assert job.run(function, [0, 1]) == ([2, 1], 2)


def test_a_variable_is_compared_with_that_of_the_workers(job: Job, capsys: pytest.CaptureFixture[str]) -> None:
    function = by_value("def f(): return os.getenv('RESUMED_GAIN')")
    assert [job.run(function) for _ in range(2)] == [([None], 1), ([None], 0)]
    with Client(job.cluster) as client:
        client.run(lambda: os.environ.update(RESUMED_GAIN="2"))
    assert [job.run(function) for _ in range(2)] == [(["2"], 1), (["2"], 0)]
    assert "1 input changed: the variable RESUMED_GAIN" in capsys.readouterr().err


def test_the_notice_names_the_functions_that_go_unseen(job: Job, capsys: pytest.CaptureFixture[str]) -> None:
    def program(client: Client) -> None:
        client.submit(by_value("def f(): os.system('true')"), b"", 0).result()

    for _ in range(2):
        with Client(job.cluster, resume=job.folder / "journal") as client:
            program(client)
    messages = capsys.readouterr().err
    assert "what `f` does through a subprocess" in messages
    assert "resumed 1 of 1 task" in messages


def test_a_database_that_a_task_only_reads_is_an_input(job: Job) -> None:
    function = by_value(
        "import sqlite3\ndef f(): return sqlite3.connect(path).execute('PRAGMA user_version').fetchone()"
    )
    for version in (1, 2):
        sqlite3.connect(job.folder / "0").execute(f"PRAGMA user_version = {version}").connection.close()
        assert [job.run(function) for _ in range(2)] == [([(version,)], 1), ([(version,)], 0)]


def test_a_database_that_has_lost_the_rows_of_finished_tasks_stops_the_run(
    job: Job, capsys: pytest.CaptureFixture[str]
) -> None:
    def execute(statement: str) -> None:
        with contextlib.closing(sqlite3.connect(job.folder / "db")) as database, database:
            database.execute(statement)

    insert = "db = sqlite3.connect(folder + b'/db'); db.execute('INSERT INTO t VALUES (1)'); db.commit(); db.close()"
    function = by_value(f"import sqlite3\ndef f(): {insert}")
    execute("CREATE TABLE t (x)")
    assert [job.run(function, [1, 2, 3])[1] for _ in range(2)] == [3, 0]
    assert "db has changed since" not in capsys.readouterr().err
    execute("DELETE FROM t WHERE rowid = 2")
    job.run(function, [1, 2, 3])
    assert "db has changed since the last recorded task" in capsys.readouterr().err
    with Client(job.cluster, resume=job.folder / "journal") as client:
        execute("DELETE FROM t WHERE rowid = 1")
        with pytest.raises(ResumeError, match="db, which has lost rows since"):
            client.submit(job.wrap(function), 1)
    (job.folder / "db").unlink()
    with pytest.raises(ResumeError, match="db, which has lost rows since"):
        job.run(function, [1, 2])


RESETS = [
    "DROP TABLE results; CREATE TABLE results (item PRIMARY KEY, value); INSERT INTO results VALUES (1, 0), (2, 0)",
    "UPDATE Results SET value = 0",
    "DELETE FROM results WHERE item = 1; INSERT INTO results VALUES (1, 0)",
    "INSERT OR REPLACE INTO results VALUES (1, 0)",
    "INSERT INTO results VALUES (1, 0) ON CONFLICT (item) DO UPDATE SET value = 0",
    "ALTER TABLE results RENAME TO old; CREATE TABLE results (item PRIMARY KEY, value)",
]
ADDITIONS = [
    "SELECT * FROM results",
    "CREATE TABLE IF NOT EXISTS results (item, value); INSERT OR IGNORE INTO results VALUES (1, 0), (3, 0)",
    "CREATE TABLE other (x); CREATE INDEX by_value ON results (value); ALTER TABLE results ADD COLUMN note",
    "UPDATE runs SET number = number + 1; INSERT INTO results VALUES (3, 0); REPLACE INTO runs VALUES (7)",
]


@pytest.mark.slow
@pytest.mark.parametrize("statements", RESETS + ADDITIONS)
@pytest.mark.parametrize("check_same_thread", [True, False])
def test_a_script_that_resets_a_table_of_finished_tasks_stops_the_run(
    job: Job, statements: str, check_same_thread: bool
) -> None:
    def resume(**options: Any) -> None:
        with Client(job.cluster, resume=job.folder / "journal", **options) as client:
            database = sqlite3.connect(job.folder / "db", check_same_thread=check_same_thread)
            with contextlib.closing(database):
                database.executescript(statements)
            client.submit(job.wrap(function), 1).result()

    update = "db = connect(folder + b'/db'); db.execute('UPDATE results SET value = 9 WHERE item = ?', [item])"
    function = by_value(f"from sqlite3 import connect\ndef f(): {update}; db.commit(); db.close()")
    with contextlib.closing(sqlite3.connect(job.folder / "db")) as database:
        database.executescript(
            "CREATE TABLE results (item PRIMARY KEY, value); INSERT INTO results VALUES (1, 0), (2, 0);"
            "CREATE TABLE runs (number); INSERT INTO runs VALUES (1)"
        )
    assert job.run(function, [1, 2])[1] == 2
    if statements in RESETS:
        with pytest.raises(ResumeError, match="dropped, updated or deleted from the table results of"):
            resume()
        statements = "UPDATE results SET value = 0"
        # After most of the resets, this one changes no row.
        with pytest.raises(ResumeError, match="dropped, updated or deleted from the table results of"):
            resume()
    resume(resume_anyway=statements not in ADDITIONS)
    assert (job.folder / "log").stat().st_size == 2


@pytest.mark.parametrize(
    ("statements", "reset"),
    [
        ("DELETE FROM twins WHERE rowid = 1", {"twins"}),
        ("UPDATE twins SET weight = 'A'", {"twins"}),
        ("ALTER TABLE twins RENAME COLUMN weight TO other", {"twins"}),
        ('DROP TABLE "Odd "" name"', {'odd " name'}),
        ("INSERT INTO twins (weight) VALUES ('a'), (NULL); ALTER TABLE twins ADD COLUMN note; VACUUM", set()),
    ],
)
def test_a_comparison_finds_the_tables_that_have_lost_rows(tmp_path: Path, statements: str, reset: set[str]) -> None:
    path = tmp_path / "a?b"
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.executescript(
            "CREATE TABLE twins (weight COLLATE NOCASE, size AS (length(weight)));"
            "INSERT INTO twins VALUES ('a'), ('a'), (NULL);"
            'CREATE TABLE "Odd "" name" (x PRIMARY KEY) WITHOUT ROWID'
        )
        with contextlib.closing(TableCopies(str(path))) as copies:
            database.executescript(statements)
            assert copies.find_reset_tables() == reset


SHARED_CONNECTION = """
import sqlite3, sys, threading
from starling._resume.observing import hooks, observer

def query(thread):
    for number in range(1000):
        database.execute(f"SELECT {thread}, {number}, ?", [number]).fetchall()

hooks.install()
observer.scripts.append(lambda *access: None)
database = sqlite3.connect(sys.argv[1], check_same_thread=False)
for thread in range(4):
    threading.Thread(target=query, args=[thread]).start()
"""


def test_threads_can_share_a_connection(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", SHARED_CONNECTION, tmp_path / "db"], check=True, timeout=60)


def test_a_reset_through_sqlalchemy_stops_the_run(job: Job) -> None:
    engine = pytest.importorskip("sqlalchemy").create_engine(f"sqlite:///{job.folder}/db")
    insert = "db = sqlite3.connect(folder + b'/db'); db.executescript('CREATE TABLE t AS SELECT 1 AS x'); db.close()"
    function = by_value(f"import sqlite3\ndef f(): {insert}")
    job.run(function)
    with Client(job.cluster, resume=job.folder / "journal") as client:
        with engine.begin() as connection:
            connection.exec_driver_sql("UPDATE t SET x = 0")
        engine.dispose()
        with pytest.raises(ResumeError, match="from the table t of"):
            client.submit(job.wrap(function), 0).result()


def test_connect_is_the_same_function_before_and_after_the_journal_opens(job: Job) -> None:
    function = by_value("connect = None\ndef f(): return connect(':memory:').execute('SELECT 7').fetchone()")
    job.run(by_value("def f(): pass"), finish=True)
    function.__globals__["connect"] = inspect.unwrap(sqlite3.connect)
    assert inspect.isbuiltin(function.__globals__["connect"])
    assert job.run(function) == ([(7,)], 1)
    function.__globals__["connect"] = sqlite3.connect
    assert job.run(function, [0, 1]) == ([(7,), (7,)], 1)


def test_another_working_directory_is_refused_unless_the_job_has_moved(
    job: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    function = by_value("def f(): print(item, file=open(folder + b'/old/rows', 'a'))")
    (job.folder / "old").mkdir()
    monkeypatch.chdir(job.folder / "old")
    job.run(function)
    monkeypatch.chdir(job.folder)
    with pytest.raises(ResumeError, match=r"in the working directory .*/old: run the program there"):
        job.run(function)
    monkeypatch.chdir((job.folder / "old").rename(job.folder / "new"))
    assert (job.run(function)[1], (job.folder / "new/rows").read_text()) == (0, "0\n")


def test_the_same_call_in_another_folder_is_another_task(job: Job, monkeypatch: pytest.MonkeyPatch) -> None:
    read = job.wrap(by_value("def f(): return open('name').read()"))
    log = job.folder / "log"
    for name in ("north", "south"):
        (job.folder / name).mkdir()
        (job.folder / name / "name").write_text(name)
    for names, calls in [(("north", "south"), 4), (("south", "north"), 0)]:
        log.write_text("")
        with Client(job.cluster, resume=job.folder / "journal") as client:
            for name in names:
                with monkeypatch.context() as patch:
                    patch.chdir(job.folder / name)
                    assert client.submit(read, 0).result() == name
                    assert dask.delayed(read)(1).compute(scheduler=client) == name
        assert log.stat().st_size == calls


def test_a_lost_record_of_a_task_invalidates_its_dependents(job: Job) -> None:
    def program(client: Client) -> Any:
        large = client.submit(by_value("def f(): return open(path).read() * 10**7"), os.fsencode(job.folder), 0)
        return client.submit(lambda text: time.sleep(0.003) or text[0], large).result()

    for text in "ab":
        (job.folder / "0").write_text(text)
        with Client(job.cluster, resume=job.folder / "journal") as client:
            assert program(client) == text
        for index in job.folder.glob("journal/*/*.index"):
            seed, (found, _) = records.checksum_seed(index.name), records.decode(index.name, index.read_bytes())
            kept = (records.encode(seed, *it) for it in found if it[0] != records.RecordKind.EXECUTION)
            index.write_bytes(b"".join([records.header(), *kept]))


def test_a_file_that_stays_open_makes_its_writers_run_again(job: Job) -> None:
    function = by_value("def f(): vars(os).setdefault('kept', open(path, 'w')).write('row')")
    try:
        assert [job.run(function, [0, 1])[1] for _ in range(2)] == [2, 2]
    finally:
        with Client(job.cluster) as client:
            client.run(lambda: vars(os).pop("kept", None) and None)


def test_a_large_input_that_the_job_overwrites_is_never_changed_twice(job: Job) -> None:
    source = "def f(): data = open(path).read(); open(path, 'w').write(data + '.'); assert item < 2"
    for item in "012":
        (job.folder / item).write_text(" " * LARGE)
    assert [job.run(by_value(source), [0, 1])[1] for _ in range(2)] == [2, 0]
    with pytest.raises(AssertionError):
        job.run(by_value(source), [0, 1, 2])
    with pytest.raises(ResumeError, match=r"writes over its own input .*/2, which"):
        job.run(by_value(source), [0, 1, 2])
    assert [(job.folder / item).stat().st_size for item in "012"] == [LARGE + 1] * 3


def test_another_task_is_stopped_before_it_changes_an_overwritten_input(job: Job) -> None:
    function = by_value("def f(): data = open(path[:-1]).read(); open(path[:-1], 'w').write(data + '.')")
    (job.folder / "a").write_text(" " * LARGE)
    job.run(function, ["a1"])
    with pytest.raises(ResumeError, match=r"have already added to or updated .*/a, and"):
        job.run(function, ["a2"])
    assert (job.folder / "a").stat().st_size == LARGE + 1
    assert job.run(function, ["a1", "a3"], finish=True)[1] == 1


def test_rows_that_a_script_has_seen_before_its_client_are_not_dropped(job: Job) -> None:
    function = by_value("def f(): print(open(path).read(), file=open(folder + b'/rows', 'a'))")
    for item in "abc":
        (job.folder / item).write_text(item)
    job.run(function, "ab")
    (job.folder / "b").write_text("B")
    with pytest.warns(RuntimeWarning, match=r"only an earlier run has written .*/rows"):
        assert job.run(function, "bc", finish=True)[1] == 2
    assert sorted((job.folder / "rows").read_text().split()) == ["B", "a", "c"]


def test_a_script_that_skips_finished_outputs_keeps_them(job: Job) -> None:
    function = by_value("def f(): open(path, 'w').write('half'); assert item < 2")
    with pytest.raises(AssertionError):
        job.run(function, [0, 1, 2])
    with (
        pytest.warns(RuntimeWarning, match=r"has not repeated the tasks whose part of .*/2 it has rolled back"),
        pytest.warns(RuntimeWarning, match=r"only an earlier run has written .*/0, .*/1: remove"),
    ):
        job.run(function, [], finish=True)
    assert sorted(it.name for it in job.folder.glob("?")) == ["0", "1"]


def test_observed_files_are_still_flushed_when_they_are_dropped(job: Job) -> None:
    function = by_value(
        """import threading
def f(): kept = open(path, 'a'); kept.write('a'); open(path, 'ab', 0).write(b'b')
 thread = threading.Thread(target=os.path.exists, args=[path]); thread.start(); thread.join()"""
    )
    job.run(function)
    assert (job.folder / "0").read_text() == "ba"


def test_a_small_intermediate_file_that_a_later_task_has_removed_is_not_missed(job: Job) -> None:
    function = by_value("def f(): open(path[:-1], 'w').write('x') if item[1] == 'w' else os.remove(path[:-1])")
    assert [job.run(function, ["aw", "ar", "bw"])[1] for _ in range(2)] == [3, 0]
    assert [it.name for it in job.folder.glob("?")] == ["b"]


def test_rows_that_have_moved_are_not_appended_again(job: Job) -> None:
    function = by_value("def f(): print(item, file=open(folder + b'/rows', 'a'))")
    (rows := job.folder / "rows").write_text("n\n")
    job.run(function, [1, 2])
    rows.write_text("n\n2\n1\n")
    with pytest.raises(ResumeError, match="rows in an earlier run, which cannot be rolled back"):
        job.run(function, [1, 2])
    assert rows.read_text() == "n\n2\n1\n"


# Both steps have the same outermost function, so the first looks like another version of the second.
@pytest.mark.filterwarnings("ignore:`counted` has other arguments")
@pytest.mark.parametrize("is_graph", [False, True])
@pytest.mark.parametrize("always_runs", [False, True])
def test_a_task_whose_dependency_runs_again_replaces_its_row(job: Job, is_graph: bool, always_runs: bool) -> None:
    read = job.wrap(by_value("def f(): return open(path).read()"))
    append = job.wrap(by_value("def f(): print(item, file=open(folder + b'/rows', 'a'))"))
    for texts in ("abc", "aBc", "AXc", "AXc"):
        for item, text in enumerate(texts):
            (job.folder / str(item)).write_text(text)
        annotation = dask.annotate(resume=False) if always_runs else contextlib.nullcontext()
        with Client(job.cluster, resume=job.folder / "journal") as client, annotation:
            if is_graph:
                dask.compute([dask.delayed(append)(dask.delayed(read)(item)) for item in range(3)])
            else:
                client.gather(client.map(append, client.map(read, range(3))))
        assert sorted((job.folder / "rows").read_text().split()) == sorted(texts)


def test_a_scratch_file_that_the_script_reads_is_written_again(job: Job) -> None:
    write = job.wrap(by_value("def f(): open(folder + b'/scratch', 'w').write(item)"))
    for _ in range(2):
        with Client(job.cluster, resume=job.folder / "journal") as client:
            for item in "abc":
                client.submit(write, item).result()
                assert (job.folder / "scratch").read_text() == item


def test_threads_are_observed(tmp_path: Path) -> None:
    with LocalCluster(n_workers=1, processes=False, dashboard_address=None) as cluster:
        job, function = Job(cluster, tmp_path), by_value("def f(): return open(path).read()")
        for text in "ab":
            (tmp_path / "0").write_text(text)
            assert [job.run(function) for _ in range(2)] == [([text], 1), ([text], 0)]


SCRIPT = """
import os, sys, time
from pathlib import Path
from starling import Client

def plot(day):
    time.sleep(0.003)
    Path(f"{day}.png").write_text("plot")

if __name__ == "__main__":
    client = Client(n_workers=1, threads_per_worker=1, dashboard_address=None)
    done = Path("done").read_text().split() if "progress" in sys.argv and os.path.exists("done") else []
    for day in set(sys.argv[2]) - set(done):
        client.submit(plot, day).result()
        with open("done", "a") as file:
            print(day, file=file)
    print(sorted(it.stem for it in Path().glob("*.png")), flush=True)
    time.sleep(60 * ("waits" in sys.argv))
    sys.exit(int(sys.argv[1]))
"""


def start(folder: Path, *arguments: str) -> subprocess.Popen[str]:
    for name in ("job.py", "other.py"):
        (folder / name).write_text(SCRIPT)
    command = [sys.executable, "-m", "starling", "--resume", "journal", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(resume_programs.PACKAGE)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    restore_sigint = functools.partial(signal.signal, signal.SIGINT, signal.default_int_handler)
    return subprocess.Popen(command, cwd=folder, env=environment, text=True, preexec_fn=restore_sigint, **pipes)


def launch(folder: Path, *arguments: str) -> tuple[str, str]:
    return start(folder, *arguments).communicate(timeout=100)


@pytest.mark.full_program
def test_ctrl_c_says_how_to_go_on_and_another_program_is_refused(tmp_path: Path) -> None:
    process = start(tmp_path, "job.py", "0", "ab", "waits")
    process.stdout.readline()
    process.send_signal(signal.SIGINT)
    (line,) = process.communicate(timeout=100)[1].splitlines()
    assert (process.returncode, line.endswith("run the same command again to continue")) == (130, True)
    assert "an unfinished job of job.py, and not of other.py" in launch(tmp_path, "other.py", "0", "c")[1]
    result, messages = launch(tmp_path, "job.py", "0", "b")
    assert (result, "only an earlier run has written a.png" in messages) == ("['a', 'b']\n", True)
    assert [it.name for it in tmp_path.rglob("a.png")] == ["a.png"]


@pytest.mark.full_program
def test_a_script_that_records_its_progress_keeps_the_files_of_finished_tasks(tmp_path: Path) -> None:
    launch(tmp_path, "job.py", "1", "ab", "progress")
    result, messages = launch(tmp_path, "job.py", "0", "abc", "progress")
    assert (result, "only an earlier run has written a.png, b.png" in messages) == ("['a', 'b', 'c']\n", True)


def test_what_release_0_2_has_set_aside_goes_back_unless_something_newer_is_there(job: Job) -> None:
    function = by_value("def f(): open(path, 'w').write('task'); print(item, file=open(folder + b'/rows', 'a'))")
    job.run(function, "abc")
    job.run(function, "")
    (folder,) = job.folder.glob("journal/starling-job-*")
    for file in folder.iterdir():
        old = [records.header()]
        for kind, key, body in records.decode(file.name, file.read_bytes())[0]:
            if kind == records.RecordKind.MANIFEST:
                body = records.encode_json({**json.loads(body), "text": None})
            if kind <= records.RecordKind.ABSORBED:
                old.append(records.encode(records.checksum_seed(file.name), kind, key, body))
        file.write_bytes(b"".join(old))
    (folder / "undone").mkdir()
    for path in (job.folder / "a", job.folder / "b"):
        path.rename(folder / "undone" / records.digest(os.fsencode(path)).hex())
    (job.folder / "c").rename(job.folder / ".c.starling-undone")
    (job.folder / "rows").unlink()
    (job.folder / "b").write_text("newer")
    assert job.run(function, "ac")[1] == 0
    assert [(job.folder / name).read_text() for name in (*"abc", "rows")] == ["task", "newer", "task", "a\nb\nc\n"]
    assert [copy.read_text() for copy in job.folder.glob("journal/starling-kept-*/**/b")] == ["task"]


def test_a_journal_of_format_1_is_used_after_a_warning(job: Job) -> None:
    function = eval("lambda folder, item: item", {"__name__": "__main__"})
    job.run(function, [1, 2])
    for file in job.folder.glob("journal/*/1*"):
        seed, (found, _) = records.checksum_seed(file.name), records.decode(file.name, file.read_bytes())
        kept = (records.encode(seed, *it) for it in found if it[0] <= records.RecordKind.MANIFEST)
        file.write_bytes(b"".join([records.header(1), *kept]))
    with pytest.warns(RuntimeWarning, match="a release that did not observe what tasks read"):
        assert job.run(function, [1, 2]) == ([1, 2], 0)


def test_a_folder_of_a_group_without_other_users_is_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import grp

    tmp_path.chmod(0o2770)
    for members in ([], ["nobody"]):
        monkeypatch.setattr(grp, "getgrgid", lambda it, members=members: grp.struct_group(("users", "", it, members)))
        monkeypatch.setattr("pwd.getpwall", lambda: [__import__("pwd").getpwuid(os.geteuid())])
        if members:
            with pytest.raises(ResumeError, match="STARLING_TRUST_JOURNAL=1"):
                LocalFolder(str(tmp_path)).create()
            monkeypatch.setenv("STARLING_TRUST_JOURNAL", "1")
        LocalFolder(str(tmp_path)).create()


def begin_job(location: Path | str) -> Folder:
    """Returns the folder of a job whose first run has written only its manifest."""
    folder = open_folder(location)
    manifest = records.encode(records.checksum_seed("1.manifest"), records.RecordKind.MANIFEST, records.NO_KEY, b"{}")
    folder.write("1.manifest", records.header() + manifest)
    return folder


@pytest.mark.parametrize("is_local", [True, False])
def test_records_are_read_in_their_order_across_segments(tmp_path: Path, is_local: bool) -> None:
    folder = begin_job(tmp_path if is_local else f"memory:/{tmp_path}")
    writer = Writer(Destination(folder.location, 1, None), pytest.fail)
    for number in range(50):
        writer.append(records.RecordKind.NOTE, records.NO_KEY, b"%d" % number)
        writer.end_segment()
    saved = contents.read_job(folder)
    assert (saved.first_notes[records.NO_KEY], saved.notes[records.NO_KEY]) == (b"0", b"49")


def test_an_execution_is_whole_although_its_end_is_in_an_earlier_segment(tmp_path: Path) -> None:
    folder, execution_id = begin_job(tmp_path), b"e" * 16
    change = Change(FileOperation.APPEND, str(tmp_path / "rows"), stamps.MISSING, time.time(), b"row", 0)
    receipt = records.RECEIPT.pack(b"t" * 16, 1)
    segments = {
        f"1-{'0' * 16}.index": (records.RecordKind.EXECUTION, Execution(change_count=1).encode(receipt)),
        f"1-{'f' * 16}.index": (records.RecordKind.CHANGE, change.encode()),
    }
    for name, (kind, body) in segments.items():
        folder.write(name, records.header() + records.encode(records.checksum_seed(name), kind, execution_id, body))
    execution = contents.read_job(folder).executions[execution_id]
    assert (execution.is_reusable, execution.changes) == (True, [change])


@pytest.mark.parametrize("has_open_segment", [True, False])
@pytest.mark.filterwarnings("ignore:.*fork")
def test_forked_children_write_segments_of_their_own(tmp_path: Path, has_open_segment: bool) -> None:
    def write_note(key: bytes) -> None:
        writer.append(records.RecordKind.NOTE, key * 16, b"note")
        writer.flush()

    folder = begin_job(tmp_path)
    writer = Writer(Destination(folder.location, 1, None), pytest.fail)
    write_note(b"a")
    if not has_open_segment:
        writer.end_segment()
    for key in (b"b", b"c"):
        child = multiprocessing.get_context("fork").Process(target=write_note, args=(key,))
        child.start()
        child.join()
    write_note(b"d")
    writer.end_segment()
    assert sorted(key[:1] for key in contents.read_job(folder).notes) == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("is_local", [True, False])
def test_records_outlast_an_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_local: bool) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise OSError(5, "unavailable")

    folder, failures = begin_job(tmp_path if is_local else f"memory:/{tmp_path}"), []
    writer = Writer(Destination(folder.location, 1, None), failures.append)
    for number in range(3):
        with monkeypatch.context() as patch:
            if number == 1:
                patch.setattr(
                    *((os, "pwrite") if is_local else (fsspec.get_filesystem_class("memory"), "pipe_file")), fail
                )
            writer.append(records.RecordKind.NOTE, bytes([number]) * 16, b"note")
            assert writer.sync() == (number != 1)
    writer.end_segment()
    saved = contents.read_job(folder)
    assert (len(saved.notes), saved.damaged_files, failures) == (3, set(), [])


def test_the_renewed_variables_of_a_takeover_are_no_input_file(tmp_path: Path) -> None:
    def wait_for_poll(folder: bytes, item: int) -> None:
        time.sleep(1.3)

    variables = tmp_path / "variables.json"
    variables.write_text('{"TOKEN": "old"}')
    environment = {"STARLING_HOST_VARIABLES": str(variables)}
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None, env=environment) as cluster:
        job = Job(cluster, tmp_path)
        assert job.run(wait_for_poll) == ([None], 1)
        variables.unlink()
        assert job.run(wait_for_poll) == ([None], 0)
