"""The package `_dask_compat`: its boundaries, its table of patches, and releases that lack a target."""

from __future__ import annotations

import ast
import inspect
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array
import dask.bag
import dask.dataframe as dd
import pandas as pd
import pytest
import xarray  # noqa: F401
from dask._task_spec import Task
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

import starling
from starling import Client, _doctor
from starling._dask_compat import patching, releases
from starling._dask_compat.patches import PATCHES, collections, journal
from starling._frames import hooks as frame_hooks

PACKAGE = Path(starling.__file__).parent
OUTSIDE = [file for file in PACKAGE.rglob("*.py") if not file.is_relative_to(PACKAGE / "_dask_compat")]
PRIVATE_NAME = re.compile(r"(^|\.)_(?!_)")
DOCUMENTED_MEMBERS = {"_asdict", "_current_frames", "_exit", "_fields", "_getframe", "_make", "_replace"}
"""Public members of the standard library that begin with an underscore."""
CLIENT_ROWS = {
    key: patch
    for key, patch in (collections.ROWS | journal.WRITERS).items()
    if patch.package in ("dask", "xarray") and key != "bag_map"
}
"""The patches of collections that each client applies. `test_patch_table.py` covers the others."""


def nodes_of(file: Path) -> Iterator[Any]:
    return ast.walk(ast.parse(file.read_text()))


