"""Joins tasks that read a block each from an object store, so that the later reads are fetched ahead.

A reduction gets that by combining its branches. This is for the last tasks of a job, such as those of `to_zarr`, whose
results are all needed at once. Others would have to keep their results until a dependent is ready.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from starling._blocks.graph.code import Step
from starling._blocks.rules import storage
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.graph import Key, TaskGraph

_BATCH_MAX: Final = 4
_BATCH_BYTES_MAX: Final = 128 * 1024 * 1024
_BATCHES_PER_THREAD_MIN: Final = 8


def batch_remote_reads(
    graph: TaskGraph,
    regions: list[list[Key]],
    inputs: Mapping[Key, Sequence[Key]],
    steps: Mapping[Key, Step],
    count_threads: Callable[[], int],
) -> list[list[Key]]:
    """Returns the new regions. `steps` has the tasks that may join others. Unlike a combined reduction, a batch has the
    bits of its tasks, so its size may depend on the cluster."""
    in_regions = {key for keys in regions for key in keys}
    candidates = [*regions, *([key] for key in steps if key not in in_regions)]
    examples = {keys[-1][0]: keys for keys in candidates}
    remote = {layer for layer, keys in examples.items() if _reads_remotely(graph, [steps[key] for key in keys])}
    if not remote:
        return regions
    batches = []
    for similar in _group_similar([keys for keys in candidates if keys[-1][0] in remote], inputs):
        nbytes = graph.block_bytes * max(1, sum(_count_reads(steps[key]) for key in similar[0]))
        size = min(_BATCH_MAX, _BATCH_BYTES_MAX // nbytes, len(similar) // _BATCHES_PER_THREAD_MIN)
        if size > 1 and (size := min(size, len(similar) // _BATCHES_PER_THREAD_MIN // count_threads())) > 1:
            batches += [[it for keys in similar[at : at + size] for it in keys] for at in range(0, len(similar), size)]
    batched = {key for keys in batches for key in keys}
    return [*(keys for keys in regions if keys[0] not in batched), *(keys for keys in batches if len(keys) > 1)]


def _group_similar(candidates: list[list[Key]], inputs: Mapping[Key, Sequence[Key]]) -> Collection[list[list[Key]]]:
    """Those of a group have the same inputs and the same dependents, so none of them depends on another."""
    dependents: dict[Key, set[Key]] = {key: set() for keys in candidates for key in keys}
    for key, sources in inputs.items():
        for source in dependents.keys() & sources:
            dependents[source].add(key)
    groups: dict[Any, list[list[Key]]] = {}
    for keys in candidates:
        before, after = (frozenset(it for key in keys for it in own[key]) - {*keys} for own in (inputs, dependents))
        groups.setdefault((keys[-1][0], before, after), []).append(keys)
    return groups.values()


def _count_reads(step: Step) -> int:
    return sum(it.name.startswith("dask.getter") for it in step.code.instructions)


def _reads_remotely(graph: TaskGraph, steps: list[Step]) -> bool:
    return any(storage.is_remote(*arguments) for step in steps for arguments in _arguments_of_reads(graph, step))


def _arguments_of_reads(graph: TaskGraph, step: Step) -> Iterator[list[Any]]:
    values = [*(getattr(unwrap_copy(graph.nodes.get(key)), "value", None) for key in step.inputs), *step.literals]
    for operands, keywords, name, *_ in step.code.instructions:
        if name.startswith("dask.getter") and not keywords and max(operands) < len(values):
            yield [values[at] for at in operands[1:]]
