"""A direct reader compares a part of its first block of each variable with what the library reads."""

from __future__ import annotations

import dataclasses
import functools
import warnings
from collections.abc import Callable, Hashable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from starling._blocks.decline import RuleFailed
from starling.errors import NativeWarning


@dataclasses.dataclass
class FirstBlockCheck:
    """What this process knows of one variable."""

    name: str
    has_begun: bool = False
    has_passed: bool = False
    failure: str | None = None

    def require_not_failed(self) -> None:
        if self.failure is not None:
            raise RuleFailed(self.failure)

    def compare(self, ours: NDArray[Any], read_original: Callable[[], object], is_conclusive: bool = True) -> None:
        """Raises `RuleFailed` unless the library has the same bits. Does nothing after a conclusive comparison."""
        if self.has_passed:
            return
        theirs = np.asarray(read_original())
        if ours.shape == theirs.shape and ours.dtype == theirs.dtype and ours.tobytes() == theirs.tobytes():
            self.has_begun = True
            self.has_passed = is_conclusive
            return
        self.failure = f"the direct reader of {self.name} gives other values than its library"
        warnings.warn(f"{self.failure}. The library reads it instead.", NativeWarning, stacklevel=1)
        raise RuleFailed(self.failure)


@functools.lru_cache(1024)
def check_of(name: str, layout: Hashable) -> FirstBlockCheck:
    """The layout has all that the reader's decoding depends on, since a variable may be written anew."""
    return FirstBlockCheck(name)
