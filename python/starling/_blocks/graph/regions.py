"""Groups tasks into *regions*, each of which is fused into one task.

Blocks that stay inside a region need not be stored or transferred. The grouping has two phases. In the diagrams,
brackets enclose one task.

First, each block is fused with its dependents if it is *aligned* with all of them. A block and a dependent are aligned
if the dependent takes no other block of that layer, and no other task of the dependent's layer takes the block. So
there are still as many parallel tasks as blocks::

    before                              after

    [read 0] -+-> [sum 0]               [read 0, sum 0, max 0]
              +-> [max 0]
    [read 1] -+-> [sum 1]               [read 1, sum 1, max 1]
              +-> [max 1]
    ...                                 ...

Second, the first levels of a tree reduction are fused with the regions of their partial results, as long as these
regions read little::

    before                              after

    [read 0, sum 0] -+-> [combine]      [read 0, sum 0, read 1, sum 1, combine]
    [read 1, sum 1] -+
    ...                                 ...

A region has at most one task with reads of unknown cost, so that slow reads stay parallel. The regions depend only on
the graph, and never on the size of the cluster, because they determine the order of floating-point sums.
"""

from __future__ import annotations

import dataclasses
import itertools
from typing import Final, NamedTuple

import numpy as np

from starling._blocks.graph.contraction import Contraction, RegionLimits
from starling._blocks.graph.forms import Form
from starling._blocks.graph.table import Edges, Mask, Numbers, TaskTable

_READ_ELEMENTS_MAX: Final = 32 * 1024 * 1024
"""The most elements that the fused branches of a region may read. In `float32`, this is Dask's default block size."""
_OUTPUTS_MIN: Final = 4
"""A region may always have this many results. It holds all its results at once, so more are allowed only if that many
blocks fit into twice `_READ_ELEMENTS_MAX`."""
_WIDTH_MIN: Final = 4
"""The branches of a layer with fewer tasks are not fused, so that they run in parallel."""
_REDUCING_REGIONS_MIN: Final = 256
"""A region that combines partial results reads at most the graph's elements divided by this number.

The number of regions determines the order of sums. So it must not depend on the cluster, and has to suffice for a large
cluster.
"""
_SPLIT_ELEMENTS_MIN: Final = 4_000_000
"""A region may still read this many elements for each of its results, since transferring a result costs almost as much
as reading that many."""
_REMOTE_SPLIT_ELEMENTS_MIN: Final = 8_000_000
"""Replaces `_SPLIT_ELEMENTS_MIN` for remote stores. A task sends its requests together, and each additional task has to
open its files again."""
_SMALL_GRAPH_REGIONS_MIN: Final = 8
"""Overrides the two minimums above, so that even a small graph keeps this number of regions."""
_ROUNDS_MAX: Final = 3


class Readers(NamedTuple):
    """What is known of the tasks that read from sources."""

    of_unknown_cost: list[int]
    are_mostly_remote: bool


@dataclasses.dataclass(frozen=True)
class _Tasks:
    """The tasks of the table, followed by the junctions that `_add_junctions` has added."""

    sources: list[tuple[int, ...]]
    edges: Edges
    forms: list[Form | None]
    layers: Numbers
    is_mergeable: Mask
    is_end: Mask
    order: list[int]
    """The tasks that have inputs, sorted by depth."""

    def count_uses(self) -> Numbers:
        return np.bincount(self.edges.sources, minlength=len(self.sources))


