"""The records of the operators and containers that the tasks of all collections use. `_blocks/rules/` adds rules."""

from __future__ import annotations

from typing import Final

from starling._dask_compat.known_functions.record import CallRole, KnownFunction
from starling._dask_compat.known_functions.registry import register

_ELEMENTWISE_NAMES: Final = (
    "abs add and_ eq floordiv ge gt invert le lshift lt mod mul ne neg or_ pos pow rshift sub truediv xor"
)


def _pure(module: str, name: str, role: CallRole = CallRole.OTHER) -> KnownFunction:
    package = module.partition(".")[0]
    record = KnownFunction(f"{package}:{name}", (module,), changes_arguments=False, role=role)
    register(record)
    return record


ELEMENTWISE: Final = {name: _pure("_operator", name, CallRole.KEEPS_SIZE) for name in _ELEMENTWISE_NAMES.split()}
IDENTITY_CAST: Final = _pure("dask._task_spec", "_identity_cast", CallRole.COLLECTS)
TO_CONTAINER: Final = _pure("dask._task_spec", "NestedContainer.to_container", CallRole.COLLECTS)

_pure("_operator", "getitem")
_pure("dask.utils", "M.reshape")
_pure("dask.utils", "M.transpose")
