"""Starling as Dask's scheduler, and the `distributed` shim, tested in fresh processes."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from starling import Client
from starling._distributed import resolve
from starling._distributed.names import NAMES
from starling._distributed.refused import MEMBERS, REFUSED

pytestmark = pytest.mark.slow


def output_of(program: str, tmp_path: Path) -> str:
    script = textwrap.dedent(program)
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-c", script]
    return subprocess.run(
        command, stdout=subprocess.PIPE, text=True, check=True, cwd=tmp_path, env=environment
    ).stdout.strip()


BEGIN = """
import starling
starling.as_distributed()
from dask.distributed import Client
import dask.array as da
"""


@pytest.mark.base
def test_dask_takes_a_lock_of_the_cluster(tmp_path: Path) -> None:
    end = "with Client(n_workers=1): print(type(__import__('dask').utils.get_scheduler_lock()).__module__)"
    assert output_of(BEGIN + end, tmp_path) == "starling.lock"


def test_a_lock_has_one_holder(tmp_path: Path) -> None:
    end = """
with Client(n_workers=1) as client, starling.Lock("a"):
    print(starling.Lock("a").acquire(blocking=False))
"""
    assert output_of(BEGIN + end, tmp_path) == "False"


def test_dask_may_be_imported_after_the_client_is_made(tmp_path: Path) -> None:
    program = """
import gc, importlib.util, os, sys, starling
starling.Client(n_workers=1).submit(abs, 1).result()
gc.collect()
print("dask" in sys.modules, importlib.util.find_spec("dask") is None)
import dask
print(dask.delayed(os.getpid)().compute() == os.getpid())
starling.default_client().close()
print(dask.delayed(os.getpid)().compute() == os.getpid(), dask.config.get("dataframe.shuffle.method"))
"""
    assert output_of(program, tmp_path).split() == ["False", "False", "False", "True", "None"]


def test_the_scheduler_is_selectable_by_name(tmp_path: Path) -> None:
    program = """
import os, dask, starling
with starling.Client(n_workers=1), dask.config.set(scheduler="starling"):
    process = dask.delayed(os.getpid)()
    print(process.compute() == os.getpid(), len(starling.futures_of(process.persist())))
"""
    assert output_of(program, tmp_path) == "False 1"


def test_the_real_distributed_is_not_replaced(tmp_path: Path) -> None:
    program = """
import sys, types
sys.modules["distributed"] = types.ModuleType("distributed")
import starling
try: starling.as_distributed()
except ImportError as error: print(error)
"""
    assert "before that" in output_of(program, tmp_path)


def test_each_name_is_found_and_none_is_also_refused() -> None:
    assert all(resolve(name) is not None for name in NAMES)
    assert NAMES.keys() & REFUSED.keys() == MEMBERS["Client"].keys() & dir(Client) == set()


def test_a_missing_module_is_not_found_and_its_import_gives_advice(tmp_path: Path) -> None:
    program = """
import importlib.util, starling
starling.as_distributed()
assert importlib.util.find_spec("distributed.stealing") is None
for name in ("distributed.stealing", "dask.distributed.dashboard.core", "distributed.unheard_of"):
    try: importlib.import_module(name)
    except ModuleNotFoundError as error: print(error)
"""
    stealing, dashboard, unknown = output_of(program, tmp_path).splitlines()
    assert stealing.startswith("Starling has no module distributed.stealing: the scheduler is not a Python program")
    assert dashboard.startswith("Starling has no module distributed.dashboard: ")
    assert unknown == "No module named 'distributed.unheard_of'"


def test_a_missing_name_is_no_attribute_and_its_import_gives_advice(tmp_path: Path) -> None:
    program = """
import importlib.util, starling
starling.as_distributed()
import dask.distributed, distributed.worker_client
assert importlib.util.find_spec("distributed") and callable(distributed.worker_client)
for module in (starling, distributed, dask.distributed, distributed.core):
    assert not hasattr(module, "rpc") and not hasattr(module, "unheard_of")
    try: exec(f"from {module.__name__} import rpc")
    except ImportError as error: print(error)
"""
    assert output_of(program, tmp_path).splitlines() == [f"Starling has no rpc: {REFUSED['distributed.rpc']}"] * 4


def test_a_missing_method_suggests_an_alternative() -> None:
    with pytest.raises(AttributeError, match=r"no Client\.story: use `starling explain`"):
        Client(asynchronous=True).story()


def run_by_starling(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "starling", *arguments]
    return subprocess.run(command, capture_output=True, text=True, cwd=folder, env=environment)


SCRIPT = """
import functools, sys
from distributed import Client, get_worker

@functools.cache
def threads():
    return get_worker().state.nthreads

if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
        print(client.submit(threads).result(), *sys.argv[1:])
    sys.exit(3)
"""


@pytest.mark.parametrize("start", [["job.py"], ["-m", "job"]])
def test_an_unmodified_script_runs(tmp_path: Path, start: list[str]) -> None:
    (tmp_path / "job.py").write_text(SCRIPT)
    (tmp_path / "distributed.py").write_text("raise RuntimeError('the real one was imported')")
    completed = run_by_starling(tmp_path, *start, "--help")
    assert (completed.returncode, completed.stdout) == (3, "1 --help\n"), completed.stderr


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [([], 2, "usage:"), (["status"], 2, "pass a Python file"), (["-c", "1 / 0"], 1, 'last):\n  File "<string>"')],
)
def test_invalid_arguments_are_explained(tmp_path: Path, arguments: list[str], code: int, text: str) -> None:
    completed = run_by_starling(tmp_path, *arguments)
    assert (completed.returncode, text in completed.stderr) == (code, True)
