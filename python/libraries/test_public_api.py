"""Compares Starling's `distributed` shim with the real package: each public name exists, or is refused with advice."""

from __future__ import annotations

import inspect
import pkgutil
from typing import Any

import distributed
import pytest

from starling._distributed import resolve
from starling._distributed.names import NAMES
from starling._distributed.refused import REFUSED, UNSUPPORTED_CLIENT_ATTRIBUTES

CLASSES = ["Client", "Event", "Future", "Lock", "MultiLock", "Queue", "Semaphore", "Variable", "as_completed"]
INTERNAL_MEMBERS = {"asynchronous", "bind_client", "condition", "executor", "loop", "register", "scheduler", "sync"}
"""Members by which the classes other than `Client` reach Dask's scheduler."""


def public_names(cls: type) -> set[str]:
    return {name for name in dir(cls) if not name.startswith("_")}


def test_each_name_is_there_or_refused() -> None:
    assert {f"distributed.{name}" for name in distributed.__all__} - NAMES.keys() - REFUSED.keys() == set()


def test_a_name_is_also_in_the_module_that_defines_it() -> None:
    members = [getattr(distributed, name) for name in distributed.__all__ if f"distributed.{name}" in NAMES]
    defining_paths = {f"{member.__module__}.{member.__name__}" for member in members if callable(member)}
    assert {path for path in defining_paths if path.startswith("distributed.")} - NAMES.keys() == set()


@pytest.mark.parametrize("name", CLASSES)
def test_each_method_is_there_or_refused(name: str) -> None:
    missing = public_names(getattr(distributed, name)) - public_names(resolve(f"distributed.{name}"))
    assert missing - (UNSUPPORTED_CLIENT_ATTRIBUTES.keys() if name == "Client" else INTERNAL_MEMBERS) == set()


def unknown_parameters(theirs: Any, ours: Any) -> list[str]:
    if not inspect.isroutine(theirs) or ours is None:
        return []
    accepted = inspect.signature(ours).parameters
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in accepted.values()):
        return []
    optional = [
        param.name for param in inspect.signature(theirs).parameters.values() if param.default is not param.empty
    ]
    return [f"{theirs.__qualname__}({name}=)" for name in optional if name not in accepted]


def test_each_optional_parameter_is_known() -> None:
    names = [f"distributed.{name}" for name in distributed.__all__]
    pairs = [(pkgutil.resolve_name(name.replace(".", ":")), resolve(name)) for name in names if name in NAMES]
    for name in CLASSES:
        theirs, ours = getattr(distributed, name), resolve(f"distributed.{name}")
        pairs += [(getattr(theirs, method), getattr(ours, method, None)) for method in public_names(theirs)]
    assert [parameter for pair in pairs for parameter in unknown_parameters(*pair)] == []


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:8786", "127.0.0.1:1", "tls://[::1]:9", "tcp://localhost:80"])
@pytest.mark.parametrize(
    "function", ["get_address_host", "get_address_host_port", "normalize_address", "parse_address", "resolve_address"]
)
def test_addresses_are_read_as_dask_reads_them(function: str, address: str) -> None:
    assert resolve(f"distributed.comm.{function}")(address) == getattr(distributed.comm, function)(address)
