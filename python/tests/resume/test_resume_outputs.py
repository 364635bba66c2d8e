"""Resuming never takes a user's data. Each job is killed with all its processes, in its fourth task."""

from __future__ import annotations

import dataclasses
import os
import random
import shutil
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from resume_kills import TIMEOUT_SECONDS, kill_all, terminate_all
from resume_programs import PACKAGE

from starling._resume.effects.appends import AppendedBytes
from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.journal.executions import Change, Execution, FileOperation, Span

pytestmark = [pytest.mark.full_program, pytest.mark.linux_only]

SCRIPT = """\
import os, posix, sqlite3, sys, time
from pathlib import Path
from starling import Client

def halt(item):
    # `posix` is not observed.
    if item == 3 and posix.access(b'../halts', os.F_OK):
        posix.mkfifo(b'../has-halted')
        time.sleep(600)

def append(text):
    with open('rows', 'a') as file:
        print(text, file=file)

def task(item, *_):
    time.sleep(0.003)
{task}

if __name__ == '__main__':
    client = Client(n_workers=1, threads_per_worker={threads}, dashboard_address=None)
{main}
"""
IN_TURN = "for item in range(5): client.submit(task, item, *sys.argv[1:]).result()"
ALL_ROWS = "0\n1\n2\n3\n4\n"


@dataclasses.dataclass
class Project:
    folder: Path
    journal: str = "journal"

    def __truediv__(self, name: str) -> Path:
        return self.folder / name

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "starling", "--resume", self.journal, *(arguments or ["job.py"])]
        search_path = filter(None, [str(PACKAGE), os.environ.get("PYTHONPATH")])
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(search_path)}
        return subprocess.Popen(command, cwd=self.folder, env=environment, stderr=subprocess.PIPE, text=True)

    def kill(self, task: str, main: str = IN_TURN, threads: int = 1, end: Callable[..., None] = kill_all) -> None:
        task, main = (textwrap.indent(textwrap.dedent(code), "    ") for code in (task, main))
        (self / "job.py").write_text(SCRIPT.format(task=task, main=main, threads=threads))
        (self / "../halts").touch()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        with self.start() as process:
            while not (self / "../has-halted").exists() and time.monotonic() < deadline:
                assert process.poll() is None, process.stderr.read()
                time.sleep(0.01)
            end(process)
        (self / "../halts").unlink()
        (self / "../has-halted").unlink()

    def resume(self, *arguments: str, stops: bool = False) -> str:
        """Returns the messages."""
        with self.start(*arguments) as process:
            messages = process.communicate(timeout=TIMEOUT_SECONDS)[1]
        assert (process.returncode != 0, "ResumeError" in messages) == (stops, stops), messages
        return messages

    def replace(self, name: str, old: str, new: str) -> None:
        (self / name).write_text((self / name).read_text().replace(old, new))

    def copies_of(self, name: str) -> list[str]:
        return sorted(copy.read_text() for copy in self.folder.glob(f"journal/starling-kept-*/**/{name}"))


@pytest.fixture
def project(tmp_path: Path) -> Project:
    (folder := tmp_path / "project/scripts").mkdir(parents=True)
    return Project(folder)


def test_the_effects_of_a_killed_task_are_rolled_back_in_place_and_kept(project: Project) -> None:
    (project / "total").write_text("0")
    (project / "total").chmod(0o604)
    os.link(project / "total", project / "link")
    task = """
        append(item)
        with open('large', 'a') as file: file.write(str(item) * 2_000_000)
        with open('total', 'r+') as total, open('samples', 'ab') as samples:
            count = int(total.read()); total.seek(0); print(count + 1, end='', file=total, flush=True)
            __import__('numpy').full(1, 48 + item, 'u1').tofile(samples)
            halt(item)
    """
    project.kill(task)
    project.kill(task)
    messages = project.resume()
    assert "resumed 3 of 5 tasks" in messages
    assert "rolled back what an earlier run had written to rows, large, total, samples: copies are in" in messages
    assert [(project / name).read_text() for name in ("rows", "link", "samples")] == [ALL_ROWS, "5", "01234"]
    assert ((project / "large").stat().st_size, (project / "total").stat().st_mode & 0o777) == (10_000_000, 0o604)
    assert [project.copies_of(name) for name in ("rows", "total")] == [["3\n"] * 2, ["4"] * 2]


@pytest.mark.parametrize("has_header", [False, True])
def test_a_killed_task_may_have_appended_before_finished_ones(project: Project, has_header: bool) -> None:
    task = f"""
        append(f'n\\n{{item}}' if {has_header} and not os.path.exists('rows') else item)
        posix.access(b'../began', 0) or posix.mkfifo(b'../began')
        time.sleep(600 * (item == 0 and posix.access(b'../halts', 0)))
        halt(item)
    """
    main = """
        first = client.submit(task, 0)
        while not posix.access(b'../began', 0): time.sleep(0.01)
        for item in range(1, 5): client.submit(task, item).result()
        first.result()
    """
    project.kill(task, main, threads=2)
    (project / "../began").unlink()
    assert f"resumed {0 if has_header else 2} of 5" in project.resume()
    assert (project / "rows").read_text().split() == list("n01234" if has_header else "12034")


