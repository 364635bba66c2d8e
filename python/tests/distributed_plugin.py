"""Runs the client tests of `distributed` against Starling: `python tests/dask_suites.py --client FOLDER`.

It selects the tests that need only a client, and no internals of Dask's scheduler or workers. In their modules, the
names imported from `distributed` are replaced by Starling's. `CONTRIBUTING.md` has the command.
"""

from __future__ import annotations

import time
import types
from collections.abc import Iterator
from typing import Any

import pytest

from starling import Client
from starling._distributed import NAMES, resolve

_NAMES = {name.partition(".")[2]: resolve(name) for name in NAMES if name.rpartition(".")[0] == "distributed"}

# Excluded tests, grouped by reason.
EXCLUDED = {
    "the name of a data set is a string": (
        "test_publish::test_datasets_delitem",
        "test_publish::test_datasets_getitem",
        "test_publish::test_datasets_setitem",
    ),
    "the scheduler runs no Python": (
        "test_client::test_computation_object_code_dask_compute",
        "test_client::test_computation_object_code_dask_compute_no_frames_default",
        "test_client::test_computation_object_code_not_available",
        "test_client::test_release_persisted_collection_sync",
        "test_client::test_worker_clients_do_not_claim_ownership_of_serialize_futures",
    ),
    "reads `worker.data` at its end": (
        "test_actor::test_compute_sync",
        "test_actor::test_worker_actor_handle_is_weakref_from_compute_sync",
        "test_actor::test_worker_actor_handle_is_weakref_sync",
    ),
    "looks into tables of Dask's client": (
        "test_client::test_Future_release_sync",
        "test_client::test_direct_sync",
        "test_client::test_get_returns_early",
        "test_client::test_get_stops_work_after_error",
        "test_client::test_normalize_collection_with_released_futures",
        "test_client::test_repr_sync",
        "test_client::test_scheduler_info",
    ),
    "this method is missing": (
        "test_client::test_diagnostic_nbytes_sync",
        "test_client::test_get_versions_sync",
        "test_client::test_recreate_error_not_error",
        "test_client::test_recreate_error_sync",
        "test_client::test_recreate_task_sync",
        "test_client::test_start_is_idempotent",
        "test_client_executor::test_cancellation",
        "test_client_executor::test_map",
        "test_locks::test_lock_sync",
        "test_publish::test_datasets_iter",
    ),
    "counts calls in the only process of a worker": (
        "test_client::test_retries_get",
        "test_client_executor::test_retries",
    ),
    "sends futures inside of a value": ("test_client::test_serialize_collections_of_futures_sync",),
    "a client in a task needs no time to connect": ("test_worker_client::test_timeout",),
}


@pytest.fixture
def client() -> Iterator[Client]:
    """A client of a new two-worker cluster, whose worker processes have started."""
    with Client(n_workers=2, threads_per_worker=1) as client:
        client.run(int)
        yield client


@pytest.fixture
def c(client: Client) -> Client:
    """An alias of `client` that some tests use."""
    return client


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Patches a test module before its fixtures are collected."""
    if isinstance(collector, pytest.Module):
        _patch_module(collector.obj)


def _is_from_distributed(value: object) -> bool:
    return str(getattr(value, "__module__", "")).startswith("distributed")


def _patch_module(module: types.ModuleType) -> None:
    names: dict[str, Any] = vars(module)
    for name in ("c", "client"):
        names.pop(name, None)
    names.update({name: replacement for name, replacement in _NAMES.items() if _is_from_distributed(names.get(name))})
    if "time" in names and not isinstance(names["time"], types.ModuleType):
        names["time"] = time.time
    for name, value in names.items():
        is_helper = isinstance(value, types.FunctionType) and not name.startswith("test_")
        if is_helper and (_is_from_distributed(value) or value.__module__ == module.__name__):
            # Workers cannot import the module, so it is pickled by value.
            value.__module__ = "__main__"


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the tests that need more than a client, and those listed above."""
    excluded = {name for names in EXCLUDED.values() for name in names}
    selected = []
    for item in items:
        module, name = item.path.stem, getattr(item, "originalname", item.name)
        fixtures = set(getattr(item, "fixturenames", ())) - set(getattr(getattr(item, "callspec", None), "params", ()))
        needs_a_client_only = fixtures in ({"client"}, {"c", "client"})
        if needs_a_client_only and f"{module}::{name}" not in excluded:
            selected.append(item)
            parameters = getattr(getattr(item, "callspec", None), "params", {})
            parameters.update(
                {name: _NAMES[name] for name in parameters.keys() & _NAMES if _is_from_distributed(parameters[name])}
            )
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = selected