def imports_in(nodes: Any) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def private_imports(file: Path) -> list[str]:
    """The private modules of other packages that a file imports or names in a string. All of `dask_expr` counts as
    private."""
    texts = [node.value for node in nodes_of(file) if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    named = [text for text in texts if re.fullmatch(r"(dask|joblib|numpy|pandas|pyarrow|xarray)(\.\w+)+", text)]
    foreign = (name for name in (*imports_in(nodes_of(file)), *named) if not re.match(r"starling\b", name))
    return [name for name in foreign if PRIVATE_NAME.search(name) or ".dask_expr" in name]


def test_private_imports_are_found(tmp_path: Path) -> None:
    file = tmp_path / "module.py"
    file.write_text("import dask._a, dask.b\nfrom starling import _c\ndef f():\n from pandas import _d\n 'numpy._e'")
    assert private_imports(file) == ["dask._a", "pandas._d", "numpy._e"]


@pytest.mark.slow
def test_only_this_package_has_private_imports() -> None:
    found = [(file.name, name) for file in OUTSIDE for name in private_imports(file)]
    assert found == [("dask_names.py", Task.__module__)]


@pytest.mark.slow
def test_other_packages_use_only_private_members_that_starling_defines() -> None:
    defined = {path.stem for path in PACKAGE.rglob("_*")} | DOCUMENTED_MEMBERS
    used = set()
    for file in OUTSIDE:
        for node in nodes_of(file):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
                used.add((file.name, node.attr))
            elif isinstance(node, (ast.Attribute, ast.Name)) and isinstance(node.ctx, ast.Store):
                defined.add(node.attr if isinstance(node, ast.Attribute) else node.id)
            elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
                defined.add(node.name)
    assert sorted(use for use in used if PRIVATE_NAME.match(use[1]) and use[1] not in defined) == []


@pytest.mark.parametrize("key", CLIENT_ROWS)
def test_a_target_exists_and_is_patched_if_it_is_needed(client: Client, key: str) -> None:
    patch = PATCHES[key]
    assert patching.find_problem(key) is None
    if patch.parameters is not None and patching.is_needed(key):
        function = getattr(*patching._locate(patch.target))
        assert function.__code__.co_filename == patching.__file__
        assert "_starling_wrapper" not in inspect.signature(function).parameters
    elif patch.guards:
        assert not patching.is_needed(key)


def test_the_scheduler_has_its_name(client: Client) -> None:
    with client.as_current():
        assert dask.delayed(os.getpid)().compute(scheduler="starling") != os.getpid()


@pytest.mark.parametrize(
    ("function", "expected", "fits"),
    [
        (lambda a, b: 0, "a, b", True),
        (lambda a, b, c=1, *d, **e: 0, "a, b", True),
        (lambda a, b, c: 0, "a, b", False),
        (lambda b, a: 0, "a, b", False),
        (lambda a: 0, "a, b", False),
        (lambda a, c, b=1: 0, "a, ..., b", True),
        (lambda a, c, **b_and_others: 0, "a, ..., b", False),
        (lambda a, b: 0, "_, b", True),
        (lambda a: 0, "a, _", False),
        (os.stat, "any", True),
        (None, "", False),
    ],
)
def test_parameters_are_compared(function: Any, expected: str, fits: bool) -> None:
    assert patching._has_parameters(function, expected) is fits


def test_only_the_scheduler_of_the_same_call_decides_about_the_engine(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    caught: list[Any] = []
    monkeypatch.setattr(frame_hooks.Unoptimized, "compute", lambda self, *_: caught.append(self) or ["engine"])
    total = dd.from_pandas(pd.DataFrame({"a": [1, 2]}), 2).a.sum()
    with dask.config.set(scheduler=client):
        dask.base.get_scheduler(collections=[total])
        assert total.compute(scheduler="sync") == 3
        dask.base.get_scheduler(collections=[total])
        assert client.compute(total).result() == 3
        assert not caught
        assert total.compute() == ("engine" if releases.schedules_expressions() else 3)


PRELUDE = """
import os, warnings, dask, starling
from starling._dask_compat import patching
from starling._dask_compat.patches import PATCHES

def remove(*keys):
    for key in filter(patching.is_needed, keys):
        delattr(*patching._locate(PATCHES[key].target))

def hide_parameters(*keys):
    for key in filter(patching.is_needed, keys):
        owner, name = patching._locate(PATCHES[key].target)
        setattr(owner, name, (lambda own: lambda *args, **kwargs: own(*args, **kwargs))(getattr(owner, name)))

def attempt(function, *args, **kwargs):
    try:
        function(*args, **kwargs)
        print("done")
    except (starling.VersionMismatch, NotImplementedError) as error:
        print("refused:", error)

warnings.simplefilter("always", starling.VersionMismatchWarning)
warnings.showwarning = lambda text, kind, *_: kind is starling.VersionMismatchWarning and print("warning:", text)
"""


def run(script: str, folder: Path, *arguments: str, path: Path | None = None) -> list[str]:
    """Runs a script in a new process, since patches cannot be undone. Returns its output lines."""
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(script), *arguments]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, filter(None, (path, PACKAGE.parent))))}
    return subprocess.check_output(
        command, cwd=folder, env=environment, text=True, timeout=5 * TIMEOUT_SECONDS
    ).splitlines()


def outcomes(lines: list[str]) -> list[str]:
    return [line.partition(":")[0] for line in lines]


@pytest.mark.full_program
def test_each_missing_target_warns_once_and_doctor_names_it(tmp_path: Path) -> None:
    keys = list(filter(patching.is_needed, CLIENT_ROWS))
    script = """
        import sys, dask.array, dask.bag, dask.dataframe, xarray
        from starling import _doctor
        for owner, name in {patching._locate(PATCHES[key].target) for key in sys.argv[1:]}:
            for holder in owner.__mro__ if isinstance(owner, type) else [owner]:
                if name in vars(holder):
                    delattr(holder, name)
        for _ in range(2):
            starling.Client(n_workers=1).close()
        print(*(f"{it.verdict}: {it.text}" for it in _doctor.examine() if it.verdict != "ok"), sep="\\n")
    """
    lines = run(script, tmp_path, *keys)
    for patch in map(PATCHES.__getitem__, keys):
        about = [line for line in lines if f" {patch.name}, which Starling patches, so {patch.if_missing}:" in line]
        assert outcomes(about) == ["warning", "WRONG" if patch.is_essential else "note"], patch


