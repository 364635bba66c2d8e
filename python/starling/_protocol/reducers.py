"""An object that a pickle replaces by the result of a call."""

from collections.abc import Callable
from typing import Any


class LoadsAs:
    """Unpickles as `function(*args)`."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._call = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call
