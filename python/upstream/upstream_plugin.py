"""The plugin through which `run.py` puts the stand-in under upstream tests, selects them, and counts the outcomes."""

from __future__ import annotations

import ast
import contextlib
import importlib
import sys
import types
import zlib
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, NoReturn

import pytest
from exclusion import why_excluded
from expected import FAILURES, FAILURES_OF_DEBIAN_TESTS, GROUPS, TIMING_DEPENDENT

import starling

starling.as_distributed()

# The projects' `conftest.py` files, which their packages lack, provide these fixtures to all tests.
from distributed.utils_test import *  # noqa: E402, F403

QUICK_SHARE = 4
"""CI runs one in this many tests."""
OUTCOMES = ("passed", "failed", "excluded", "skipped")
_counts: defaultdict[str, Counter[str]] = defaultdict(Counter)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true")
    parser.addoption(
        "--part", nargs=2, type=int, default=(0, 1), metavar=("INDEX", "COUNT"), help="a share of the tests"
    )
    parser.addoption("--debian-tests", action="store_true", help="the tests of distributed are those of Debian")
    parser.addoption("--list-excluded", action="store_true", help="prints each excluded test, with the reason")


class _Missing(type):
    """The type of the placeholders for names that cannot be imported. Any use of one fails the test."""

    def __call__(cls, *args: Any, **kwargs: Any) -> NoReturn:
        pytest.fail(f"{cls.__name__} is missing")

    def __getattr__(cls, name: str) -> NoReturn:
        if name.startswith("_") or name in ("pytestmark", "obj"):
            raise AttributeError(name)
        pytest.fail(f"{cls.__name__} is missing")


@contextlib.contextmanager
def _placeholders(path: Path) -> Iterator[None]:
    """Lets a module import what is missing, so that its other tests can run."""
    with pytest.MonkeyPatch.context() as patch:
        for statement in ast.parse(path.read_text()).body:
            if isinstance(statement, ast.ImportFrom) and str(statement.module).startswith(("dask", "distributed")):
                try:
                    module = importlib.import_module(str(statement.module))
                except ImportError:
                    patch.setitem(sys.modules, statement.module, module := types.ModuleType(str(statement.module)))
                for name in {alias.name for alias in statement.names} - {"*"}:
                    try:
                        exec(f"from {statement.module} import {name}", {})
                    except ImportError:
                        patch.setitem(vars(module), name, _Missing(f"{statement.module}.{name}", (), {}))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    if not isinstance(collector, pytest.Module):
        return (yield)
    with _placeholders(collector.path):
        report = yield
    # Workers have no placeholders, so they get the module's functions and classes by value, as from a script.
    for value in vars(collector.obj).values() if report.passed else ():
        if isinstance(value, types.FunctionType | type) and value.__module__ == collector.obj.__name__:
            value.__module__ = "__main__" if any(map(_is_missing, vars(collector.obj).values())) else value.__module__
    return report


def _is_missing(value: object) -> bool:
    return type(value) is _Missing


def _suite(item: Any) -> str:
    package, dot, _ = item.module.__name__.partition(".")
    return package if dot else "distributed"


def _names(item: Any) -> tuple[str, str]:
    """The names by which `expected.py` refers to this test: with and without its parameters."""
    module = item.module.__name__.replace(".tests.", ".").replace(".test.", ".").replace("dataframe.", "")
    return f"{module}::{item.name}", f"{module}::{item.originalname}"


def _reason(item: pytest.Item, table: dict[str, tuple[str, ...]]) -> str | None:
    return next((reason for reason, names in table.items() if not set(names).isdisjoint(_names(item))), None)


def _is_quick(item: Any) -> bool:
    if _reason(item, FAILURES | FAILURES_OF_DEBIAN_TESTS | TIMING_DEPENDENT):
        return False
    if item.get_closest_marker("slow") or item.get_closest_marker("flaky"):
        return False
    return zlib.crc32(_names(item)[0].encode()) % QUICK_SHARE == 0


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[Any]) -> None:
    selected, (index, count) = [], config.option.part
    for item in items[index::count]:
        if internal := why_excluded(
            item.path, getattr(item.cls, "__name__", item.originalname), _suite(item) == "distributed"
        ):
            _counts[_suite(item)]["excluded"] += 1
            if config.option.list_excluded:
                print(f"{_names(item)[0]}: {internal}")
        elif not config.option.quick or _is_quick(item):
            selected.append(item)
            _mark_expected_failure(item, config.option.debian_tests)
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = selected


def _mark_expected_failure(item: pytest.Item, is_debian: bool) -> None:
    if reason := _reason(item, FAILURES) or (is_debian and _reason(item, FAILURES_OF_DEBIAN_TESTS)):
        item.add_marker(pytest.mark.xfail(reason=reason, strict=True), append=False)
        item.add_marker("expected_failure")


_outcome = pytest.StashKey[str]()
_has_failed_as_listed = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Counts an expected failure as a failure, unless the test's own authors expect it."""
    report = yield
    is_listed = item.get_closest_marker("expected_failure") and hasattr(report, "wasxfail")
    if is_listed:
        item.stash[_has_failed_as_listed] = True
    if report.failed or is_listed:
        item.stash[_outcome] = "failed"
    elif report.skipped:
        item.stash[_outcome] = "skipped"
    if report.when == "teardown":
        counts, outcome = _counts[_suite(item)], item.stash.get(_outcome, "passed")
        counts[outcome] += 1
        if outcome == "failed":
            # A listed test that has passed counts as failed, but not in its group.
            groups = (name for name, table in GROUPS.items() if _reason(item, table))
            counts[next(groups, "other") if item.stash.get(_has_failed_as_listed, False) else "other"] += 1
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Prints the outcomes and the share that has passed, and then the failures by group."""
    groups = (*GROUPS, "other")
    heading = "".join(f"{outcome:>10}" for outcome in (*OUTCOMES, "share"))
    terminalreporter.line(f"\n{'suite':12}{heading}   failed:" + "".join(f"{group:>12}" for group in groups))
    for suite, counts in _counts.items():
        share = counts["passed"] / max(counts["passed"] + counts["failed"], 1)
        outcomes = "".join(f"{counts[outcome]:10}" for outcome in OUTCOMES) + f"{share:10.1%}"
        terminalreporter.line(f"{suite:12}{outcomes}{'':10}" + "".join(f"{counts[group]:12}" for group in groups))