@pytest.mark.full_program
def test_frames_are_computed_without_the_patches_for_the_engine(tmp_path: Path) -> None:
    script = """
        import dask.dataframe as dd, pandas as pd
        hide_parameters("get_scheduler", "lower_sort")
        with starling.Client(n_workers=1):
            print(list(dd.from_pandas(pd.DataFrame({"a": [3, 1, 2]}), 2).sort_values("a").a.compute()))
    """
    scheduler, sort, result = run(script, tmp_path)
    assert "has changed the parameters of dask.base.get_scheduler" in scheduler
    assert ("SortValues._lower" in sort, result) == (True, "[1, 2, 3]")


@pytest.mark.parametrize(
    ("old", "new"),
    [("_get_lock_maker", "_get_lock_factory"), (r"\b(get_dask|_get)_scheduler", "_name"), ("locks", "locking")],
)
@pytest.mark.full_program
def test_netcdf_writes_are_refused_after_a_rename_in_xarray(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path, old: str, new: str
) -> None:
    site = tmp_path_factory.mktemp("site")
    copy_with_rename("xarray", site, rf"(?<=backends\.){old}\b" if old == "locks" else old, new)
    if old == "locks":
        (site / "xarray/backends/locks.py").rename(site / "xarray/backends/locking.py")
    script = """
        import xarray
        from xarray import save_mfdataset
        data = xarray.Dataset({"a": ("x", range(4))})
        chunked = data.chunk(2)
        with starling.Client(n_workers=1):
            attempt(chunked.to_netcdf, "refused.nc")
            attempt(chunked.a.to_netcdf, "refused.nc")
            attempt(save_mfdataset, datasets=[data, chunked], paths=["refused.nc", "refused-2.nc"])
            attempt(xarray.DataTree(chunked).to_netcdf if hasattr(xarray, "DataTree") else chunked.to_netcdf, "tree.nc")
            print(os.listdir())
            attempt(chunked.compute().to_netcdf, "computed.nc")
            with dask.config.set(scheduler="sync"):
                attempt(chunked.to_netcdf, "local.nc")
    """
    lines = run(script, tmp_path, path=site)
    warned = 2 if old == "locks" else 1
    assert outcomes(lines) == [*["warning"] * warned, *["refused"] * 4, "[]", "done", "done"]
    assert "call .compute() before the write" in lines[warned]


def copy_with_rename(package: str, site: Path, pattern: str, new: str) -> None:
    """Links the files of an installed package, and rewrites those that have the pattern."""
    source = Path(str(sys.modules[package].__file__)).parent
    for file in source.rglob("*"):
        if file.is_file() and "tests" not in file.relative_to(source).parts:
            copy = site / package / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if file.suffix == ".py" and re.search(pattern, text := file.read_text()):
                copy.write_text(re.sub(pattern, new, text))
            elif file.suffix == ".pyc":
                copy.write_bytes(file.read_bytes())
            else:
                copy.symlink_to(file)


@pytest.mark.full_program
def test_a_lock_function_that_xarray_no_longer_calls_counts_as_missing(tmp_path: Path) -> None:
    script = """
        import threading, xarray
        xarray.backends.locks.get_write_lock = lambda key: threading.Lock()
        with starling.Client(n_workers=1):
            attempt(xarray.Dataset({"a": ("x", range(4))}).chunk(2).to_netcdf, "refused.nc")
    """
    *_, refusal = run(script, tmp_path)
    assert re.match("refused: .* no longer calls .* in xarray.backends.locks.get_write_lock", refusal)


@pytest.mark.full_program
def test_xarray_refuses_scipy_without_its_patch(tmp_path: Path) -> None:
    script = """
        import xarray
        hide_parameters("scipy_variable", "scipy_to_netcdf")
        with starling.Client(n_workers=1):
            attempt(xarray.Dataset({"a": ("x", range(4))}).chunk(2).to_netcdf, "refused.nc", engine="scipy")
    """
    assert outcomes(run(script, tmp_path)) == ["warning", "refused"]


