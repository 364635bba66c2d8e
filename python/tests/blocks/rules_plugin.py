"""A plugin of pytest for another library's tests: Dask's synchronous scheduler applies the rules to blocks of any size.

PYTHONPATH=python:python/tests/blocks pytest -p rules_plugin path/to/flox/tests
"""

import collections

import block_runs
import dask
import pytest

_replaced = collections.Counter()


@pytest.fixture(autouse=True)
def _rules(monkeypatch):
    block_runs.load_kernels()
    monkeypatch.setitem(dask.base.named_schedulers, "sync", block_runs.get)
    with dask.config.set({"scheduler": "sync", **block_runs.ANY_SIZE}), block_runs.outcomes() as counts:
        yield
    _replaced.update(counts)


def pytest_collection_modifyitems(config, items):
    """Leaves out the cases that say that they use no Dask."""
    plain = {it for it in items if getattr(it, "callspec", None) and it.callspec.params.get("chunks", 0) is None}
    config.hook.pytest_deselected(items=list(plain))
    items[:] = [it for it in items if it not in plain]


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"calls that rules have replaced: {dict(_replaced)}")
