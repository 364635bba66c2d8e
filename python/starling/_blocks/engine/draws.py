"""Random blocks from the kernels in `crates/pyhost/blocks/src/random/`."""

from __future__ import annotations

import ctypes
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.decline import is_dry_run, require
from starling._blocks.engine.lazy import Array
from starling._blocks.engine.library import find_kernel
from starling._os import libc

_LOW_HALF: Final = 2**64 - 1


class Distribution(NamedTuple):
    """The distribution of `offset + scale * x`, for a standard variate `x`."""

    is_normal: bool
    offset: float = 0.0
    scale: float = 1.0


class _Draw(ctypes.Structure):
    _fields_ = (
        ("address", ctypes.c_void_p),
        ("len", ctypes.c_size_t),
        ("offset", ctypes.c_double),
        ("scale", ctypes.c_double),
        ("logarithm", ctypes.c_void_p),
    )


def draw(state: Mapping[str, Any], distribution: Distribution, shape: tuple[int, ...]) -> Array:
    """`state` is that of one of NumPy's bit generators, just after seeding."""
    name = state["bit_generator"]
    kernel = find_kernel(f"draw_{name.lower()}")
    words = _words_of_twister(state["state"]) if name == "MT19937" else _words_of_pcg(state["state"])
    logarithm = _find_logarithm() if distribution.is_normal else None
    block = np.zeros(shape) if is_dry_run() else np.empty(shape)
    described = _Draw(block.ctypes.data, block.size, distribution.offset, distribution.scale, logarithm)
    kernel(ctypes.byref(described), words.ctypes)
    return block


def _words_of_twister(state: Mapping[str, Any]) -> Array:
    key: Array = np.ascontiguousarray(state["key"], np.uint32)
    require(state["pos"] == len(key) == 624, "the generator has numbers left from its last state")
    return key


def _words_of_pcg(state: Mapping[str, int]) -> Array:
    return np.array([[state[name] & _LOW_HALF, state[name] >> 64] for name in ("state", "inc")], np.uint64)


def _find_logarithm() -> int | None:
    """The address of the function that NumPy calls. Another one could round differently."""
    require(hasattr(libc, "log"), "this Python has no C function log")
    return ctypes.cast(libc.log, ctypes.c_void_p).value
