"""Joins tasks that read a block each from an object store, so that the later reads are fetched ahead.

A reduction gets that by combining its branches. This is for the last tasks of a job, whose results are all gathered at
once. Others would have to keep their results until a dependent is ready.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Final

from starling._blocks.graph.code import Step
from starling._blocks.rules import storage
from starling._graph.graph import Key, TaskGraph, layer_of

_BATCH_MAX: Final = 4
_BATCH_BYTES_MAX: Final = 128 * 1024 * 1024
_BATCHES_PER_THREAD_MIN: Final = 8


def batch_remote_reads(
    graph: TaskGraph,
    regions: list[list[Key]],
    inputs: Mapping[Key, Sequence[Key]],
    steps: Mapping[Key, Step],
    outcomes: Mapping[Key, int],
    count_threads: Callable[[], int],
) -> list[list[Key]]:
    """Returns the new regions. `steps` has the tasks that may join others. Unlike a combined reduction, a batch has the
    bits of its tasks, so its size may depend on the cluster."""
    in_regions = set(itertools.chain.from_iterable(regions))
    single_tasks = [[key] for key in steps if key not in in_regions]
    candidates = _select_remote(graph, regions + single_tasks, steps)
    if not candidates:
        return regions
    batches = []
    for similar in _group_similar(candidates, inputs, outcomes):
        read_count = sum(len(steps[key].code.reads) for key in similar[0])
        size = _choose_size(len(similar), graph.block_bytes * max(1, read_count), count_threads)
        if size > 1:
            for start in range(0, len(similar), size):
                batches.append(list(itertools.chain.from_iterable(similar[start : start + size])))
    batched = set(itertools.chain.from_iterable(batches))
    unchanged = [keys for keys in regions if keys[0] not in batched]
    return unchanged + [keys for keys in batches if len(keys) > 1]


def _choose_size(task_count: int, task_bytes: int, count_threads: Callable[[], int]) -> int:
    size_for_one_thread = task_count // _BATCHES_PER_THREAD_MIN
    size = min(_BATCH_MAX, _BATCH_BYTES_MAX // task_bytes, size_for_one_thread)
    if size <= 1:
        # This spares a request to the cluster.
        return 1
    return min(size, size_for_one_thread // count_threads())


def _select_remote(graph: TaskGraph, candidates: list[list[Key]], steps: Mapping[Key, Step]) -> list[list[Key]]:
    """One candidate decides for all that end in its layer."""
    examples = {layer_of(keys[-1]): keys for keys in candidates}
    remote_layers = set()
    for layer, keys in examples.items():
        if any(_reads_remotely(graph, steps[key]) for key in keys):
            remote_layers.add(layer)
    return [keys for keys in candidates if layer_of(keys[-1]) in remote_layers]


def _reads_remotely(graph: TaskGraph, step: Step) -> bool:
    values = step.known_values(graph)
    for read in step.code.reads:
        has_known_arguments = not read.keywords and max(read.operands) < step.code.value_count
        if has_known_arguments and storage.is_remote(*(values[register] for register in read.operands[1:])):
            return True
    return False


def _group_similar(
    candidates: list[list[Key]], inputs: Mapping[Key, Sequence[Key]], outcomes: Mapping[Key, int]
) -> Collection[list[list[Key]]]:
    """Those of a group have the same inputs, dependents and futures. So none of them depends on another."""
    dependents: dict[Key, list[Key]] = defaultdict(list)
    for key, sources in inputs.items():
        for source in sources:
            dependents[source].append(key)
    groups: dict[Hashable, list[list[Key]]] = defaultdict(list)
    for keys in candidates:
        before = _find_neighbours(keys, inputs)
        after = _find_neighbours(keys, dependents)
        groups[layer_of(keys[-1]), before, after, outcomes.get(keys[-1])].append(keys)
    return groups.values()


def _find_neighbours(keys: list[Key], edges: Mapping[Key, Sequence[Key]]) -> frozenset[Key]:
    return frozenset(itertools.chain.from_iterable(edges[key] for key in keys)).difference(keys)
