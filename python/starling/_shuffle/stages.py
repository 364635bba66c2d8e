"""Submits a graph in stages, so that its later tasks can be chosen from the results of earlier ones.

Only shuffles of data frames need this, and `frames/planning.py` chooses their tasks. No task runs twice: the client
retains the outputs that later stages need.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import sys
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from starling._computations.entry_points import earlier_stage
from starling._core import source_changes
from starling._core.deferral import Deferral
from starling._core.task import FINISHED
from starling._core.task import Task as ClusterTask
from starling._dask_compat.exchange import bundle_of
from starling._dask_compat.graphs import Alias, DataNode, GraphNode, Task, dependents_of, reachable
from starling._fallbacks import DELIBERATE, Failure
from starling._graph import repetition
from starling._graph.culling import cull_tasks
from starling._graph.deferred_tasks import can_defer, defer
from starling._graph.graph import Key, TaskGraph
from starling._graph.lookup import look_up_futures
from starling._graph.splitting import selection_of, split_outputs
from starling._graph.submitting import register_keys
from starling._graph.target import TargetCluster
from starling._graph.writes import writing_keys
from starling._shuffle.exchanges import find_exchanges
from starling.errors import OptimizationWarning
from starling.future import Future, wait_for

if TYPE_CHECKING:
    from starling._shuffle.frames.planning import Capacity, ShufflePlanner

SubmitGraph: TypeAlias = Callable[[TaskGraph], dict[Key, Future]]


class Staging(enum.Enum):
    """Who waits for the results of earlier stages."""

    NONE = enum.auto()
    """Nobody waits, so the graph is submitted at once."""
    BLOCKING = enum.auto()
    """The calling thread waits."""
    DEFERRED = enum.auto()
    """Another thread waits, if that is safe. The caller gets futures at once."""


def submit_in_stages(
    graph: TaskGraph, target: TargetCluster, submit: SubmitGraph, expression: Any, staging: Staging
) -> dict[Key, Future]:
    """Like `submit(graph)`, but adapts the graph's shuffles to their data.

    `expression` is the optimized expression of Dask from which the graph was built, or None.
    """
    actors = graph.options.get("actors")
    has_actors = actors is not None and actors is not False
    # Only that module builds the tasks of shuffles. Without it, a program need not import pandas for the planner.
    if "starling._shuffle.frames.tasks" not in sys.modules or has_actors:
        return submit(graph)
    from starling._shuffle.frames import planning

    if not planning.has_shuffles(graph.nodes):
        return submit(graph)
    is_deferred = False
    try:
        staged_graph = StagedGraph(graph, target, submit, can_wait=staging is not Staging.NONE)
        planner = None
        with staged_graph.recovering_from_planner():
            planner = planning.ShufflePlanner(staged_graph, expression, lambda: _find_capacity(target))
            if staging is Staging.BLOCKING:
                planner.run()
        if staging is Staging.DEFERRED and planner is not None:
            futures = staged_graph.defer(planner)
            if futures:
                is_deferred = True
                return futures
        futures = submit(graph)
        staged_graph.report_planner_failure()
        return futures
    finally:
        if not is_deferred:
            _drop_tasks(graph)


def _drop_tasks(graph: TaskGraph) -> None:
    """Drops the graph's references to tasks on the cluster.

    The traceback of an error refers to the graph, and would otherwise keep these tasks running.
    """
    graph.earlier.clear()
    graph.existing.clear()
    graph.scattered.clear()


def _find_capacity(target: TargetCluster) -> Capacity:
    """Asks the scheduler for the threads and the memory of the current workers."""
    from starling._shuffle.frames.planning import Capacity

    workers = target.session.rpc_in_slot("workers")
    threads = sum(worker["nthreads"] for worker in workers)
    task_bytes = target.task_memory_limits(workers)
    if not task_bytes:
        return Capacity(threads, task_bytes=(), thread_bytes=0)
    thread_bytes = min(worker["memory_limit"] // max(1, worker["nthreads"]) for worker in workers)
    announced_bytes = max(worker["memory_limit"] for worker in workers)
    return Capacity(threads, task_bytes, thread_bytes, announced_bytes)


class StagedGraph:
    """A graph of which some tasks can be computed first, and the others can then still be replaced.

    It updates the `TaskGraph` in place. The tasks that have been submitted and are still needed are in `graph.earlier`.
    """

    def __init__(self, graph: TaskGraph, target: TargetCluster, submit: SubmitGraph, can_wait: bool) -> None:
        self._graph = graph
        self._target = target
        self._submit = submit
        # The original mapping may be the caller's, and must not change.
        self._nodes = dict(graph.nodes)
        graph.nodes = self._nodes
        self.can_wait = can_wait
        """False if nobody can wait for results, so that :meth:`compute` must not be called."""
        self._has_results = False
        """True once the client has asked for the results of a stage."""
        self._has_failed_task = False
        """True if the results of a stage have raised an error."""
        self._complete_nodes: Mapping[Key, GraphNode] = {}
        """A copy of the nodes from the last time at which the planner was not halfway through a rewrite."""
        self._planner_failure: Failure | None = None
        # Futures that the graph refers to are treated like the tasks of an earlier stage.
        look_up_futures(graph, target)
        graph.earlier = graph.existing
        graph.existing = {}

    def pending_nodes(self) -> Mapping[Key, GraphNode]:
        """Returns the nodes that are needed, and have not been submitted."""
        return self._cull_graph(self._graph.wanted).nodes

    def update(self, nodes: Mapping[Key, GraphNode]) -> None:
        """Adds or replaces nodes."""
        self._nodes.update(nodes)

    @contextlib.contextmanager
    def recovering_from_planner(self) -> Iterator[None]:
        """Leaves a graph that can be submitted, also after an error of the block.

        The planner's own error ends the block, and is kept. The error of a task is raised, and so is a deliberate one.
        """
        self._complete_nodes = dict(self._nodes)
        try:
            yield
        except Exception as error:
            # The planner may have replaced only some of a shuffle's tasks.
            self._nodes.clear()
            self._nodes.update(self._complete_nodes)
            if self._has_failed_task or isinstance(error, DELIBERATE):
                raise
            self._planner_failure = Failure.of("the planning of shuffles", error)

    def report_planner_failure(self) -> None:
        """Follows the graph's submission, which shows that no task was at fault, such as one that cannot be pickled."""
        if self._planner_failure is not None:
            self._planner_failure.report()

    @earlier_stage()
    def compute(self, tasks: Sequence[Task], held_back: Collection[Key] | None = None) -> list[Any]:
        """Submits these new tasks with all that they need, and returns their results.

        If `held_back` is given, other users of the same inputs are submitted too, except for these keys and their
        dependents.
        """
        self.update({task.key: task for task in tasks})
        self._complete_nodes = dict(self._nodes)
        futures = self._submit_stage([task.key for task in tasks], held_back)
        self._has_results = True
        try:
            results: list[Any] = self._target.client.gather(futures, asynchronous=False)  # type: ignore[attr-defined]
            return results
        except Exception:
            self._has_failed_task = True
            raise
        finally:
            for future in futures:
                future.release()

    def defer(self, planner: ShufflePlanner) -> dict[Key, Future] | None:
        """Returns the graph's futures at once, and runs the planner on another thread.

        Returns None without submitting anything if the planner needs no results, if the tasks cannot be pickled later,
        or if a source may change.
        """
        from starling._graph.snapshot import may_have_user_functions, snapshot

        graph = self._graph
        # The tasks of slices are built later, when the variables that a user's function reads may have changed.
        planner.drop_regions(may_have_user_functions)
        replaceable = planner.replaceable_keys()
        if not replaceable or not can_defer(self._target.client):  # type: ignore[arg-type]
            return None
        nodes = self.pending_nodes()
        waiting = reachable(replaceable, dependents_of(nodes))
        # These inputs are held from now on, since the program may drop their futures before the thread submits.
        input_keys = _all_dependencies(nodes.values()) - nodes.keys() - graph.earlier.keys()
        input_tasks = self._target.session.find_all(input_keys)
        early_keys = [key for key in graph.wanted if key not in waiting]
        late_keys = [key for key in graph.wanted if key in waiting]

        # A changed source may restart the graph. Results of the failed run must not appear beside the new ones.
        may_restart = not early_keys and not repetition.appending_keys(nodes)
        # A restart protects a single future until its result exists, and without slices that result might never exist.
        accepts_changing_sources = may_restart and len(late_keys) == 1 and planner.may_slice()
        if not accepts_changing_sources:
            has_futures_as_inputs = bool(input_keys or graph.earlier)
            if has_futures_as_inputs or not _has_deterministic_sources(planner, nodes):
                return None
        if len(input_tasks) < len(input_keys):
            return None
        copied_nodes = snapshot(nodes)
        if copied_nodes is None:
            return None

        self.update(copied_nodes)
        graph.earlier |= input_tasks
        graph.keeps_futures = False
        restart_graph = self._make_restart_graph(late_keys, copied_nodes) if may_restart else None
        return self._start_deferral(planner, nodes, early_keys, late_keys, restart_graph)

    def _make_restart_graph(self, wanted: list[Key], nodes: Mapping[Key, GraphNode]) -> TaskGraph:
        """Returns a graph that computes the keys from the start. It shares nothing that later stages will change."""
        graph = self._copy_graph(wanted)
        graph.nodes = nodes
        graph.earlier = dict(self._graph.earlier)
        graph.retained = {}
        graph.scattered = []
        return graph

    def _start_deferral(
        self,
        planner: ShufflePlanner,
        nodes: Mapping[Key, GraphNode],
        early_keys: list[Key],
        late_keys: list[Key],
        restart_graph: TaskGraph | None,
    ) -> dict[Key, Future]:
        """Submits the early keys now, and starts the thread that submits the late ones. Returns futures for both."""
        graph = self._graph
        client = self._target.client
        graph.wanted = dict.fromkeys(late_keys)
        early_futures = self._submit_stage(early_keys, None) if early_keys else []
        tasks = {key: future._task for key, future in zip(early_keys, early_futures, strict=True)}
        # Once the thread runs, its passes replace this set.
        ambiguous = graph.ambiguous
        placeholders = defer(
            client,  # type: ignore[arg-type]
            late_keys,
            functools.partial(self._plan_and_submit, planner, restart_graph),
            is_write=bool(writing_keys(nodes)),
            held=graph.earlier.values(),
        )
        tasks |= zip(late_keys, placeholders, strict=True)
        renamed = register_keys(self._target.session, tasks, ambiguous)
        return {key: Future(task, client, renamed.get(key, key)) for key, task in tasks.items()}

    def _plan_and_submit(
        self, planner: ShufflePlanner, restart_graph: TaskGraph | None, deferral: Deferral
    ) -> list[ClusterTask]:
        """Runs on the deferral's thread. Returns the tasks that take the place of the placeholders.

        The scheduler does not repeat a changed source once the client has received its sizes, but fails its dependents.
        So this returns only when the first task is done. Until then, the `restart_graph` can take over unnoticed.
        """
        graph = self._graph
        try:
            self._run_planner(planner, deferral)
            if deferral.is_abandoned:
                return []
            futures = self._submit(graph)
            _drop_tasks(graph)
            self.report_planner_failure()
            if restart_graph is not None and self._has_results:
                with deferral.interruptible():
                    wait_for(list(futures.values()), timeout=None, count=1)
                error = _find_source_change(futures.values())
                if error is not None:
                    futures = self._submit(restart_graph)
                    warnings.warn(source_changes.restart_warning(str(error)), RuntimeWarning, stacklevel=1)
            return [futures[key]._task for key in graph.wanted]
        finally:
            _drop_tasks(graph)
            if restart_graph is not None:
                _drop_tasks(restart_graph)

    def _run_planner(self, planner: ShufflePlanner, deferral: Deferral) -> None:
        """Raises only a warning that counts as an error. The submission of the graph meets any other error again."""
        try:
            with self.recovering_from_planner(), deferral.interruptible():
                planner.run()
        except Exception as error:
            deferral.mark_tasks()
            # A task that has failed is in `earlier`, and passes its error on to the futures.
            if isinstance(error, OptimizationWarning) and not self._has_failed_task:
                raise
        if self._planner_failure is not None:
            deferral.mark_tasks()

    def _submit_stage(self, keys: list[Key], held_back: Collection[Key] | None) -> list[Future]:
        """Submits the keys, and retains the outputs of this stage that later ones need. See :meth:`compute`."""
        graph = self._graph
        # All stages must agree on the part numbers of an output, so these are chosen for the whole graph.
        whole = self._cull_graph([*graph.wanted, *keys])
        split_outputs(whole, self._target)
        find_exchanges(whole, self._target)

        dependencies = {key: node.dependencies for key, node in whole.nodes.items()}
        stage = reachable(keys, dependencies)
        if held_back is not None:
            dependents = dependents_of(whole.nodes)
            other_users = reachable(stage, dependents) - reachable(held_back, dependents)
            stage = reachable(other_users | stage, dependencies)
        stage = {key for key in stage if key in whole.nodes and _becomes_cluster_task(whole, key)}

        later_dependencies = {key: inputs for key, inputs in dependencies.items() if key not in stage}
        needed_later = reachable(graph.wanted, later_dependencies)
        # This list follows the order of the nodes, since the order of the wanted keys decides that of the tasks.
        retained = [key for key in self._nodes if key in stage and key in needed_later]
        graph.retained |= {key: whole.splits.get(key) for key in retained if key not in whole.outputs}
        futures = self._submit(self._copy_graph([*keys, *retained]))
        graph.earlier = {key: task for key, task in graph.earlier.items() if key in needed_later}
        graph.earlier |= {key: futures[key]._task for key in retained}
        return [futures[key] for key in keys]

    def _copy_graph(self, wanted: Collection[Key]) -> TaskGraph:
        """Returns a shallow copy with other wanted keys, and without the results of passes."""
        graph = self._graph
        return TaskGraph(
            self._nodes,
            dict.fromkeys(wanted),
            graph.annotations,
            graph.options,
            has_named_layer=graph.has_named_layer,
            earlier=graph.earlier,
            retained=graph.retained,
            scattered=graph.scattered,
            saver=graph.saver,
            has_separate_outcomes=graph.has_separate_outcomes,
        )

    def _cull_graph(self, wanted: Collection[Key]) -> TaskGraph:
        """Returns a copy with only the nodes that these keys need, and that no earlier stage has submitted."""
        graph = self._copy_graph(wanted)
        graph.existing = graph.earlier
        cull_tasks(graph, self._target)
        return graph


