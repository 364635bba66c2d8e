"""Runs fused tasks of a graph as a single task. Each step sees the same values as it would unfused: its inputs are
what a pickle round trip gives, and share nothing mutable with anything else."""

from __future__ import annotations

import functools
import itertools
import pickle
import sys
import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from starling._protocol import (
    array_pickles,
    call_format,
    custom_serializers,
    fresh_lists,
    ownership,
    serialization,
    task_keys,
    unneeded,
)
from starling._protocol.main_thread import on_main, routed, routed_step, task_thread
from starling._protocol.wire import Buffer

_SMALL_BYTES_MAX: Final = 4096
"""The size up to which copying an array is faster than finding out whether it needs a copy."""

CallList: TypeAlias = tuple[Sequence[bytes], tuple[Any, ...], tuple[Any, ...], int]
"""A task as a list of calls, whose operands are registers. The first hold its inputs and variables. The items are:

1. the pieces of a pickled list of the mutable literals, which each task loads anew; empty if there are none;
2. the other registers' initial values;
3. the calls: the registers of the result, the function, the arguments, the keyword arguments as `(name, register)`, and
   those that are not needed afterwards;
4. the register of the task's result.
"""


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
        thread, report_step = task_thread(), task_keys.step_reporter()
        for step in self._steps:
            if report_step:
                report_step()
            if outputs:
                values.update(_take(outputs, step.sources))
            task_keys.steps_by_thread[thread] = step.key
            try:
                outputs[step.key] = _run_node(routed(_load(step.pieces)), values)
            except BaseException:
                task_keys.failed_steps[thread] = step.key
                raise
            finally:
                task_keys.steps_by_thread.pop(thread, None)
            values.clear()
            if step is not self._steps[-1]:
                _isolate(outputs, step.key)
        return outputs.popitem()[1]


def _run_node(node: Any, values: dict[Any, Any]) -> Any:
    if unneeded.tasks:
        unneeded.check()
    return node(values)


def run_template(
    steps: Sequence[tuple[Any, Any, Sequence[CallList]]], arguments: Sequence[Any], inputs: list[Any]
) -> Any:
    """Runs one task of a template.

    A step has the name in its key, the numbers of the steps whose outputs it takes, and a chain of call lists, each of
    which takes the result of the one before. The first step takes `inputs`. A step's item of `arguments` is a tuple of
    the rest of its key and the variables of each call list, or a list of the pieces of such a tuple's pickle.
    """
    outputs: dict[int, Any] = {}
    thread, step_keys = task_thread(), task_keys.steps_by_thread if len(steps) > 1 else {}
    report_step = len(steps) > 1 and task_keys.step_reporter()
    for number, ((name, sources, chain), argument) in enumerate(zip(steps, arguments, strict=True)):
        if report_step:
            report_step()
        index, *variables = _load(argument) if type(argument) is list else argument
        if sources is not None:
            inputs = [outputs[source] for source in sources]
            for source in sources:
                outputs.pop(source, None)
        step_keys[thread] = (name, *index)
        try:
            for call_list, values in zip(chain, variables, strict=True):
                inputs = [run_calls(call_list, values, inputs)]
        except BaseException:
            if len(steps) > 1:
                task_keys.failed_steps[thread] = (name, *index)
            raise
        finally:
            step_keys.pop(thread, None)
        outputs[number] = inputs.pop()
        if number < len(steps) - 1:
            _isolate(outputs, number)
    return outputs.popitem()[1]


class WiredStep(NamedTuple):
    """A step of `run_steps`. Its numbers count the values that the task begins with, and then each step's result."""

    run: Callable[[list[Any]], Any]
    """Takes the step's inputs, and may empty that list."""
    sources: Sequence[int]
    """The numbers of its inputs."""
    isolated: Sequence[int]
    """The inputs that the step may change, and that another step has made or takes too."""
    released: Sequence[int]
    """The inputs that no later step takes."""
    key: Any
    """The key of the task that its function sees. `None` if no function asks."""
    reads_source: bool = False
    """True if it reads from a source that may reuse its buffer, or share it with an unknown function."""
    settles: bool = False
    """True if its result must have the layout in which another task would get it."""


def run_steps(steps: Sequence[WiredStep], values: dict[int, Any], copied_bytes_max: float = _SMALL_BYTES_MAX) -> None:
    """Runs the steps of a batch or of branches, which may share inputs. Adds their results to `values`, and removes
    what they release. An array of up to `copied_bytes_max` is isolated by a copy, without a search for its owners."""
    first_result = len(values)
    thread = task_thread()
    report_step = task_keys.step_reporter()
    step = steps[0]
    try:
        for number, step in enumerate(steps, first_result):
            if report_step:
                report_step()
            if step.key is not None:
                task_keys.steps_by_thread[thread] = step.key
            if step.reads_source:
                for earlier in values.keys() & range(first_result, number):
                    values[earlier] = to_owned([values.pop(earlier)])
            values[number] = step.run(_take_inputs(values, step, copied_bytes_max))
            if step.reads_source and step is not steps[-1]:
                values[number] = to_owned([values.pop(number)])
            if step.settles and not _is_contiguous_array(values[number]):
                _isolate(values, number, copied_bytes_max)
    except BaseException:
        # Among branches, the key is that of the unknown function, which may take the blocks of several reads.
        task_keys.failed_steps[thread] = None if step.reads_source else step.key
        raise
    finally:
        task_keys.steps_by_thread.pop(thread, None)


