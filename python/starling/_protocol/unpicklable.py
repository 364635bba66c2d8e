"""Finds out which argument of which function cannot be pickled, for the error's message."""

from __future__ import annotations

import contextlib
import inspect
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._protocol.dask_names import TASK_MODULE

_ADVICE: Final = "create that object inside the task, or pass what is needed to create it, such as a path or an address"
_DEPTH_MAX: Final = 20
_ITEMS_MAX: Final = 10_000


class CallAsTask(NamedTuple):
    """A call with the same attributes as one of Dask's tasks."""

    func: Any
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


class _Part(NamedTuple):
    value: object
    role: str | None = None
    """What the value is to a call."""


def explain(
    value: object, error: BaseException, dumps: Callable[[object], object], name_of: Callable[[Any], str]
) -> str | None:
    """A message for the error of `dumps(value)`. `None` if the culprit is not part of a call."""
    role, outer = None, value
    for _ in range(_DEPTH_MAX):
        parts = itertools.islice(_parts_of(value, name_of), _ITEMS_MAX)
        culprit = next((part for part in parts if not _can_pickle(part.value, dumps)), None)
        if culprit is None:
            break
        value = culprit.value
        if culprit.role is not None:
            role, outer = culprit.role, value
    if role is None:
        return None
    return f"{role}, a {type(outer).__qualname__}, cannot be sent to another process: {error}: {_ADVICE}"


def _can_pickle(value: object, dumps: Callable[[object], object]) -> bool:
    try:
        dumps(value)
    except Exception:
        return False
    return True


def _parts_of(value: Any, name_of: Callable[[Any], str]) -> Iterator[_Part]:
    if isinstance(value, CallAsTask) or _is_task_of_dask(value):
        yield from _parts_of_call(CallAsTask(value.func, value.args, value.kwargs), name_of)
    elif isinstance(value, (list, tuple, set)):
        yield from map(_Part, value)
    elif isinstance(value, dict):
        yield from map(_Part, value.values())


def _is_task_of_dask(value: object) -> bool:
    return type(value).__module__.startswith("dask.") and all(hasattr(value, name) for name in CallAsTask._fields)


def _parts_of_call(call: CallAsTask, name_of: Callable[[Any], str]) -> Iterator[_Part]:
    name = name_of(call.func)
    # Dask and Starling wrap calls and containers in calls of their own, which mean nothing to the user.
    is_wrapper = str(getattr(call.func, "__module__", "")).startswith((TASK_MODULE, "starling."))
    parameters = _positional_names(call.func)
    yield _Part(call.func, None if is_wrapper else f"the function {name}")
    for index, argument in enumerate(call.args):
        label = f"the argument {parameters[index]!r}" if index < len(parameters) else f"argument {index + 1}"
        yield _Part(argument, None if is_wrapper else f"{label} of {name}")
    for keyword, argument in call.kwargs.items():
        yield _Part(argument, None if is_wrapper else f"the argument {keyword!r} of {name}")


def _positional_names(function: Any) -> list[str]:
    # The names only improve an error message, and a callable may raise anything when it is inspected.
    with contextlib.suppress(Exception):
        kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
        return [name for name, parameter in inspect.signature(function).parameters.items() if parameter.kind in kinds]
    return []
