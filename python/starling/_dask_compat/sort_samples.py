"""Gives the samples of sorts a fixed seed while a client is open.

Dask derives the seed from the name of the sort's input, which changes if the engine computes that input.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any


class SampleSeed:
    """Switches between the fixed seed and Dask's own."""

    def __init__(self) -> None:
        self._is_fixed = False
        self._defaults: dict[str, Any] | None = None
        """The default operands of Dask's sample, once dask.dataframe is imported."""
        self._dask_seed: Any = None

    def attach(self, defaults: dict[str, Any]) -> None:
        self._defaults, self._dask_seed = defaults, defaults.get("random_state")
        self._apply()

    def set_fixed(self, is_fixed: bool) -> None:
        if is_fixed != self._is_fixed:
            self._is_fixed = is_fixed
            self._apply()

    def _apply(self) -> None:
        if self._defaults is not None:
            self._defaults["random_state"] = 0 if self._is_fixed else self._dask_seed
            # Dask caches its last samples, regardless of their seed.
            getattr(sys.modules.get("dask.dataframe.dask_expr._shuffle"), "divisions_lru", {}).clear()


def keep_divisions(lower: Callable[..., Any], set_index: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Lowers a `set_index` to the divisions that it has reported, by which later steps have chosen their partitions.
    They differ from a new sample's if the first client has opened since, or the last one has closed."""
    reported = vars(set_index).get("divisions")
    if reported is not None and list(reported) != list(set_index._divisions()):
        set_index = set_index.substitute_parameters({"user_divisions": tuple(reported)})
    return lower(set_index, *args, **kwargs)
