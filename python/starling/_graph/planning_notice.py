"""Tells the user when a graph takes long to plan and send, and which chunks would make it smaller."""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import time
from collections.abc import Collection, Hashable, Iterator, Mapping
from typing import Final

from dask.utils import format_bytes

from starling._dask_compat.array_layers import ArrayLayer

_DELAY_SECONDS: Final = 5.0
_TASKS_MIN: Final = 2000
"""A smaller graph is not worth the timer's thread."""
_BLOCKS_MIN: Final = 2000
"""With fewer blocks in each array, the chunks are not the cause."""
_ADVISED_BLOCKS_MIN: Final = 256
"""So many still keep a cluster busy."""
_ADVISED_BYTES_MAX: Final = 128 * 1024 * 1024
"""Dask's default size of a block."""
_GAIN_MIN: Final = 4

_UNWATCHED: Final = contextlib.nullcontext()
_logger: Final = logging.getLogger("starling.planning")


class PlanningNotice:
    """Logs one warning for a computation, once the phases that it watches have taken long together."""

    def __init__(self, arrays: Mapping[Hashable, ArrayLayer]) -> None:
        self.arrays = arrays
        self._remaining_seconds = _DELAY_SECONDS
        self._is_shown = False

    def watch(self, task_count: int | None = None) -> contextlib.AbstractContextManager[None]:
        """Before a graph is lowered, only its arrays tell its size."""
        is_small = task_count is not None and task_count < _TASKS_MIN
        return _UNWATCHED if is_small else self._time(task_count)

    @contextlib.contextmanager
    def _time(self, task_count: int | None) -> Iterator[None]:
        size = sum(map(_count_blocks, self.arrays.values())) if task_count is None else task_count
        timer = None
        if size >= _TASKS_MIN and not self._is_shown:
            timer = threading.Timer(self._remaining_seconds, self._show, (task_count,))
            # An `atexit` handler cannot start threads.
            with contextlib.suppress(RuntimeError):
                timer.start()
        started_at = time.monotonic()
        try:
            yield
        finally:
            self._remaining_seconds -= time.monotonic() - started_at
            if timer is not None:
                timer.cancel()

    def _show(self, task_count: int | None) -> None:
        if not self._is_shown:
            self._is_shown = True
            work = "a large graph" if task_count is None else f"{task_count:,} tasks"
            advice = advise_chunks(self.arrays.values())
            _logger.warning("starling: the client is still planning and sending %s.%s", work, advice)


def advise_chunks(arrays: Collection[ArrayLayer]) -> str:
    """Sentences about the array with the most blocks, or nothing if larger ones would not help."""
    sized = [array for array in arrays if 0 < array.block_bytes < math.inf]
    if not sized:
        return ""
    widest = max(sized, key=lambda array: (_count_blocks(array), array.block_bytes))
    # Larger chunks of an input carry over to the steps after it.
    inputs = [array for array in sized if not array.is_derived]
    causes = [array for array in inputs if _GAIN_MIN * _count_blocks(array) > _count_blocks(widest)]
    array = max(causes, key=lambda cause: cause.block_bytes, default=widest)
    larger = _enlarge(array)
    if _count_blocks(array) < _BLOCKS_MIN or _GAIN_MIN * _count_blocks(larger) > _count_blocks(array):
        return ""
    subject = "An intermediate array" if array.is_derived else "An input"
    place = "in the step that splits it" if array.is_derived else "where it is opened or created"
    return (
        f" {subject} of shape {array.shape} has {_describe_blocks(array)}."
        f" With chunks={larger.chunks} {place}, it would have {_describe_blocks(larger)}."
    )


def _enlarge(array: ArrayLayer) -> ArrayLayer:
    """Multiplies the chunks, so that they stay aligned with stored ones. The last axes come first, for long runs."""
    factor = min(int(_ADVISED_BYTES_MAX // array.block_bytes), _count_blocks(array) // _ADVISED_BLOCKS_MIN)
    chunks = list(array.chunks)
    for axis, count in reversed(list(enumerate(array.block_counts))):
        growth = max(1, min(factor, count))
        chunks[axis] = int(min(growth * chunks[axis], array.shape[axis]))
        factor //= growth
    return array._replace(chunks=tuple(chunks))


def _count_blocks(array: ArrayLayer) -> int:
    return math.prod(array.block_counts)


def _describe_blocks(array: ArrayLayer) -> str:
    return f"{_count_blocks(array):,} blocks of {format_bytes(int(array.block_bytes))}"