def find_regions(
    table: TaskTable, edges: Edges, is_mergeable: Mask, is_end: Mask, readers: Readers, block_elements: int
) -> list[list[int]]:
    """Returns the tasks of each region that has more than one.

    A task that `is_end` marks is not fused with its dependents. A block that a task generates counts as a read of
    `block_elements` elements.
    """
    if not is_mergeable.any():
        return []
    tasks = _add_junctions(_describe_tasks(table, edges, is_mergeable, is_end))
    # A task *gathers* if it takes several blocks of one layer. Those blocks are not aligned with any task.
    is_gathered = _are_repeated(tasks.edges.readers, tasks.layers[tasks.edges.sources])
    gathers = set(tasks.edges.readers[is_gathered].tolist())
    is_exported = _find_unaligned(tasks) | tasks.is_end
    is_exported[tasks.edges.sources[is_gathered]] = True
    calls, reads = _measure_tasks(tasks, block_elements)
    limits = RegionLimits(_READ_ELEMENTS_MAX, max(_OUTPUTS_MIN, 2 * _READ_ELEMENTS_MAX // max(1, block_elements)))

    # A block that has to leave its region anyway would keep the region's other results in memory. So each round starts
    # over, and excludes the blocks that the previous round could not fuse with all their dependents.
    for _ in range(_ROUNDS_MAX):
        regions = Contraction(tasks.sources, calls, reads, is_exported.tolist(), readers.of_unknown_cost)
        leaving = _align(regions, tasks, set(np.flatnonzero(~is_exported).tolist()), gathers, limits)
        if not leaving:
            break
        is_exported[list(leaving)] = True
    split_elements = _REMOTE_SPLIT_ELEMENTS_MIN if readers.are_mostly_remote else _SPLIT_ELEMENTS_MIN
    reads_max = _combined_reads_max(sum(reads), split_elements * regions.mean_outputs_of_readers())
    _combine_partials(regions, tasks, gathers, limits._replace(read_elements=reads_max))

    task_count = len(table)
    found = []
    for members in regions.members.values():
        # The numbers of the junctions follow those of the table.
        without_junctions = [task for task in members if task < task_count]
        if len(without_junctions) > 1 and _is_worth_fusing(table, without_junctions, is_exported):
            found.append(without_junctions)
    return found


def _combined_reads_max(total: int, split_elements: float) -> float:
    """The elements that a region with several partial results may read, in a graph that reads `total`."""
    share = max(total / _REDUCING_REGIONS_MIN, split_elements)
    return min(share, total / _SMALL_GRAPH_REGIONS_MIN, _READ_ELEMENTS_MAX)


def _is_worth_fusing(table: TaskTable, members: list[int], is_exported: Mask) -> bool:
    """False for a region with several results and no worthwhile native rule, such as one that only slices.

    Fusing would gain nothing there, and each result would need a task that copies it out.
    """
    return any(table.form_of(task).code.is_worthwhile for task in members) or bool(is_exported[members].sum() <= 1)


def _describe_tasks(table: TaskTable, edges: Edges, is_mergeable: Mask, is_end: Mask) -> _Tasks:
    layer_numbers = {layer: number for number, layer in enumerate(dict.fromkeys(table.layers))}
    layers = np.array([layer_numbers[layer] for layer in table.layers], np.intp)
    traversal = table.traverse()
    order = [task for task in traversal.order if table.sources[task]]
    order.sort(key=traversal.depths.__getitem__)
    return _Tasks(table.sources, edges, table.forms, layers, is_mergeable, is_end, order)


def _add_junctions(tasks: _Tasks) -> _Tasks:
    """Inserts a *junction* after each block of an unknown function that has several dependents, all mergeable.

    A junction is a placeholder for an identity task, and never runs. The dependents align with the junction, so they
    form one region, although the unknown function stays outside::

        before                  with the junction               after

        [f] -+-> [sum]          [f] -> junction -+-> [sum]      [f] -> [sum, max]
             +-> [max]                           +-> [max]
    """
    unknown = {form for form in set(tasks.forms) if form is not None and not form.code.preserves_inputs}
    if not unknown:
        return tasks
    count = len(tasks.sources)
    has_junction = np.array([form in unknown for form in tasks.forms], np.bool_)
    has_junction &= (tasks.count_uses() > 1) & ~tasks.is_end
    has_junction[tasks.edges.sources[~tasks.is_mergeable[tasks.edges.readers]]] = False
    junctions = {task: junction for junction, task in enumerate(np.flatnonzero(has_junction).tolist(), count)}
    if not junctions:
        return tasks
    sources = []
    for own in tasks.sources:
        sources.append(tuple([junctions.get(source, source) for source in own]) if own else ())
    for task in junctions:
        sources.append((task,))
    order = [junction for task, junction in junctions.items() if not sources[task]]
    for task in tasks.order:
        order.append(task)
        if task in junctions:
            order.append(junctions[task])
    return _Tasks(
        sources,
        Edges.of(sources),
        forms=[*tasks.forms, *[None] * len(junctions)],
        layers=np.concatenate([tasks.layers, tasks.layers[has_junction] + tasks.layers.max() + 1]),
        is_mergeable=np.pad(tasks.is_mergeable, (0, len(junctions)), constant_values=True),
        is_end=np.pad(tasks.is_end, (0, len(junctions))),
        order=order,
    )


def _are_repeated(first: Numbers, second: Numbers) -> Mask:
    """For each pair of numbers, whether it occurs several times."""
    # One number for each pair, since `unique` is slow on rows.
    pairs = first * (second.max(initial=0) + 1) + second
    _, positions, counts = np.unique(pairs, return_inverse=True, return_counts=True)
    return counts[positions] > 1


def _find_unaligned(tasks: _Tasks) -> Mask:
    """Marks the blocks that cannot be fused with their dependents. The caller adds the gathered blocks."""
    sources, readers = tasks.edges
    is_unaligned = ~tasks.is_mergeable
    is_unaligned[sources[~tasks.is_mergeable[readers]]] = True
    # Several tasks of one layer take the block.
    is_unaligned[sources[_are_repeated(sources, tasks.layers[readers])]] = True
    # In narrow layers, the branches are the only source of parallelism.
    is_narrow = np.bincount(tasks.layers)[tasks.layers] < _WIDTH_MIN
    is_branch = (np.bincount(readers)[readers] > 1) | (tasks.count_uses()[sources] > 1)
    is_unaligned[sources[is_narrow[sources] & is_narrow[readers] & is_branch]] = True
    return is_unaligned


def _measure_tasks(tasks: _Tasks, block_elements: int) -> tuple[list[int], list[int]]:
    """Returns the number of calls of each task, and the number of elements that each mergeable task reads."""
    calls: dict[Form | None, int] = {None: 0}
    reads: dict[Form | None, int] = {None: 0}
    for form in set(tasks.forms):
        if form is not None:
            calls[form] = len(form.code.instructions)
            reads[form] = form.read_elements + block_elements * form.code.generated_blocks
    read_elements = [reads[form] for form in tasks.forms]
    for task in np.flatnonzero(~tasks.is_mergeable).tolist():
        read_elements[task] = 0
    return [calls[form] for form in tasks.forms], read_elements


def _align(regions: Contraction, tasks: _Tasks, aligned: set[int], gathers: set[int], limits: RegionLimits) -> set[int]:
    """Fuses the aligned blocks with their dependents. Returns the blocks that another region still needs."""
    if not aligned:
        return set()
    layers = tasks.layers.tolist()

    def aligned_sources(task: int, source_regions: list[int]) -> list[int]:
        sources = tasks.sources[task]
        if aligned.isdisjoint(sources):
            return []
        if aligned.issuperset(sources):
            chosen = source_regions
        else:
            chosen = regions.regions_of([source for source in sources if source in aligned])
        members = regions.tasks_of([*chosen, task])
        # With one task of each layer, a region cannot spread along an axis, as it would for `x[1:] - x[:-1]`.
        member_layers = {layers[member] for member in members}
        return chosen if len(member_layers) == len(members) else []

    regions.contract(tasks.order, aligned_sources, gathers, limits)
    return aligned.intersection(itertools.chain.from_iterable(regions.inputs))


def _combine_partials(regions: Contraction, tasks: _Tasks, gathers: set[int], limits: RegionLimits) -> None:
    """Fuses each combining step of a reduction with the regions of its partial results, if only it needs them."""
    forms = [form for form in set(tasks.forms) if form is not None]
    combining = {form for form in forms if form.code.combines_partials or form.code.selects_from_concatenation}
    if not combining or not limits.read_elements:
        return
    is_mergeable = tasks.is_mergeable.tolist()
    is_private = (tasks.is_mergeable & ~tasks.is_end & (tasks.count_uses() == 1)).tolist()

    def partials_of(region: int, _source_regions: list[int]) -> list[int]:
        partials = tasks.sources[region]
        if tasks.forms[region] not in combining or not is_mergeable[region]:
            return []
        if not all(is_private[partial] for partial in partials):
            return []
        chosen = regions.regions_of(partials)
        if region in chosen:
            chosen.remove(region)
        # The size of a branch is known only from its reads, so a branch without reads is not fused.
        return chosen if all(regions.read_elements[branch] for branch in chosen) else []

    # If nothing was aligned, all levels are 0, and the stable sort keeps the order by depth.
    order = [region for region in regions.regions_of(tasks.order) if regions.inputs[region]]
    order.sort(key=regions.levels.__getitem__)
    regions.contract(order, partials_of, gathers, limits)
