"""Lowers collections with Dask 2025.4 and later, where each collection has an expression."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from dask._expr import FinalizeCompute, HLGExpr, _ExprSequence
from dask._task_spec import GraphNode, convert_legacy_graph
from dask.base import collections_to_expr
from dask.core import flatten
from dask.highlevelgraph import HighLevelGraph

from starling import _fallbacks
from starling._dask_compat.joins import UNKNOWN_FUNCTION, Join, may_join
from starling._dask_compat.known_functions import Access
from starling._dask_compat.lazy_lowering import lower_lazily
from starling._dask_compat.lowered import Laziness, Lowered, largest_block_bytes, map_keys
from starling._dask_compat.task_access import AccessFinder


def lower_expression(expression: Any, keys: Any, has_retries: bool, laziness: Laziness) -> Lowered:
    """The tasks of an optimized expression."""
    fused = expression
    fusion = _fallbacks.Attempt("the fusion of several DataFrames")
    with fusion:
        fused, keys = _fuse(expression, keys, has_retries)
    names, block_bytes = list(_layer_names(expression)), largest_block_bytes(expression)
    lowered = _materialize(fused, keys, laziness)
    fusion.report_failure()
    return lowered._replace(layer_names=names, expression=fused, block_bytes=block_bytes)


def lower_collections(
    collections: list[Any], optimize_graph: bool, finalize: bool, has_retries: bool, laziness: Laziness
) -> tuple[Lowered, list[Any]]:
    # Dask sorts the collections of an expression by their optimizers, and does not restore their order.
    by_optimizer: dict[Any, dict[int, Any]] = {}
    for position, collection in enumerate(collections):
        (expression,) = collections_to_expr([collection], optimize_graph).operands
        optimizer = expression.low_level_optimizer if isinstance(expression, HLGExpr) else None
        by_optimizer.setdefault((isinstance(expression, HLGExpr), optimizer), {})[position] = expression
    graph: dict[Any, GraphNode] = {}
    keys: list[Any] = [None] * len(collections)
    annotations: dict[str, dict[Any, Any]] = {}
    layer_names: list[Any] = []
    for expressions in by_optimizer.values():
        roots = list(expressions.values())
        if finalize:
            lowered = lower_expression(*optimize_results(roots), has_retries, laziness)
        else:
            optimized = _ExprSequence(*roots).optimize()
            lowered = _materialize(optimized, optimized.__dask_keys__(), laziness)._replace(expression=optimized)
        graph.update(lowered.graph)
        for position, collection_keys in zip(expressions, lowered.keys, strict=True):
            keys[position] = list(flatten([collection_keys]))
        for name, by_key in lowered.annotations.items():
            annotations.setdefault(name, {}).update(by_key)
        layer_names += (name for root in roots for name in _layer_names(root))
    # Only the expressions of frames describe their tasks.
    expression = lowered.expression if list(by_optimizer) == [(False, None)] else None
    block_bytes = max((largest_block_bytes(it) for roots in by_optimizer.values() for it in roots.values()), default=0)
    return Lowered(graph, keys, annotations, layer_names, expression, block_bytes), collections


def optimize_results(roots: list[Any]) -> tuple[Any, list[Any]]:
    """What `dask.compute` gives to a scheduler for these expressions: one expression, and the key of each result."""
    optimized = FinalizeCompute(_ExprSequence(*roots)).optimize()
    return optimized, list(flatten(optimized.__dask_keys__()))


def roots_of(finalize: Any) -> list[Any]:
    """The expressions of the collections in the `FinalizeCompute` of `dask.compute`. Empty for any other."""
    (operand, *_) = finalize.operands
    return list(operand.operands) if isinstance(operand, _ExprSequence) else []


def _materialize(expression: Any, keys: Any, laziness: Laziness) -> Lowered:
    # Each operand of this class has its own optimizer.
    is_sequence = type(expression).__name__ == "_HLGExprSequence"
    operands = expression.operands if is_sequence and laziness is not Laziness.NONE else ()
    try:
        graphs = [lower_lazily(operand, laziness) for operand in operands]
    except _fallbacks.DELIBERATE:
        raise
    except Exception as error:
        failure = _fallbacks.Failure.of("lazy lowering", error)
    else:
        return _expand_others(expression, keys, graphs)
    # If Dask cannot expand the graph either, there is only its error.
    lowered = _expand(expression, keys)
    failure.report()
    return lowered


def _expand_others(expression: Any, keys: Any, graphs: list[dict[Any, GraphNode] | None]) -> Lowered:
    """`graphs` has the tasks of those operands that have been lowered lazily."""
    large = [graph for graph in graphs if graph is not None]
    if not large:
        return _expand(expression, keys)
    if others := [operand for operand, graph in zip(expression.operands, graphs, strict=True) if graph is None]:
        lowered = _expand(type(expression)(*others), keys)
        large.append(dict(lowered.graph))
    for graph in large[1:]:
        large[0].update(graph)
    return Lowered(large[0], keys, lowered.annotations if others else {}, [])


def _expand(expression: Any, keys: Any) -> Lowered:
    annotations = expression.__dask_annotations__() if hasattr(expression, "__dask_annotations__") else None
    return Lowered(convert_legacy_graph(expression.__dask_graph__()), keys, annotations or {}, [])


def _may_fuse_steps(expression: Any, has_retries: bool) -> bool:
    """Blockwise fusion joins all operations of a partition or none, so the two least known decide."""
    if may_join(UNKNOWN_FUNCTION, UNKNOWN_FUNCTION, Join.CHAIN, has_retries):
        return True
    finder = AccessFinder()
    return sum(finder.of_value(step.operands) >= Access.UNKNOWN for step in expression.walk()) <= 1


def _fuse(expression: Any, keys: Any, has_retries: bool) -> tuple[Any, Any]:
    """Applies blockwise fusion to a sequence of expressions, which Dask does only for a single frame. The keys
    change."""
    frames = sys.modules.get("dask.dataframe.dask_expr._expr")
    if frames is None or type(expression) is not _ExprSequence:
        return expression, keys
    if not _may_fuse_steps(expression, has_retries):
        return expression, keys
    # Fuse all at once, or shared operations would be duplicated for each result.
    fused = frames.optimize_blockwise_fusion(expression)
    before = list(flatten(expression.__dask_keys__()))
    after = list(flatten(fused.__dask_keys__()))
    if len(before) != len(after):
        return expression, keys
    renamed = dict(zip(before, after, strict=True))
    return fused, map_keys(keys, lambda key: renamed.get(key, key))


def _layer_names(expression: Any) -> Iterator[Any]:
    if isinstance(expression, HighLevelGraph):
        yield from expression.layers
    elif isinstance(expression, (_ExprSequence, FinalizeCompute, HLGExpr)):
        for operand in expression.operands:
            yield from _layer_names(operand)
