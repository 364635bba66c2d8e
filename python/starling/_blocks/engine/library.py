"""The library that `crates/pyhost/blocks/` builds, and the inner loops of NumPy that it calls."""

from __future__ import annotations

import ctypes
import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks.decline import Declined, is_dry_run, require
from starling._core import kernel_library
from starling._dask_compat import block_functions

TYPES: Final = {
    np.dtype(name): number
    for number, name in enumerate(("?", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f4", "f8"))
}
"""The number of each dtype that the library knows. All have the machine's byte order."""
_CAPSULE_NAME: Final = b"numpy_1.24_ufunc_call_info"


def is_available() -> bool:
    return _open(kernel_library.find_descriptor()) is not None


def require_kernels() -> None:
    """Declines a step that no pass could compute later. A dry run assumes that the workers have the library."""
    if not is_dry_run():
        load()


def load() -> ctypes.CDLL:
    """Returns the library of kernels, whose functions release the GIL."""
    if (library := _open(kernel_library.find_descriptor())) is None:
        raise Declined("this process has no kernels")
    return library


def find_kernel(name: str) -> Callable[..., int]:
    """A function of the library that takes pointers and small integers. In a dry run, it does nothing."""
    if is_dry_run():
        return lambda *_: 0
    require(hasattr(load(), f"starling_{name}"), "the node is of an earlier release, which lacks this kernel")
    kernel: Callable[..., int] = getattr(load(), f"starling_{name}")
    return kernel


def pack(*words: int) -> ctypes.Array[ctypes.c_int64]:
    """A structure of addresses and lengths."""
    return (ctypes.c_int64 * len(words))(*words)


@functools.cache
def _open(descriptor: int) -> ctypes.CDLL | None:
    try:
        library = ctypes.CDLL(f"/proc/self/fd/{descriptor}")
        library.starling_run_pass.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p
        library.starling_unshuffle.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_size_t
    except (OSError, AttributeError):
        return None
    return library


class _CallInfo(ctypes.Structure):
    _fields_ = (
        ("addresses", ctypes.c_int64 * 3),
        ("requires_gil", ctypes.c_bool),
        ("sets_no_flags", ctypes.c_bool),
    )


class Loop(NamedTuple):
    """A ufunc for certain types."""

    addresses: tuple[int, ...]
    """The addresses of the function, its context, and its auxiliary data."""
    name: str | None
    """The name in warnings of floating-point errors. `None` if NumPy reports none."""
    capsule: object
    """Owns what the addresses point to."""


def own_loop(name: str, table: NDArray[np.float64]) -> Loop:
    """One of those in `crates/pyhost/blocks/src/loops.rs`, with its contiguous table."""
    kernel: Any = find_kernel(name)
    address = None if is_dry_run() else ctypes.cast(kernel, ctypes.c_void_p).value
    described = pack(table.ctypes.data, table.size)
    return Loop((address or 0, 0, ctypes.addressof(described)), None, (described, table))


@functools.cache
def find_loop(ufunc: Any, dtypes: tuple[Any, ...]) -> Loop | None:
    """`None` if the loop needs the GIL."""
    capsule = block_functions.strided_loop(ufunc, dtypes)
    signature = ctypes.PYFUNCTYPE(ctypes.POINTER(_CallInfo), ctypes.py_object, ctypes.c_char_p)
    info = signature(("PyCapsule_GetPointer", ctypes.pythonapi))(capsule, _CAPSULE_NAME).contents
    name = None if info.sets_no_flags else ufunc.__name__
    return None if info.requires_gil else Loop(tuple(info.addresses), name, capsule)
