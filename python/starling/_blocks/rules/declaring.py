"""Short forms for records and their examples."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from starling._dask_compat.known_functions import CallRole, Example, KnownFunction, Rule, register

Original: TypeAlias = Callable[..., Any]
"""The library's function that a rule replaces."""


def pure(
    module: str,
    name: str,
    rule: Rule | None = None,
    *,
    role: CallRole = CallRole.OTHER,
    earlier_module: str | None = None,
    positional_max: int | None = None,
) -> None:
    """Registers a function that changes no array, and neither reads nor writes outside."""
    package = module.partition(".")[0]
    if package == "numpy" and positional_max is None:
        # For many of NumPy's functions, the third argument is the output.
        positional_max = 2
    record = KnownFunction(
        f"{package}:{name}",
        modules=(module, earlier_module) if earlier_module else (module,),
        changes_arguments=False,
        positional_max=positional_max,
        role=role,
        rule=rule,
    )
    register(record)


def example(*args: object, **kwargs: object) -> Example:
    return Example(args, kwargs)
