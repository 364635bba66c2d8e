"""Pickles Numba's ufuncs so that a process compiles each once. Numba's own pickle compiles whenever it is loaded."""

from __future__ import annotations

import pickle
import sys
import types
from collections.abc import Callable, Mapping
from typing import Any, Final

from starling._protocol import bundle_format

_CLASSES: Final = (("numba.np.ufunc.dufunc", "DUFunc"), ("numba.np.ufunc.gufunc", "GUFunc"))


def may_be_in(pickled: bytes) -> bool:
    return "numba" in sys.modules and b"numba.np.ufunc" in pickled


def reducers() -> Mapping[type, Callable[[Any], Any]]:
    kinds = (getattr(sys.modules.get(module), name, None) for module, name in _CLASSES)
    return {kind: _reduce for kind in kinds if kind is not None}


def _reduce(ufunc: Any) -> Any:
    # One without signatures compiles more of them, which could change the results of other tasks.
    if not getattr(ufunc, "_frozen", False):
        return ufunc.__reduce__()
    # This copy is pickled by value, so workers of every release can load it.
    return types.FunctionType(_load.__code__, _load.__globals__), (pickle.dumps(ufunc, 5),)


def _load(pickled: bytes) -> Any:
    """Keeps the last 64 ufuncs. Compiled code has the constants of the user's modules, so their version is in the
    key."""
    loaded = vars(bundle_format).setdefault("numba_ufuncs", {})
    key = pickled, getattr(bundle_format.running.get(), "digest", None)
    ufunc = loaded[key] = loaded.pop(key, None) or pickle.loads(pickled)
    for oldest in list(loaded)[:-64]:
        loaded.pop(oldest, None)
    return ufunc
