"""Zero-copy results: allocates large arrays in shared memory segments, which come from a pool in the node.

Once a task has returned an array, NumPy allocates arrays of that size in segments, and a result among them leaves the
process without a copy. The allocator is `crates/pyhost/allocator/`, which the node sends as a shared library.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import sys
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from starling._dask_compat.private_members import numpy_c_api
from starling._dask_compat.switches import Switch
from starling._protocol import array_pickles, main_thread, oom, wire
from starling._protocol.wire import Buffer
from starling._worker import heap

_SEGMENT_BYTES_MIN: Final = 512 * 1024
"""The size from which faulting in fresh pages is slower than requesting a segment from the node."""
_CAPSULE_NAME: Final = b"mem_handler"
# Indices in the table of NumPy's C API, from version 1.22 on.
_SET_HANDLER: Final = 304
_GET_HANDLER: Final = 305
_DEFAULT_HANDLER: Final = 306


class SharedArrays:
    """The segments of this process. Nothing is loaded before its first large result."""

    def __init__(self) -> None:
        self.library_descriptor = -1
        self.socket_descriptor = -1
        self.is_allocating = False
        """True once NumPy may have arrays in segments."""
        self._detached_sizes: deque[int] = deque(maxlen=64)

    def share(self, pieces: Sequence[Buffer]) -> tuple[Sequence[int], int]:
        """Like :func:`wire.share`, for a result to which the caller has no other reference."""
        nbytes = wire.nbytes(pieces)
        if nbytes < _SEGMENT_BYTES_MIN or Switch.SHARE_ARRAYS.is_off() or self._library is None:
            return wire.share(pieces)
        largest = max(pieces, key=len)
        if nbytes - len(largest) < wire.SHARED_MIN and (descriptor := self._detach(largest)) >= 0:
            return [0 if piece is largest else wire.IN_BODY for piece in pieces], descriptor
        oom.check_room(nbytes)
        *offsets, end = wire.aligned_offsets(pieces)
        if (descriptor := self._library.starling_borrow(ctypes.c_size_t(end))) < 0:
            return wire.share(pieces)
        try:
            wire.write_aligned(descriptor, pieces)
        except BaseException:
            os.close(descriptor)
            raise
        return offsets, descriptor

    def release(self) -> None:
        """Gives the segments of freed arrays back to the node."""
        self._library.starling_release()

    def _detach(self, buffer: Buffer) -> int:
        """The descriptor of the segment that this buffer fills, or -1. Later arrays of its size get segments."""
        # An array that is still referenced would keep its segment, unaccounted for once the node drops the result.
        if not array_pickles.is_exclusive(buffer) or self._handler is None:
            return -1
        self._handler.install()
        self.is_allocating = True
        nbytes = ctypes.c_size_t(len(buffer))
        self._library.starling_expect(nbytes)
        address = sys.modules["numpy"].frombuffer(buffer, "u1").__array_interface__["data"][0]
        descriptor: int = self._library.starling_detach(ctypes.c_void_p(address), nbytes)
        if descriptor >= 0 and len(buffer) not in self._detached_sizes:
            self._detached_sizes.append(len(buffer))
            # The heap still holds the memory of earlier arrays of this size.
            heap.release_freed_memory()
        return descriptor

    @functools.cached_property
    def _library(self) -> Any:
        """The allocator library, or `None` if it is unavailable or disabled."""
        if self.socket_descriptor < 0 or os.environ.get("STARLING_SHARED_ARRAYS") == "0":
            return None
        try:
            library = ctypes.PyDLL(f"/proc/self/fd/{self.library_descriptor}")
        except OSError:
            return None
        library.starling_connect(self.socket_descriptor)
        os.register_at_fork(
            before=library.starling_before_fork,
            after_in_parent=library.starling_after_fork_in_parent,
            after_in_child=library.starling_after_fork_in_child,
        )
        return library

    @functools.cached_property
    def _handler(self) -> _Handler | None:
        """`None` for a version of NumPy whose C API is not known."""
        with contextlib.suppress(AttributeError, KeyError, ValueError):
            if (1, 22) <= tuple(map(int, sys.modules["numpy"].__version__.split(".")[:2])) < (3, 0):
                return _Handler(self._library, numpy_c_api())
        return None


class _HandlerStruct(ctypes.Structure):
    """NumPy's `PyDataMem_Handler`."""

    _fields_ = (("name", ctypes.c_char * 127), ("version", ctypes.c_uint8), ("allocator", ctypes.c_void_p * 5))


class _Handler:
    """The allocator, wrapped as a NumPy memory handler."""

    def __init__(self, library: Any, numpy_api: object) -> None:
        pointer, name, py_object = ctypes.c_void_p, ctypes.c_char_p, ctypes.py_object
        unwrap = ctypes.PYFUNCTYPE(pointer, py_object, name)(("PyCapsule_GetPointer", ctypes.pythonapi))
        wrap = ctypes.PYFUNCTYPE(py_object, pointer, name, pointer)(("PyCapsule_New", ctypes.pythonapi))
        table = ctypes.cast(unwrap(numpy_api, None), ctypes.POINTER(pointer))
        self._set = ctypes.PYFUNCTYPE(py_object, py_object)(table[_SET_HANDLER])
        self._get = ctypes.PYFUNCTYPE(py_object)(table[_GET_HANDLER])
        self._default: object = py_object.from_address(table[_DEFAULT_HANDLER]).value
        context = unwrap(self._default, _CAPSULE_NAME) + _HandlerStruct.allocator.offset
        functions = library.starling_malloc, library.starling_calloc, library.starling_realloc, library.starling_free
        handler = _HandlerStruct(b"starling", 1, (context, *(ctypes.cast(it, pointer) for it in functions)))
        self._capsule = wrap(ctypes.addressof(handler), _CAPSULE_NAME, None)
        # The capsule points to both, and arrays may outlive this module.
        ctypes.pythonapi.Py_IncRef(py_object((handler, _CAPSULE_NAME)))

    def install(self) -> None:
        """Activates the handler on this thread, unless a task has installed its own."""
        if self._get() is self._default:
            self._set(self._capsule)
            # The user's functions allocate there.
            if main_thread.router is not None:
                main_thread.on_main(self.install)()


shared_arrays: Final = SharedArrays()
