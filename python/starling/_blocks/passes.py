"""The pass that fast blocks add to `_graph/pipeline.py`. This module imports no NumPy."""

from __future__ import annotations

from starling._blocks import settings
from starling._graph.fusion import fusible_keys
from starling._graph.graph import TaskGraph
from starling._graph.target import Target
from starling._settings.native import Mode, read_settings


def rewrite_blocks(graph: TaskGraph, target: Target) -> None:
    """Fuses the tasks of arrays, and lets their workers apply the rules."""
    if graph.block_bytes and not settings.why_not_applied(graph.block_bytes, len(graph.nodes)):
        from starling._blocks.graph.rewriting import Rewriter

        fusible = () if graph.saver.observes_tasks else fusible_keys(graph, target)
        compares = read_settings().mode is Mode.COMPARE
        Rewriter(graph, fusible, settings.elements_min(), compares, target.expected_threads).rewrite()
