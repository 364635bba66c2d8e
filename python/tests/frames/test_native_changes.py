"""A release of Dask that changes an expression turns off only that step on the engine, with one warning."""

import json
import os
import re
import shutil
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dask
import dask.dataframe as dd
import pandas as pd
import pytest

import starling
from starling._core import open_clients
from starling._dask_compat.expressions import new_collection
from starling._dask_compat.expressions_known import SIGNATURES
from starling._frames import settings
from starling._frames.checks import pandas_quirks, self_checks
from starling._frames.checks.probes import _FILE_PROBES, PROBES, WRAPPER_PROBES, render
from starling._frames.compute import outcomes, report_unavailable
from starling._frames.explain import fallback
from starling._frames.translate.translator import RULES
from starling._shuffle.frames import tasks as exchange_tasks
from starling.errors import NativeWarning

pytestmark = pytest.mark.full_program

QUIRKS = {
    "inner join": pandas_quirks.REORDERS_INNER_JOINS,
    "sorted value_counts": pandas_quirks.RANKS_BY_QUICKSORT,
    "ties of nlargest": pandas_quirks.RANKS_BY_QUICKSORT,
}
"""The probes that the rules do not consult with an older pandas."""
APPLICABLE = [name for name in PROBES if not QUIRKS.get(name)]

EDITS = [
    # A new parameter, which changes the result.
    (
        "dask_expr/_expr.py",
        r"\Z",
        """
Clip._parameters = [*Clip._parameters, "scale"]
Clip._defaults = {**Clip._defaults, "scale": 2}
Clip._keyword_only = []
Clip.operation = staticmethod(lambda frame, lower, upper, axis, scale: frame.clip(lower, upper) * scale)
""",
    ),
    # A renamed class, whose old name remains.
    ("dask_expr/_expr.py", r"class Round\(", "class RoundValues("),
    ("dask_expr/_expr.py", r"\Z", "\nRound = RoundValues\n"),
    # Another behaviour with the same signature.
    ("dask_expr/_expr.py", r"\Z", "\nAbs.operation = staticmethod(lambda frame: frame.abs() + 1)\n"),
    # A private function that has gone.
    ("io/csv.py", r"\b_read_csv\b", "_read_csv_block"),
    # A class that a wrapper subclasses has gone, and another wrapper's target has a new parameter.
    ("dask_expr/_shuffle.py", r"\bSortIndexBlockwise\b", "SortIndexPartitions"),
    (
        "dask_expr/_shuffle.py",
        r"\Z",
        """
TaskShuffle._parameters = [*TaskShuffle._parameters, "batch"]
TaskShuffle._defaults = {**TaskShuffle._defaults, "batch": 1}
""",
    ),
]
PROGRAM = """
import json, sys, warnings
import dask, dask.dataframe as dd, numpy as np, pandas as pd
import starling
from starling._shuffle.frames.pieces import shuffle_write
from starling._frames.compute import outcomes

def observe(lazy):
    outcomes.clear()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        plan = starling.explain(lazy)
        results = [lazy.compute().to_dict() for _ in range(2)]
    return {
        "plan": plan,
        "is_right": results == [lazy.compute(scheduler="sync").to_dict()] * 2,
        "outcomes": dict(outcomes),
        "warnings": [[str(it.message), it.filename] for it in caught if it.category.__name__ == "NativeWarning"],
    }

if __name__ == "__main__":
    data = pd.DataFrame({"k": np.arange(12) % 3, "x": np.arange(12) / 4 - 1})
    data.to_parquet("data.parquet")
    data.to_csv("data.csv", index=False)
    with starling.Client(n_workers=1, threads_per_worker=1), dask.config.set({"starling.native-min-size": 0}):
        rows = dd.read_parquet("data.parquet")
        sums = rows.groupby("k").x.sum()
        programs = {
            "unchanged": sums,
            "parameter": rows.assign(x=rows.x.clip(0, 1)).groupby("k").x.sum(),
            "rename": sums.round(),
            "behaviour": rows.assign(x=rows.x.abs()).groupby("k").x.sum(),
            "function": dd.read_csv("data.csv").groupby("k").x.sum(),
            "wrapper": dd.from_pandas(data, 2).groupby("k").x.sum(split_out=2).reset_index().set_index("x").k,
        }
        seen = {name: observe(lazy) for name, lazy in programs.items()}
        graph = dd.from_pandas(data, 2).shuffle("k").optimize().__dask_graph__()
        seen["has_own_shuffle"] = any(getattr(task, "func", None) is shuffle_write for task in graph.values())
    print(json.dumps(seen))
"""


