"""Divides the tests between a plain `./test`, which is the base, and CI's queue.

The base has a fixed budget, and starting processes costs more than most tests. So a test of the base fails if it starts
a node or an interpreter, unless the test itself has the mark `base`.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Generator

import pytest

STARTS_A_PROCESS = "a test of the base has started a cluster or a process: give it the mark `slow`, or use `client`"
SHARED_STARTS = ("conftest.client", "block_runs.load_kernels")
"""These functions start one cluster for many tests."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=("base", "queue"), help="run only the tests of a plain ./test, or the others")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: starts a cluster or a process, or takes over a second")
    config.addinivalue_line("markers", "base: runs in a plain ./test although it is slow")
    if config.getoption("part") == "base":
        config.pluginmanager.register(ProcessGuard())


def is_in_base(item: pytest.Item) -> bool:
    if item.get_closest_marker("full_program"):
        return False
    # A test's own marks come before those of its module.
    for mark in item.iter_markers():
        if mark.name in ("base", "minimal_program"):
            return True
        if mark.name == "slow":
            return False
    fixtures = getattr(item, "fixturenames", ())
    has_own_cluster = "client" in fixtures and item.get_closest_marker("own_cluster")
    return not has_own_cluster and "nodes" not in fixtures


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if part := config.getoption("part"):
        wants_base = part == "base"
        config.hook.pytest_deselected(items=[item for item in items if is_in_base(item) != wants_base])
        items[:] = [item for item in items if is_in_base(item) == wants_base]


def is_shared_start() -> bool:
    callers = {f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}" for frame, _ in traceback.walk_stack(None)}
    return not callers.isdisjoint(SHARED_STARTS)


class ProcessGuard:
    def __init__(self) -> None:
        self._allows_start = True
        sys.addaudithook(self._audit)

    def _audit(self, event: str, arguments: tuple[object, ...]) -> None:
        if event == "subprocess.Popen" and not self._allows_start:
            command = str(arguments[1])
            is_ours = sys.executable in command or os.environ["STARLING_PROGRAM"] in command
            if is_ours and not is_shared_start():
                pytest.fail(STARTS_A_PROCESS)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._allows_start = any(mark.name in ("base", "minimal_program") for mark in item.own_markers)
        return (yield)
