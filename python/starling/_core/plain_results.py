"""Loads the results and exceptions of internal calls with a restricted unpickler.

An ordinary pickle can run any code. Internal calls return only plain data, so the client need not give their answers
that power.
"""

from __future__ import annotations

import contextlib
import dataclasses
import re
import sys
from collections.abc import Callable
from typing import Any, Final

from starling import errors
from starling._core import seen_failures
from starling._core.task import Failure, Task
from starling._protocol import error_format, exception_pickles, plain_pickles, wire

_ASSEMBLE: Final = ("starling._exceptions", "_assemble")
_FORMATTED_EXCEPTION: Final = re.compile(r"^(?:([\w.]+)\.)?(\w+)(?:: (.*)|$)", re.MULTILINE | re.DOTALL)
"""Matches the module, class and message of a formatted exception. A `SyntaxError` has indented lines before them."""


def load(task: Task, resolve: plain_pickles.Resolve | None = None) -> Any:
    """Waits for a task, and returns its result as :func:`plain_pickles.loads` does, or raises its exception."""
    task.wait()
    fetch = task.fetch()
    if fetch.arrived is not None:
        task._session.wait_for(fetch.arrived)
    if fetch.failure is not None:
        seen_failures.note_other(seen_failures.NOT_OF_FUNCTION)
        raise exception(fetch.failure)
    assert fetch.value is not None
    try:
        return plain_pickles.loads(b"".join(wire.pieces_of(fetch.value)[:1]), resolve)
    except plain_pickles.NotPlainError as error:
        raise errors.StarlingError(f"a worker's answer is refused, since {error}") from None


def exception(failure: Failure) -> BaseException:
    """Like `failure.exception()`, but calls no constructor. The exception keeps its class if that is already imported,
    and its arguments and attributes if they are plain data."""
    try:
        return error_format.unpack(failure.reason, failure.text, failure.pickled, _load_exception)
    except Exception:
        return error_format.unpack(failure.reason, failure.text, b"")


@dataclasses.dataclass
class _ExceptionParts:
    """The inert stand-in that is unpickled instead of an exception."""

    kind: type[Exception]
    args: tuple[Any, ...]
    attributes: dict[str, Any]

    def __setstate__(self, attributes: dict[str, Any]) -> None:
        self.attributes = attributes

    def assemble(self) -> BaseException:
        attributes = {name: value for name, value in self.attributes.items() if not name.startswith("__")}
        error = exception_pickles._assemble(self.kind, self.args, attributes)
        # The class may need attributes that are missing.
        str(error)
        return error


def _load_exception(pickled: bytes, text: str) -> BaseException:
    # The pickle is a worker's input, and may be anything. If it cannot be rebuilt, the text serves instead.
    with contextlib.suppress(Exception):
        if isinstance(parts := plain_pickles.loads(pickled, _resolve), _ExceptionParts):
            return parts.assemble()
    # Classes from the user's script are pickled by value, and tblib installs its own reducer for all exceptions.
    if found := _FORMATTED_EXCEPTION.search(text):
        module, name, message = found.groups()
        # The class may be unknown here, or may refuse these arguments. `TaskError` then carries the text.
        with contextlib.suppress(Exception):
            kind = _find_class(module or "__main__", name, "" if module else "builtins")
            return _ExceptionParts(kind, (message,) if message else (), {}).assemble()
    return errors.TaskError(text)


def _resolve(module: str, name: str) -> Callable[..., _ExceptionParts]:
    if (module, name) == _ASSEMBLE:
        return lambda make, args, attributes: _ExceptionParts(make().kind, args, attributes)
    kind = _find_class(module, name)
    return lambda *args: _ExceptionParts(kind, args, {})


def _find_class(module: str, name: str, fallback: str = "") -> type[Exception]:
    for source in (module.replace("__mp_main__", "__main__"), fallback):
        # `getattr` on a lazy module would trigger an import.
        found = getattr(sys.modules.get(source), "__dict__", {}).get(name)
        if isinstance(found, type) and issubclass(found, Exception):
            return found
    raise LookupError(f"{module}.{name} is not an imported exception class")