@pytest.mark.full_program
def test_dask_writes_are_refused_without_the_function_for_locks(tmp_path: Path) -> None:
    script = """
        import dask.array as da, dask.dataframe as dd, numpy, pandas
        from dask.array import store
        remove("dask_lock", "hdf_lock")
        with starling.Client(n_workers=1):
            attempt(dd.from_pandas(pandas.DataFrame({"a": [1]})).to_hdf, "refused.h5", "/data-*")
            attempt(store, da.ones(2), numpy.zeros(2))
            attempt(da.ones(2).store, numpy.zeros(2), lock=starling.Lock())
            attempt(store, da.ones(2), numpy.zeros(2), scheduler="sync")
    """
    lines = run(script, tmp_path)
    # Before that release, `store` does not use the function.
    store = "refused" if releases.version_of("dask") >= PATCHES["dask_lock"].since else "done"
    assert outcomes(lines) == ["warning", "refused", store, "done", "done"]
    assert "pass lock=starling.Lock()" in lines[1]


@pytest.mark.full_program
def test_a_store_in_memory_is_refused_whatever_the_parameters_of_to_zarr(tmp_path: Path) -> None:
    script = """
        import dask.array as da
        da.to_zarr = da.core.to_zarr = lambda array, store, options=None: print("written")
        with starling.Client(n_workers=0):
            da.to_zarr(da.ones(2), "array.zarr", options={})
            try:
                da.to_zarr(da.ones(2), store={})
            except RuntimeError as error:
                print("refused:", error)
    """
    assert outcomes(run(script, tmp_path)) == ["warning", "warning", "written", "refused"]


@pytest.mark.full_program
def test_shuffles_by_disk_are_refused_unless_the_cluster_is_local(nodes: Nodes, tmp_path: Path) -> None:
    script = """
        import sys, dask.bag as db, dask.dataframe as dd, pandas
        hide_parameters("lower_shuffle", "bag_groupby")
        frame, bag = dd.from_pandas(pandas.DataFrame({"a": range(4)}), 2), db.range(4, npartitions=2)
        for options in {"address": sys.argv[1], "secret_file": sys.argv[2]}, {"n_workers": 1}:
            with starling.Client(**options):
                attempt(frame.shuffle("a", shuffle_method="disk").compute)
                attempt(bag.groupby(bool, shuffle="disk").compute)
                attempt(bag.groupby(bool).compute)
    """
    nodes.start_worker("only")
    lines = run(script, tmp_path, nodes.address, str(nodes.secret))
    assert outcomes(lines) == ["warning", "warning", "refused", "refused", *["done"] * 4]
    assert ("shuffle_method='tasks'" in lines[2], "shuffle='tasks'" in lines[3]) == (True, True)


@pytest.mark.full_program
def test_a_dask_without_its_classes_of_tasks_computes_by_itself(tmp_path: Path) -> None:
    script = """
        with starling.Client(n_workers=1) as client:
            print(dask.delayed(os.getpid)().compute() == os.getpid())
            attempt(client.compute, dask.delayed(abs)(-1))
    """
    copy_with_rename("dask", tmp_path / "site", "convert_legacy_graph", "convert_graph")
    lines = run(script, tmp_path, path=tmp_path / "site")
    assert outcomes(lines) == ["warning", "True", "refused"]
    assert "has no dask._task_spec.convert_legacy_graph" in lines[0]


def doctor(program: str, folder: Path, python: Path | str) -> dict[str, list[tuple[str, str]]]:
    """The verdicts and texts by their subjects."""
    environment = {**os.environ, "HOME": str(folder), "PYTHONPATH": str(PACKAGE.parent)}
    command = [program, "doctor", "--verbose", "--python", python]
    completed = subprocess.run(command, env=environment, capture_output=True, text=True)
    findings: dict[str, list[tuple[str, str]]] = {}
    for verdict, subject, text in (re.split(r"\s{2,}", line, maxsplit=2) for line in completed.stdout.splitlines()):
        findings.setdefault(subject, []).append((verdict, text))
    return findings


