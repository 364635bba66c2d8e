"""Starling as Dask's scheduler and under the name of Dask's own client, in processes that have imported neither."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path


def output_of(program: str, tmp_path: Path) -> str:
    script = textwrap.dedent(program)
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent.parent)}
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


def test_the_scheduler_has_a_name(tmp_path: Path) -> None:
    program = """
import os, dask, starling
with starling.Client(n_workers=1), dask.config.set(scheduler="starling"):
    process = dask.delayed(os.getpid)()
    print(process.compute() == os.getpid(), len(starling.futures_of(process.persist())))
"""
    assert output_of(program, tmp_path) == "False 1"


def test_the_real_one_is_not_replaced(tmp_path: Path) -> None:
    program = """
import sys, types
sys.modules["distributed"] = types.ModuleType("distributed")
import starling
try: starling.as_distributed()
except ImportError as error: print(error)
"""
    assert "before that" in output_of(program, tmp_path)