@pytest.fixture(scope="module")
def changed_dask(tmp_path_factory):
    """What a program observes with an edited copy of the installed Dask, which its workers use too."""
    folder = tmp_path_factory.mktemp("changed")
    # Elsewhere, the copy would count as the program's own code, whose variables workers compare.
    installed = folder / "site-packages"
    ignore = shutil.ignore_patterns("tests", "__pycache__")
    shutil.copytree(Path(dask.__file__).parent, installed / "dask", ignore=ignore)
    for name, pattern, replacement in EDITS:
        path = installed / "dask" / "dataframe" / name
        text, count = re.subn(pattern, replacement, path.read_text())
        assert count, pattern
        path.write_text(text)
    (folder / "program.py").write_text(PROGRAM)
    paths = os.pathsep.join([str(installed), str(Path(starling.__file__).parents[1])])
    options = {"cwd": folder, "env": os.environ | {"PYTHONPATH": paths}, "stdout": subprocess.PIPE}
    return json.loads(subprocess.run([sys.executable, "program.py"], check=True, **options).stdout)


def test_unchanged_expressions_stay_native_without_a_warning(changed_dask):
    seen = changed_dask["unchanged"]
    assert (seen["is_right"], seen["outcomes"], seen["warnings"]) == (True, {"native": 2}, [])
    assert "Python" not in seen["plan"]


@pytest.mark.parametrize(
    ("case", "step", "reason"),
    [
        ("parameter", "clip", "Clip has the new parameter scale"),
        ("rename", "round", "no longer defines Round"),
        ("behaviour", "abs", "the self-check of Abs gives"),
        ("function", "from_map", "_read_csv is missing"),
        ("wrapper", "set_index", "no longer defines SortIndexBlockwise"),
    ],
)
def test_only_the_changed_step_runs_as_tasks(changed_dask, case, step, reason):
    seen = changed_dask[case]
    assert (seen["is_right"], seen["outcomes"]) == (True, {"native": 2})
    assert re.search(rf"^Python: .*\b{step}\b", seen["plan"], re.MULTILINE)
    assert re.search(r"^engine: .*groupby\(\.\.\.\)\.sum", seen["plan"], re.MULTILINE)
    assert reason in seen["plan"]
    ((message, filename),) = seen["warnings"]
    assert reason in message
    assert filename.endswith("program.py")


def test_a_changed_shuffle_keeps_the_tasks_of_dask(changed_dask):
    assert not changed_dask["has_own_shuffle"]


@pytest.fixture
def engine(client, native_frames, monkeypatch):
    """The engine is on for inputs of any size, and nothing has been reported yet."""
    monkeypatch.setattr(fallback, "_warned", set())
    monkeypatch.setattr(open_clients, "default", lambda: client)
    return client


def test_the_installed_packages_pass_every_check_without_a_scheduler(engine, monkeypatch):
    monkeypatch.setattr(self_checks, "_results", {})
    assert RULES.keys() - {"TopK"} <= PROBES.keys() & SIGNATURES.keys()
    with dask.config.set(scheduler=lambda *args, **kwargs: pytest.fail("a self-check has used the scheduler")):
        assert [change for name in (*SIGNATURES, *APPLICABLE) if (change := self_checks.find_change(name))] == []
        assert exchange_tasks._agrees_with_dask.__wrapped__()


def test_probes_expect_what_the_engine_computes(engine):
    """Otherwise a check would verify something other than the assumption of its rule."""
    native = set()
    # Workers cannot read files in the client's memory.
    for name in (name for name in APPLICABLE if name not in _FILE_PROBES):
        with PROBES[name].build() as expr:
            outcomes.clear()
            kept = new_collection(expr).persist()
            partitions = engine.get(kept.__dask_graph__(), kept.__dask_keys__())
        assert render(partitions) == PROBES[name].expected, name
        native |= {name} if outcomes["native"] else set()
    assert {"Sum", "groupby.Var", "Unique", "left join", "shuffled groups"} <= native


