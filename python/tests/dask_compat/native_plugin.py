"""Used with `dask_plugin`: makes Dask's own tests use the engine at any data size, and counts how often they do."""

import dask
import pytest

from starling._frames.compute import outcomes


def pytest_addoption(parser):
    parser.addoption("--native-floor", type=int, default=0, help="fail with fewer native computations")


@pytest.fixture(autouse=True)
def _native():
    with dask.config.set({"starling.native": "on", "starling.native-min-size": 0}):
        yield


def pytest_collection_modifyitems(items):
    for item in items:
        item.add_marker(pytest.mark.filterwarnings("ignore::starling.errors.NativeWarning"))


def pytest_sessionfinish(session):
    if outcomes["native"] < session.config.option.native_floor:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter, config):
    terminalreporter.write_line(f"computations: {dict(outcomes)}; at least {config.option.native_floor} must be native")
