"""Runs fused tasks of a graph as a single task. Each step sees the same values as it would unfused: its inputs go
through a pickle round trip, and share no memory with anything else."""

from __future__ import annotations

import pickle
import sys
import threading
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from starling._protocol import array_pickles, call_format, serialization, task_keys
from starling._protocol.wire import Buffer


class _Step(NamedTuple):
    key: Any
    pieces: list[Any]
    """The task, pickled separately so that it shares no argument with other steps."""
    sources: Mapping[Any, Any]
    """Maps the name of each input to the key of the step that produces it."""


class FusedSteps:
    """Callable like a Dask task, with the inputs of the first step."""

    def __init__(self, steps: list[_Step]) -> None:
        self._steps = steps

    @classmethod
    def of(cls, tasks: Iterable[tuple[Any, Any, Mapping[Any, Any]]]) -> FusedSteps | None:
        """Fuses `(key, task, sources)` steps. Returns `None` if a step has a future among its arguments, since steps
        might then share its value."""
        steps = []
        for key, task, sources in tasks:
            pieces, futures = call_format.pickle_arguments(task, None)
            if futures:
                return None
            steps.append(_Step(key, list(map(pickle.PickleBuffer, pieces)), sources))
        return cls(steps)

    def __call__(self, values: dict[Any, Any]) -> Any:
        outputs: dict[Any, Any] = {}
        thread = threading.get_ident()
        for step in self._steps:
            if outputs:
                values.update(_take(outputs, step.sources))
            task_keys.steps_by_thread[thread] = step.key
            try:
                outputs[step.key] = serialization.loads(step.pieces)[0](values)
            finally:
                task_keys.steps_by_thread.pop(thread, None)
            values.clear()
            if step is not self._steps[-1]:
                _isolate(outputs, step.key)
        return outputs.popitem()[1]


def _take(outputs: dict[Any, Any], sources: Mapping[Any, Any]) -> dict[Any, Any]:
    taken = {key: outputs.pop(key) for key in set(sources.values())}
    return {name: taken[key] for name, key in sources.items()}


def _isolate(outputs: dict[Any, Any], key: Any) -> None:
    """Sends an output through a pickle round trip. Only buffers that are referenced elsewhere are copied."""
    try:
        pieces = call_format.pickle_result(outputs[key])
    except TypeError:
        # Unfused tasks also pass an unpicklable result by reference.
        return
    del outputs[key]
    outputs[key] = serialization.loads([pieces[0], *map(_exclusive, pieces[1:])])


def _exclusive(buffer: Buffer) -> Buffer:
    """The buffer if nothing else refers to its memory, and otherwise a copy."""
    if (numpy := sys.modules.get("numpy")) is None:
        return bytearray(buffer)
    if array_pickles.is_exclusive(buffer):
        return buffer
    # NumPy asks for huge pages.
    return memoryview(numpy.frombuffer(buffer, "u1").copy())
