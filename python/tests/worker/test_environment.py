"""The environment of a worker process, and its cleanup at exit."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
from nodes import TESTS, Nodes
from waiting import TIMEOUT_SECONDS

from starling import Client, TaskError

pytestmark = [pytest.mark.own_cluster, pytest.mark.slow]

THREADS = ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "NUMBA_NUM_THREADS")


def run_script(script: str, folder: Path, *arguments: str) -> str:
    """Runs a script in a folder."""
    (folder / "script.py").write_text(textwrap.dedent(script))
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    command = [sys.executable, "script.py", *arguments]
    completed = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )
    assert completed.returncode == 0, completed.stderr
    return completed.stdout.strip()


def one_worker(**options: Any) -> Client:
    return Client(n_workers=1, threads_per_worker=1, set_as_default=False, **options)


def test_all_processes_have_the_same_hash_seed(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    nodes.start_worker("first")
    nodes.start_worker("second")
    with nodes.client() as client:
        first, second = (client.submit(hash, "a", workers=name, pure=False) for name in ("first", "second"))
        assert first.result(TIMEOUT_SECONDS) == second.result(TIMEOUT_SECONDS)


def test_libraries_get_one_thread_unless_the_user_has_chosen(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in THREADS:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("MKL_NUM_THREADS", "3")
    with one_worker() as client:
        assert client.gather(client.map(os.getenv, THREADS)) == ["1", "3", "1", "1"]


def test_a_task_has_the_path_of_the_program_and_its_commands_do_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "with:colon"
    folder.mkdir()
    (folder / "only_here.py").write_text("VALUE = 7")
    monkeypatch.setattr(sys, "path", [*sys.path, folder])
    command = [sys.executable, "-c", "import only_here"]
    with one_worker() as client:
        assert client.submit(lambda: __import__("only_here").VALUE).result() == 7
        assert b"ModuleNotFoundError" in client.submit(subprocess.run, command, capture_output=True).result().stderr


def test_a_module_of_the_working_directory_hides_none_of_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "random.py").write_text("raise SystemExit(5)")
    monkeypatch.chdir(tmp_path)
    with one_worker() as client:
        assert client.submit(abs, -1).result() == 1


def test_a_task_has_the_arguments_of_the_program(client: Client) -> None:
    assert client.submit(lambda: sys.argv).result() == sys.argv


class ExitsWhenLoaded:
    def __reduce__(self) -> tuple[Any, ...]:
        return sys.exit, (0,)


class ExitsWhenPickled:
    def __reduce__(self) -> tuple[Any, ...]:
        sys.exit(0)


def test_an_exit_around_a_task_is_an_error_of_the_task(client: Client) -> None:
    for future in (client.submit(id, ExitsWhenLoaded()), client.submit(ExitsWhenPickled)):
        with pytest.raises(TaskError, match="SystemExit"):
            future.result()


def test_a_task_gets_the_real_distributed_unless_the_program_has_asked(tmp_path: Path) -> None:
    (tmp_path / "distributed.py").write_text("")
    script = """
        import sys, starling
        if sys.argv[1:]:
            starling.as_distributed()
        with starling.Client(n_workers=1) as client:
            print(client.submit(lambda: hasattr(__import__("distributed"), "__starling__")).result())
    """
    assert (run_script(script, tmp_path), run_script(script, tmp_path, "asks")) == ("False", "True")


def test_a_local_cluster_has_the_cores_that_the_program_may_use(tmp_path: Path) -> None:
    script = """
        import os, starling
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        with starling.Client() as client:
            print(*client.nthreads().values())
    """
    assert run_script(script, tmp_path) == "1"


def test_the_top_level_of_a_script_works_in_tasks(tmp_path: Path) -> None:
    script = """
        import functools, logging, multiprocessing, starling
        logging.basicConfig(level=logging.DEBUG)

        @functools.lru_cache
        def square(number):
            return number * number

        def negative(number):
            return -number

        def work():
            with multiprocessing.Pool(1) as pool:
                return square(3), pool.map(negative, [1]), logging.getLogger().level

        if __name__ == "__main__":
            with starling.Client(n_workers=1) as client:
                print(client.submit(work).result())
    """
    assert run_script(script, tmp_path) == "(9, [-1], 10)"


def test_the_top_level_of_a_script_has_run_before_the_first_task_and_leaves_no_handlers(tmp_path: Path) -> None:
    script = """
        import atexit, os, pathlib, starling
        pathlib.Path(f"began-{os.getpid()}").touch()
        atexit.register(print, "ends")

        if __name__ == "__main__":
            with starling.Client(n_workers=1, threads_per_worker=3):
                print(len(list(pathlib.Path().glob("began-*"))))
    """
    assert run_script(script, tmp_path).split() == ["4", "ends"]


def test_a_script_without_a_guard_runs_once(tmp_path: Path) -> None:
    script = """
        import starling
        print("begins", flush=True)
        with starling.Client(n_workers=1) as client:
            print(client.submit(abs, -1).result())
    """
    assert run_script(script, tmp_path).split() == ["begins", "1"]


def leave_open(folder: Path) -> None:
    import atexit

    atexit.register((folder / "handled").touch)
    sys.left_open = (folder / "written").open("w")
    sys.left_open.write("all of it")


def test_handlers_run_and_files_are_flushed_when_the_cluster_closes(tmp_path: Path) -> None:
    with one_worker() as client:
        client.submit(leave_open, tmp_path).result()
    assert ((tmp_path / "handled").exists(), (tmp_path / "written").read_text()) == (True, "all of it")


def test_a_task_takes_more_large_inputs_than_it_may_open_files(tmp_path: Path) -> None:
    script = """
        import resource, numpy, starling
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
        with starling.Client(n_workers=1, threads_per_worker=1) as client:
            blocks = client.map(numpy.ones, [40_000] * 400, pure=False)
            print(client.submit(lambda blocks: sum(map(len, blocks)), blocks).result())
    """
    assert run_script(script, tmp_path) == "16000000"


def test_a_too_old_dask_warns_and_computes_locally(tmp_path: Path) -> None:
    script = """
        import os, warnings, dask, starling
        dask.__version__ = "2024.12.1"
        with warnings.catch_warnings(record=True) as caught, starling.Client(n_workers=1):
            print(dask.delayed(os.getpid)().compute() == os.getpid(), caught[0].message)
    """
    assert run_script(script, tmp_path).startswith("True Dask 2024.12.1 is too old")