def _all_dependencies(nodes: Iterable[GraphNode]) -> set[Key]:
    keys: set[Key] = set()
    for node in nodes:
        keys.update(node.dependencies)
    return keys


def _has_deterministic_sources(planner: ShufflePlanner, nodes: Mapping[Key, GraphNode]) -> bool:
    """True if the sources of all shuffles would give the same rows if they were computed again."""
    from starling._graph.snapshot import is_deterministic

    dependencies = {key: node.dependencies for key, node in nodes.items()}
    upstream_keys = reachable(planner.source_keys(), dependencies)
    return is_deterministic([nodes[key] for key in upstream_keys & nodes.keys()])


def _find_source_change(futures: Collection[Future]) -> BaseException | None:
    """Returns the first error of the futures, if it reports a changed source and no future has a result."""
    if any(future.status == FINISHED for future in futures):
        return None
    for future in futures:
        error = future._exception()
        if error:
            return error if source_changes.is_source_change(error) else None
    return None


def _becomes_cluster_task(graph: TaskGraph, key: Key) -> bool:
    """False for a node that the passes remove, such as an alias or a part of an output. Each stage has a copy of it."""
    node = graph.nodes[key]
    if isinstance(node, (Alias, DataNode)) or key in graph.exchanges:
        return False
    bundle = bundle_of(node)
    if bundle is not None:
        exchange, _ = bundle
        return exchange not in graph.exchanges
    selection = selection_of(node)
    if selection is not None:
        source, _ = selection
        return graph.resolve(source) not in graph.splits
    return True
