"""Describes what runs inside the tasks of arrays, for `starling.explain`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from dask.core import flatten
from dask.utils import funcname

from starling._blocks.chunks.zarr_arrays import ZarrChunks
from starling._blocks.decline import Declined, require
from starling._blocks.engine.library import TYPES
from starling._blocks.graph.code import Compiler, Step
from starling._blocks.graph.purity import parts_of
from starling._blocks.graph.rewriting import Rewriter, compile_tasks
from starling._blocks.rules import groups, storage
from starling._blocks.rules.table import is_worthwhile, rule_of
from starling._blocks.settings import why_not_applied
from starling._dask_compat import block_functions, graphs
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.culling import needed_nodes
from starling._graph.graph import TaskGraph, layer_of

_NATIVE: Final = "native"
_UNKNOWN: Final = "runs as it is, in a task of its own: Starling does not know the function"
_SILENT: Final = ("dask.finalize", "dask.identity_cast", "dask.to_container")


def explain(collections: Sequence[Any]) -> str:
    lowered, _ = graphs.lower_collections(list(collections), optimize_graph=True, finalize=False)
    graph = TaskGraph(lowered.graph, dict.fromkeys(flatten([lowered.keys])))
    graph.nodes, graph.outputs = needed_nodes(graph), set(map(graph.resolve, graph.wanted))
    if reason := why_not_applied(lowered.block_bytes, len(graph.nodes)):
        return f"Python: everything\n  reason: {reason}"
    steps = dict(compile_tasks(graph, Compiler()))
    examples = {(layer_of(key), step.code): step for key, step in steps.items()}
    widths = Counter((layer_of(key), step.code) for key, step in steps.items())
    calls: dict[str, Counter[str]] = {_NATIVE: Counter()}
    for layer, step in examples.items():
        for name, verdict in _judge_step(step, graph):
            calls.setdefault(verdict, Counter())[name] += widths[layer]
    regions = Rewriter(graph, steps, 1, compares=False).regions
    lines = [f"{len(steps):,} tasks of blocks run as {len(steps) - sum(len(it) - 1 for it in regions):,}"]
    for verdict, counts in calls.items():
        lines += [f"{verdict}:", *(f"  {name} ({count:,})" for name, count in counts.most_common())] if counts else []
    metas = (getattr(it, "dtype", None) for it in collections)
    if unknown := sorted({str(dtype) for dtype in metas if dtype is not None and dtype not in TYPES}):
        lines.append(f"NumPy runs the steps on {', '.join(unknown)}: only real numbers and booleans are native")
    return "\n".join(lines)


def _judge_step(step: Step, graph: TaskGraph) -> Iterator[tuple[str, str]]:
    """The name and the verdict of each function that a task calls."""
    inputs = (getattr(unwrap_copy(graph.nodes.get(key)), "value", None) for key in step.inputs)
    values = [*inputs, *step.literals, *[None] * len(step.code.instructions)]
    for instruction in step.code.instructions:
        function, *arguments = (values[at] for at in instruction.operands)
        if not instruction.is_pure and instruction.name != "dask.load_store_chunk":
            yield funcname(function), _UNKNOWN
            continue
        for part, _, keywords in parts_of(function):
            name = block_functions.name_of(part)
            if is_worthwhile(part):
                yield funcname(part).lstrip("_"), _judge_rule(part, arguments, keywords)
            elif rule_of(part) is None and name not in _SILENT:
                yield funcname(part).lstrip("_"), "runs as it is, among the native steps"


def _judge_rule(function: Any, arguments: list[Any], keywords: Any) -> str:
    name = str(block_functions.name_of(function))
    try:
        require(not (reason := block_functions.why_unknown(name.partition(".")[0])), str(reason))
        if name.startswith("dask.getter"):
            chunks, selection, _ = storage.plan_read(*arguments)
            chunks.check_read(selection)
        elif name == "dask.load_store_chunk":
            ZarrChunks(arguments[1])
        elif name == "flox.chunk_reduce":
            groups.check_aggregations(keywords["func"])
        elif name == "flox.reduce_blockwise":
            groups.check_aggregations(keywords["agg"].numpy)
    except Declined as declined:
        return f"runs as it is, since {declined}"
    return _NATIVE
