"""Describes what would run inside the tasks of arrays."""

from __future__ import annotations

import operator
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
from dask.core import flatten

from starling import _fallbacks
from starling._blocks import settings
from starling._blocks.engine.lazy import Lazy
from starling._blocks.explain.stand_ins import UNKNOWN, PersistedBlocks, stand_in_for
from starling._blocks.explain.trials import TrialFinding, Trials, TrialVerdict
from starling._blocks.graph.forms import Compiler
from starling._blocks.graph.ordering import order_region
from starling._blocks.graph.planning import FusionPlan, plan_fusion
from starling._blocks.passes import may_have_symmetric_product
from starling._blocks.symmetric_products import mirror_partial_sums
from starling._core import journal_hooks
from starling._dask_compat import graphs
from starling._dask_compat.array_layers import find_arrays, merge_layers
from starling._dask_compat.exchange import collect_cuts, select_bundle
from starling._dask_compat.expression_arrays import has_expression_array
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.culling import needed_nodes
from starling._graph.fusion import is_fusion_active
from starling._graph.graph import Key, TaskGraph

_EXPRESSION_ARRAYS: Final = (
    "arrays of dask-array and of Dask's array.query-planning cannot use the native array kernels"
)


def explain(collections: Sequence[Any]) -> str:
    lowered, _ = graphs.lower_collections(list(collections), optimize_graph=True, finalize=False)
    if not lowered.block_bytes and has_expression_array(lowered.expression):
        return f"Python: everything\n  reason: {_EXPRESSION_ARRAYS}"
    graph = TaskGraph(lowered.graph, dict.fromkeys(flatten([lowered.keys])), block_bytes=lowered.block_bytes)
    graph.nodes = needed_nodes(graph)
    graph.outputs = set(map(graph.resolve, graph.wanted))
    reason = settings.why_not_applied(lowered.block_bytes)
    if reason:
        return f"Python: everything\n  reason: {reason}"
    fusible = {key for key in graph.nodes if type(key) is tuple} if is_fusion_active() else set()
    graph.arrays = find_arrays(merge_layers(collections))
    if may_have_symmetric_product(graph) and journal_hooks.of_program() is journal_hooks.NO_JOURNAL:
        with _fallbacks.optional("the pass mirror_products"):
            mirror_partial_sums(graph, fusible)
    plan = plan_fusion(graph, fusible, Compiler())
    # Zeros cause warnings that the real blocks would not.
    with warnings.catch_warnings(), np.errstate(all="ignore"):
        warnings.simplefilter("ignore")
        findings = _try_tasks(graph, plan, PersistedBlocks(collections))
    step_count = len(plan.table) - plan.table.forms.count(None)
    given_count = step_count - plan.hoisted_count
    fused_count = step_count - int(plan.is_merged.sum()) + len(plan.regions)
    return "\n".join([f"{given_count:,} tasks of blocks run as {fused_count:,}", *_format(findings)])


def _try_tasks(graph: TaskGraph, plan: FusionPlan, persisted: PersistedBlocks) -> Counter[TrialFinding]:
    trials = Trials(settings.elements_min())
    results: dict[Key, object] = {}

    def value_of(key: Key) -> object:
        if key not in results:
            node = unwrap_copy(graph.nodes.get(key))
            results[key] = stand_in_for(node.value) if isinstance(node, graphs.DataNode) else persisted.stand_in(key)
        return results[key]

    table = plan.table
    # Depth first, so that the later layers are reached before the limit on trials.
    for task in order_region(table.sources, table.wanted):
        key = table.keys[task]
        form = table.forms[task]
        if isinstance(unwrap_copy(graph.nodes.get(key)), graphs.DataNode):
            continue
        if form is None:
            results[key] = _pass_pieces(graph, key, value_of)
            continue
        registers = [*map(value_of, map(table.key_of, table.inputs[task])), *table.literals_of(task)]
        for call in form.code.calls:
            registers.append(trials.judge(call, registers, bool(plan.is_program[task])))
        result = registers[form.code.results[0]]
        # A block is computed when it leaves its task.
        results[key] = stand_in_for(result) if type(result) is Lazy and plan.is_exported[task] else result
    return trials.findings


def _pass_pieces(graph: TaskGraph, key: Key, value_of: Callable[[Key], object]) -> object:
    """The result of a task that is no step. It is known for those of an exchange, which only select from lists."""
    node = graph.nodes[key]
    if getattr(node, "func", None) not in (collect_cuts, select_bundle, operator.getitem) or not node.block_fusion:
        return UNKNOWN
    values = {name: value_of(graph.resolve(name)) for name in node.dependencies}
    return node(values) if all(isinstance(value, (list, tuple)) for value in values.values()) else UNKNOWN


def _format(findings: Counter[TrialFinding]) -> list[str]:
    sections: dict[tuple[TrialVerdict, str], list[str]] = defaultdict(list)
    for finding, count in findings.most_common():
        sections[finding.verdict, finding.reason].append(f"  {finding.function} ({count:,})")
    lines = []
    for (verdict, reason), entries in sorted(sections.items()):
        lines += [_heading(verdict, reason), *entries]
    return lines


def _heading(verdict: TrialVerdict, reason: str) -> str:
    if verdict is TrialVerdict.DECLINED:
        return f"runs as it is, since {reason}:"
    if verdict is TrialVerdict.UNDECIDED:
        return f"only the run can tell, because {reason}:"
    return f"native, unless the run finds that {reason}:" if reason else "native:"
