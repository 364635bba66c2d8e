"""A `property` that an instance attribute can override.

Users' subclasses may assign attributes such as `self.loop`, which a read-only `property` would refuse. This descriptor
has no `__set__`, so the assigned value takes precedence.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any


class _AssignableProperty:
    def __init__(self, getter: Callable[[Any], Any]) -> None:
        self._getter, self.__doc__ = getter, getter.__doc__

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        return self if instance is None else self._getter(instance)


if TYPE_CHECKING:
    from builtins import property as assignable_property
else:
    assignable_property = _AssignableProperty

__all__ = ["assignable_property"]