def test_only_the_probes_of_wrappers_need_a_client(monkeypatch):
    monkeypatch.setattr(open_clients, "are_open", False)
    failed = {name for name in APPLICABLE if self_checks._run_probe(name, PROBES[name])}
    # The seed is a default value of Dask, which only closing the client resets.
    assert failed | {"seeded sample"} == WRAPPER_PROBES.keys()


def test_checks_run_once_and_only_for_the_steps_of_a_query(engine, monkeypatch):
    ran, run_probe = [], self_checks._run_probe
    monkeypatch.setattr(self_checks, "_results", {})
    monkeypatch.setattr(self_checks, "_run_probe", lambda name, probe: ran.append(name) or run_probe(name, probe))
    numbers = dd.from_pandas(pd.Series([1, -2]), 1)
    assert [numbers.abs().sum().compute() for _ in range(2)] == [3, 3]
    assert sorted(ran) == ["Abs", "Sum"]


def test_checks_hide_only_their_own_warnings_also_if_they_overlap():
    first, second = self_checks.probing("first"), self_checks.probing("second")
    with warnings.catch_warnings(record=True) as caught, ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
        warnings.simplefilter("always")
        filters = list(warnings.filters)
        one.submit(first.__enter__).result()
        other.submit(second.__enter__).result()
        warnings.warn("beside the checks", stacklevel=1)
        one.submit(first.__exit__, None, None, None).result()
        other.submit(warnings.warn, "in a check").result()
        other.submit(second.__exit__, None, None, None).result()
        assert warnings.filters == filters
    assert [str(it.message) for it in caught] == ["beside the checks"]


def native_warnings(function):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        function()
    return [str(it.message) for it in caught if it.category is NativeWarning]


@pytest.fixture
def old_dask(monkeypatch):
    monkeypatch.setattr(dask, "__version__", "2025.3.0")
    settings.engine_status.cache_clear()
    yield
    settings.engine_status.cache_clear()


@pytest.fixture
def no_sql(engine, monkeypatch):
    monkeypatch.setattr(engine._session, "no_sql_reason", "the program was built without SQL")


@pytest.mark.parametrize(("cause", "advice"), [("old_dask", "upgrade Dask 2025.3.0"), ("no_sql", "without SQL")])
def test_an_unavailable_engine_warns_once_where_it_would_be_used(engine, request, cause, advice):
    request.getfixturevalue(cause)
    numbers = dd.from_pandas(pd.Series(range(1000)), 2)
    with dask.config.set({"starling.native-min-size": "8 MiB"}):
        assert native_warnings(numbers.sum().compute) == []
    with dask.config.set({"starling.native-min-size": 1000}):
        assert native_warnings(numbers.abs().compute) == []
        with dask.config.set({"starling.native": "off"}):
            assert native_warnings(numbers.sum().compute) == []
        (message,) = native_warnings(lambda: [numbers.sum().compute(), numbers.max().compute()])
    assert advice in message
    assert advice in starling.explain(numbers.sum())
    with dask.config.set({"starling.native": "require"}), pytest.raises(starling.NativeError, match=advice):
        numbers.sum().compute()


def test_lowered_expressions_of_an_old_dask_are_measured_too(engine):
    lowered = dd.from_pandas(pd.Series(range(1000)), 2).abs().sum().optimize().expr
    for size, count in [("1 MiB", 0), (1000, 1)]:
        with dask.config.set({"starling.native-min-size": size}):
            assert len(native_warnings(lambda: report_unavailable([lowered], "Dask is too old"))) == count


def test_a_later_version_alone_turns_nothing_off(engine, monkeypatch):
    monkeypatch.setattr(dask, "__version__", "2099.1.0")
    assert settings.engine_status.__wrapped__() is None


def test_a_failure_warns_once_and_tasks_take_over(engine):
    halves = dd.from_pandas(pd.Series([1, 2]), 1).map_partitions(lambda part: part / 2, meta=(None, "bool"))
    results = []
    (message,) = native_warnings(lambda: results.extend(halves.sum().compute() for _ in range(2)))
    assert "but bool in meta" in message
    assert (results, outcomes) == ([1.5, 1.5], {"failed": 2})
