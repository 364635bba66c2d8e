"""Several tasks of a graph that run as one. Each step gets the same values as it would as a task of its own: what
pickle makes of them, and nothing that anybody else can see."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from starling._protocol import array_pickles, call_format, serialization
from starling._protocol.wire import Buffer


class _Step(NamedTuple):
    key: Any
    pieces: list[Any]
    """The task in a pickle of its own, so that it shares no argument with other steps."""
    sources: Mapping[Any, Any]
    """For each name by which it takes an input, the key of the step that makes it."""


class FusedSteps:
    """Is called like a task of Dask, with the inputs of the first step."""

    def __init__(self, steps: list[_Step]) -> None:
        self._steps = steps

    @classmethod
    def of(cls, tasks: Iterable[tuple[Any, Any, Mapping[Any, Any]]]) -> FusedSteps | None:
        """Takes the key, the task and the sources of each step. `None` if one has a future among its arguments, whose
        value it might share with another."""
        steps = []
        for key, task, sources in tasks:
            pieces, futures = call_format.pickle_arguments(task, None)
            if futures:
                return None
            steps.append(_Step(key, list(map(pickle.PickleBuffer, pieces)), sources))
        return cls(steps)

    def __call__(self, values: dict[Any, Any]) -> Any:
        outputs: dict[Any, Any] = {}
        for step in self._steps:
            if outputs:
                values.update(_take(outputs, step.sources))
            outputs[step.key] = serialization.loads(step.pieces)[0](values)
            values.clear()
            if step is not self._steps[-1]:
                _isolate(outputs, step.key)
        return outputs.popitem()[1]


def _take(outputs: dict[Any, Any], sources: Mapping[Any, Any]) -> dict[Any, Any]:
    taken = {key: outputs.pop(key) for key in set(sources.values())}
    return {name: taken[key] for name, key in sources.items()}


def _isolate(outputs: dict[Any, Any], key: Any) -> None:
    """Replaces an output by its unpickled pickle. Only buffers that others can still reach are copied."""
    try:
        pieces = call_format.pickle_result(outputs[key])
    except TypeError:
        # Between tasks, too, such a result is passed as it is.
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
