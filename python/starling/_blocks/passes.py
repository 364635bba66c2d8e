"""The passes of fast blocks, which `_passes.py` lists. This module imports no NumPy."""

from __future__ import annotations

import importlib
from typing import Final

from starling._blocks import settings
from starling._dask_compat.known_functions import register_with_numpy
from starling._declines import OBSERVED_BY_JOURNAL, note_decline
from starling._graph.fusion import fusible_keys
from starling._graph.graph import TaskGraph
from starling._graph.target import TargetCluster
from starling._settings.native import Mode, read_settings

_JOINED_BYTES_PER_TASK: Final = 1024
"""Joining takes the client a while for each task, so small blocks are joined only in small graphs."""
_ALWAYS_JOINED_BYTES: Final = 1024 * 1024
"""Passing such a block between tasks costs more than joining them, however many there are."""

# Other passes read these records too, also for a graph that gets no fast blocks.
register_with_numpy(lambda: importlib.import_module("starling._blocks.rules"))


def mirror_products(graph: TaskGraph, target: TargetCluster) -> None:
    """Derives the blocks below the diagonal of a symmetric product from those above it."""
    if not may_have_symmetric_product(graph):
        return
    if graph.saver.observes_tasks or graph.checkpoints or graph.retained or graph.earlier:
        note_decline("a journal or a stage of a shuffle refers to the original tasks")
    elif reason := settings.why_not_applied(graph.block_bytes):
        note_decline(reason)
    else:
        from starling._blocks.symmetric_products import mirror_partial_sums

        mirror_partial_sums(graph, fusible_keys(graph, target))


def may_have_symmetric_product(graph: TaskGraph) -> bool:
    operations = {str(name).partition("-")[0] for name in graph.arrays}
    return "transpose" in operations and not operations.isdisjoint(("matmul", "tensordot"))


def rewrite_blocks(graph: TaskGraph, target: TargetCluster) -> None:
    """Fuses the tasks of arrays, lets their workers apply the rules, and batches those that are still small."""
    if not graph.block_bytes:
        return
    reason = settings.why_not_applied(graph.block_bytes)
    if reason:
        note_decline(reason)
    applies_rules = not reason
    if not applies_rules and not _may_batch(graph):
        return
    from starling._blocks.graph.forms import Compiler

    compiler = Compiler()
    if applies_rules:
        from starling._blocks.graph.planning import plan_fusion
        from starling._blocks.graph.rewriting import Rewriter

        fusible = set() if graph.saver.observes_tasks else fusible_keys(graph, target)
        plan = plan_fusion(graph, fusible, compiler)
        compares = read_settings().mode is Mode.COMPARE
        Rewriter(graph, plan, settings.elements_min(), compares).rewrite()
    if _may_batch(graph):
        from starling._blocks.batches.rewriting import batch_small_tasks

        batch_small_tasks(graph, target, compiler)


def _may_batch(graph: TaskGraph) -> bool:
    is_large = len(graph.nodes) >= settings.MANY_TASKS_MIN
    return is_large and not graph.saver.observes_tasks and settings.allows_batches()


def join_unknown(graph: TaskGraph, target: TargetCluster) -> None:
    """Runs the known steps before and after an unknown function in its task."""
    if not graph.block_bytes:
        return
    reason = OBSERVED_BY_JOURNAL if graph.saver.observes_tasks else settings.why_not_applied(graph.block_bytes)
    if reason:
        note_decline(reason)
        return
    bytes_min = min(_JOINED_BYTES_PER_TASK * len(graph.nodes), _ALWAYS_JOINED_BYTES)
    if settings.elements_min() == 1 or graph.block_bytes >= bytes_min:
        from starling._blocks.unknown.joining import join_neighbors

        join_neighbors(graph, target)
    else:
        note_decline("the blocks are too small for a graph with so many tasks")