def test_a_torn_row_is_cut(project: Project) -> None:
    project.kill("append(f'{item},value'); halt(item)")
    os.truncate(project / "rows", (project / "rows").stat().st_size - 3)
    project.resume()
    assert (project / "rows").read_text() == ALL_ROWS.replace("\n", ",value\n")


def test_a_foreign_row_after_that_of_the_killed_task_stops_the_run_before_any_change(project: Project) -> None:
    project.kill("append(item); Path(f'{item}.txt').write_text('.'); halt(item)")
    project.replace("rows", "3\n", "3\nother\n")
    assert "what it has done to rows in an earlier run" in project.resume(stops=True)
    assert ((project / "rows").read_text(), (project / "3.txt").exists()) == ("0\n1\n2\n3\nother\n", True)
    assert "may have already changed rows" in project.resume("--resume-anyway", "job.py")
    assert (project / "rows").read_text() == "0\n1\n2\n3\nother\n3\n4\n"


def test_files_of_the_killed_task_that_the_user_has_written_stay(project: Project) -> None:
    project.kill("""
        if not os.path.exists(f'{item}.closed'): Path(f'{item}.closed').write_text('task')
        if not os.path.exists(f'{item}.open'):
            with open(f'{item}.open', 'w'): halt(item)
    """)
    for name in ("3.closed", "3.open"):
        (project / name).write_text("user")
    os.utime(project / "3.open", (time.time() + 60,) * 2)
    assert "was writing 3.open, 3.closed, which has changed since, and stays" in project.resume()
    assert [(project / name).read_text() for name in ("3.closed", "3.open")] == ["user", "user"]


def test_an_edited_function_does_not_add_to_what_the_old_one_has_added(project: Project) -> None:
    project.kill("""
        append(item); halt(item)
        sqlite3.connect('db').executescript('CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)')
    """)
    project.replace("job.py", "append(item)", "append(-item)")
    assert "have already added to or updated db, rows" in project.resume(stops=True)
    assert (project / "rows").read_text() == "0\n1\n2\n3\n"
    for name in ("db", "rows"):
        (project / name).unlink()
    project.resume()
    assert (project / "rows").read_text() == "0\n-1\n-2\n-3\n-4\n"


def test_the_outputs_for_other_arguments_stay_and_are_listed(project: Project) -> None:
    project.kill("halt(item); append(item); Path(f'{len(_)}-{item}').touch()")
    assert "only an earlier run has written 0-0, 0-1, 0-2, rows" in project.resume("job.py", "next year")
    assert ((project / "rows").read_text(), len(list(project.folder.glob("?-?")))) == (f"0\n1\n2\n{ALL_ROWS}", 8)


def test_tasks_that_take_the_time_are_other_tasks(project: Project) -> None:
    project.kill("append(item); halt(item)", IN_TURN.replace("*sys.argv[1:]", "time.time()"))
    assert "`task` has other arguments or variables than in an earlier run, whose part of rows" in project.resume()
    assert (project / "rows").read_text() == f"0\n1\n2\n{ALL_ROWS}"


@pytest.mark.parametrize(
    "task",
    [
        "Path('rows').exists() or Path('rows').write_text('header'); append(item)",
        "rows = os.open('rows', os.O_WRONLY | os.O_APPEND | os.O_CREAT); os.write(rows, b'row')",
    ],
    ids=["after a header", "through a descriptor"],
)
def test_other_kinds_of_appends_are_cut_only_at_the_end_of_the_file(project: Project, task: str) -> None:
    project.kill(f"{task}; halt(item)", "client.submit(task, 3).result()")
    once = (project / "rows").read_text()
    (project / "rows").write_text(f"{once}other")
    project.resume(stops=True)
    project.replace("rows", "other", "")
    project.resume()
    assert (project / "rows").read_text() == once


def test_rows_that_the_script_has_sorted_are_not_appended_again(project: Project) -> None:
    project.kill("append(4 - item)", f"{IN_TURN}\nPath('rows').write_text(''.join(sorted(open('rows')))); halt(3)")
    assert "rows has changed since finished tasks wrote to it" in project.resume()
    assert (project / "rows").read_text() == ALL_ROWS