@pytest.mark.slow
def test_doctor_prints_the_versions_the_patches_and_the_engine(client: Client, program: str, tmp_path: Path) -> None:
    findings = doctor(program, tmp_path, sys.executable)
    ((verdict, versions),) = findings["python"]
    assert (verdict, f"dask {dask.__version__}, " in versions) == ("ok", True)
    listed = [(verdict, text.split()[0].rstrip(":")) for verdict, text in findings["patch"]]
    installed = [patch for patch in PATCHES.values() if _doctor._is_installed(patch.package) and not patch.guards]
    # fsspec cannot read URLs without aiohttp.
    has_http = _doctor._is_installed("aiohttp")
    assert listed == [("ok", patch.name) for patch in installed if has_http or ".http." not in patch.name]
    is_on = releases.schedules_expressions() and client._session.no_sql_reason is None
    assert [text.split()[0] for _, text in findings["engine"]] == ["on" if is_on else "off"]


@pytest.mark.slow
def test_doctor_finds_no_fault_without_dask(program: str, tmp_path: Path) -> None:
    python = tmp_path / "python"
    (tmp_path / "cloudpickle").symlink_to(Path(str(sys.modules["cloudpickle"].__file__)).parent)
    python.write_text(f'#!/bin/sh\nPYTHONPATH="$PYTHONPATH:{tmp_path}" exec "{sys.executable}" -S "$@"\n')
    python.chmod(0o755)
    findings = doctor(program, tmp_path, python)
    assert "no dask" in findings["python"][0][1]
    assert {verdict for verdict, _ in findings["python"] + findings["patch"]} == {"ok"}
    assert "engine" not in findings


@pytest.mark.slow
def test_the_package_has_a_doctor_of_its_own() -> None:
    command = [sys.executable, "-m", "starling", "--doctor"]
    environment = {**os.environ, "DASK_STARLING__NATIVE": "sometimes"}
    completed = subprocess.run(command, cwd=PACKAGE.parent, env=environment, capture_output=True, text=True)
    assert (completed.returncode, completed.stdout.splitlines()[-1].split()[:2]) == (1, ["WRONG", "engine"])


@pytest.mark.slow
def test_array_expressions_cause_no_warning() -> None:
    script = "import starling; starling.Client(n_workers=0); import dask.array; dask.array.ones(1).expr"
    environment = {**os.environ, "DASK_ARRAY__QUERY_PLANNING": "True"}
    command = [sys.executable, "-c", script]
    completed = subprocess.run(command, cwd=PACKAGE.parent, env=environment, capture_output=True, text=True, check=True)
    assert "VersionMismatchWarning" not in completed.stderr


@pytest.mark.slow
def test_explain_says_that_array_expressions_have_no_fast_blocks() -> None:
    script = "import starling, dask.array as da; print(starling.explain((da.ones((1000, 500), chunks=500) + 1).sum()))"
    environment = {**os.environ, "DASK_ARRAY__QUERY_PLANNING": "True"}
    command = [sys.executable, "-c", script]
    completed = subprocess.run(command, cwd=PACKAGE.parent, env=environment, capture_output=True, text=True, check=True)
    assert completed.stdout.splitlines() == [
        "Python: everything",
        "  reason: arrays of dask-array and of Dask's array.query-planning cannot use the native array kernels",
    ]


@pytest.mark.full_program
def test_the_engine_stays_on_if_its_own_import_loads_dask_dataframe() -> None:
    script = """
import starling
with starling.Client(n_workers=0):
    import starling._frames.compute
    from starling._frames.settings import engine_status
    print(engine_status())
"""
    assert subprocess.check_output([sys.executable, "-c", script], cwd=PACKAGE.parent, text=True) == "None\n"