def _take_inputs(values: dict[int, Any], step: WiredStep, copied_bytes_max: float) -> list[Any]:
    taken = {source: values[source] for source in step.sources}
    for source in step.released:
        del values[source]
    for source in step.isolated:
        _isolate(taken, source, copied_bytes_max)
    return [taken[source] for source in step.sources]


def _is_contiguous_array(value: Any) -> bool:
    return type(value) is getattr(sys.modules.get("numpy"), "ndarray", None) and value.flags.forc


class BranchStep(NamedTuple):
    """A step of `run_branches`, with the numbers of a `WiredStep`. It is sent as a plain tuple."""

    calls: CallList
    literal_count: int
    sources: tuple[int, ...]
    isolated: tuple[int, ...]
    released: tuple[int, ...]


def run_branches(steps: Sequence[tuple[Any, ...]], input_count: int, key: Any, *values: Any) -> Any:
    """Runs an unknown function with the known steps around it, under that function's key. The values are the task's
    inputs, followed by the literals of each step."""
    literals = iter(values[input_count:])
    wired = []
    for step in map(BranchStep._make, steps):
        own_literals = list(itertools.islice(literals, step.literal_count))
        run = functools.partial(run_calls, step.calls, own_literals)
        reads_source = any(map(_is_block_reader, own_literals))
        wired.append(WiredStep(run, step.sources, step.isolated, step.released, key, reads_source))
    results = dict(enumerate(values[:input_count]))
    run_steps(wired, results)
    return results.pop(input_count + len(steps) - 1)


def _is_block_reader(literal: object) -> bool:
    while type(literal) is functools.partial:
        literal = literal.func
    if type(literal) is not types.FunctionType:
        return False
    return literal.__module__ == "dask.array.core" and literal.__name__.startswith("getter")


def to_owned(holder: list[Any]) -> Any:
    """Takes the only item out of the list. Returns it, or a copy if something else could change it."""
    if ownership.own(holder):
        return holder.pop()
    outputs = {0: holder.pop()}
    _isolate(outputs, 0)
    return outputs.pop(0)


def run_calls(
    call_list: CallList,
    variables: Sequence[Any],
    values: list[Any],
    route: Callable[[Any], Any] | None = routed_step,
) -> Any:
    """Takes the inputs out of `values`, so that each is freed after its last use. `route` chooses the thread of each
    function. Without it, all run on this one."""
    pieces, initial, calls, result = call_list
    literals = _load([pieces[0], *map(bytearray, pieces[1:])]) if pieces else ()
    registers = [*values, *variables, *literals, *initial]
    values.clear()
    get = registers.__getitem__
    for output, function_register, args, kwargs, released in calls:
        function = get(function_register) if route is None else route(get(function_register))
        if unneeded.tasks:
            unneeded.check()
        if kwargs:
            registers[output] = function(*map(get, args), **{name: get(at) for name, at in kwargs})
        else:
            registers[output] = function(*map(get, args))
        for at in released:
            registers[at] = None
    return registers[result]


def _load(pieces: Sequence[Buffer]) -> Any:
    return on_main(serialization.loads)(pieces)[0]


def _take(outputs: dict[Any, Any], sources: Mapping[Any, Any]) -> dict[Any, Any]:
    taken = {key: outputs.pop(key) for key in set(sources.values())}
    return {name: taken[key] for name, key in sources.items()}


def _isolate(outputs: dict[Any, Any], key: Any, copied_bytes_max: float = _SMALL_BYTES_MAX) -> None:
    """Makes an output private. A fresh list stays as it is. Anything else goes through a pickle round trip, which
    copies only the buffers that are referenced elsewhere."""
    if type(outputs[key]) is list and fresh_lists.is_long_list(outputs[key]):
        outputs[key] = outputs[key].copy()
        if fresh_lists.has_fresh_items(outputs[key]):
            return
    if (copy := _copy_small(outputs[key], copied_bytes_max)) is not None:
        outputs[key] = copy
        return
    try:
        pieces = on_main(call_format.pickle_result)(outputs[key])
    except TypeError:
        # Unfused tasks also pass an unpicklable result by reference.
        return
    del outputs[key]
    outputs[key] = on_main(serialization.loads)([pieces[0], *map(_exclusive, pieces[1:])])


def _copy_small(value: Any, bytes_max: float) -> Any:
    """What a pickle round trip gives for a small array, or for a dict of some, as in a reduction. Otherwise `None`."""
    if (numpy := sys.modules.get("numpy")) is None or custom_serializers.is_used:
        return None

    def copy(item: Any) -> Any:
        if type(item) is not getattr(numpy, "ndarray", None) or item.nbytes > bytes_max:
            return None
        # A read-only array stays so if it is contiguous.
        is_plain = item.dtype.kind in "biufc" and item.dtype.isnative and (item.flags.writeable or not item.flags.forc)
        return item.copy("A") if is_plain else None

    if type(value) is not dict:
        return copy(value)
    copies = {}
    for name, item in value.items():
        if type(name) is not str or (copied := copy(item)) is None:
            return None
        copies[name] = copied
    # A pickle keeps two references to one array.
    return copies if len(set(map(id, value.values()))) == len(value) else None


def _exclusive(buffer: Buffer) -> Buffer:
    """The buffer if nothing else refers to its memory, and otherwise a copy."""
    if (numpy := sys.modules.get("numpy")) is None:
        return bytearray(buffer)
    if array_pickles.is_exclusive(buffer):
        return buffer
    # NumPy asks for huge pages.
    return memoryview(numpy.frombuffer(buffer, "u1").copy())