def test_a_copy_rolls_back_only_its_own_files(project: Project, tmp_path: Path) -> None:
    project.kill(f"""
        with open('../rows', 'a') as file: print(item, file=file)
        if not os.path.exists(path := f'{tmp_path}/{{item}}'): Path(path).write_text(os.getcwd())
        halt(item)
    """)
    copy = Project(shutil.copytree(tmp_path / "project", tmp_path / "copy") / "scripts")
    assert "resumed 3 of 5" in copy.resume()
    assert [(each / "../rows").read_text() for each in (project, copy)] == ["0\n1\n2\n3\n", ALL_ROWS]
    assert (tmp_path / "3").read_text() == str(project.folder)


def test_a_script_that_appends_the_results_itself_is_warned(project: Project) -> None:
    project.kill("halt(item)", "for item in range(5): append(client.submit(task, item).result())")
    assert project.resume().count("the script itself appends to rows") == 1


def test_the_rows_of_concurrent_tasks_are_found(tmp_path: Path) -> None:
    generator, path = random.Random(0), tmp_path / "rows"
    for _ in range(100):
        text, effects = b"header\n", []
        for _ in range(generator.randrange(1, 6)):
            # These tasks see the same size, and then write in any order.
            rows = [b"%d\n" % generator.choice([1, 11, 2]) for _ in range(generator.randint(1, 3))]
            for row in rows:
                change = Change(FileOperation.APPEND, str(path), f"{len(text)}:0", 0, row)
                span = Span(str(path), 0, change.before, len(text), len(row), 0, row)
                effects.append(Effect(Execution(has_ended=True), change, str(path), {0: span}))
            rows += generator.choice([[], [], [b"21\n"]])
            text += b"".join(generator.sample(rows, len(rows)))
        path.write_bytes(text)
        appended = AppendedBytes(str(path), effects)
        assert set(appended.statuses.values()) == {EffectStatus.PRESENT}
        chosen = generator.sample(effects, generator.randint(1, len(effects)))
        found = b"".join(text[start:end] for start, end in appended.ranges_of(chosen))
        assert sorted(found.splitlines(keepends=True)) == sorted(effect.change.data for effect in chosen)


REPORTS_PROGRESS = """
    for item in range(5):
        future = client.submit(task, item)
        if item == 3 and posix.access(b'../halts', 0):
            while posix.stat(b'rows').st_size < 8: time.sleep(0.01)
            append('waiting')
            halt(3)
        future.result()
"""
HANGS_AFTER_ROW = "append(item); time.sleep(600 * (item == 3 and posix.access(b'../halts', 0)))"


def test_the_lines_of_the_script_are_told_from_those_of_others(project: Project) -> None:
    project.kill(HANGS_AFTER_ROW, REPORTS_PROGRESS)
    project.replace("rows", "waiting\n", "waiting\nother\n")
    project.resume(stops=True)
    project.replace("rows", "other\n", "")
    project.resume()
    assert (project / "rows").read_text() == "0\n1\n2\nwaiting\n3\n4\n"


def test_a_cut_that_is_interrupted_is_completed(project: Project) -> None:
    project.kill(HANGS_AFTER_ROW, REPORTS_PROGRESS)
    dies_in_cut = (
        "import os, runpy; from starling._resume.effects import rewrites\n"
        "rewrites._append_durably = lambda end, file: (os.write(file.fileno(), end.read(3)), os._exit(9))\n"
        "runpy.run_module('starling', run_name='__main__')"
    )
    command = [sys.executable, "-c", dies_in_cut, "--resume", "journal", "job.py"]
    subprocess.run(command, cwd=project.folder, env={**os.environ, "PYTHONPATH": str(PACKAGE)}, check=False)
    assert (project / "rows").read_text() == "0\n1\n2\nwai"
    assert "resumed 3 of 5" in project.resume()
    assert (project / "rows").read_text() == "0\n1\n2\nwaiting\n3\n4\n"


def test_a_chain_of_jobs_that_end_by_sigterm_appends_each_row_once(project: Project) -> None:
    for _ in range(2):
        project.kill("append(item); halt(item)", end=terminate_all)
    assert "resumed 3 of 5" in project.resume()
    assert (project / "rows").read_text() == ALL_ROWS


def test_a_commit_of_the_killed_task_is_named(project: Project) -> None:
    project.kill("""
        sqlite3.connect('db').executescript('CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)')
        halt(item)
    """)
    assert "a task that runs again may have already changed db" in project.resume()


def test_a_moved_folder_goes_back_only_without_the_files_of_others(project: Project) -> None:
    (project / "in").mkdir()
    (project / "in/data").touch()
    task = "append(item); os.rename('in', 'done'); Path('done/log').write_text('.'); halt(item)"
    project.kill(task, "client.submit(task, 3).result()")
    (project / "done/notes").touch()
    assert "what it has done to done" in project.resume(stops=True)
    (project / "done/notes").unlink()
    assert "moved done back to in" in project.resume()
    assert (project / "rows").read_text() == "3\n"
