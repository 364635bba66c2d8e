"""The graph that the passes analyze and rewrite."""

from __future__ import annotations

import copy
import dataclasses
import itertools
import operator
from collections.abc import Collection, Hashable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from starling._core.task import Task
from starling._dask_compat.array_layers import ArrayLayer
from starling._dask_compat.graphs import Alias, GraphNode
from starling._dask_compat.lazy_tasks import ChainTask

if TYPE_CHECKING:
    from starling._graph.target import TargetCluster
    from starling.future import Future

Key: TypeAlias = Any
Item: TypeAlias = int | tuple[tuple[int, int], ...]
"""An item of an output: its index, or for a slice of an array its start and stop on each axis."""

PLACEMENT_OPTIONS: Final = ("workers", "resources", "priority", "allow_other_workers", "cores", "task_cores")
STEP_OPTIONS: Final = ("retries", "task_timeout", "speculative")
"""The options that hold for each step of a fused task."""
TASK_OPTIONS: Final = (*PLACEMENT_OPTIONS, *STEP_OPTIONS)
"""The options that a call sets for all tasks, and an annotation for some."""
_EARLY_RELEASE_TASKS_MIN: Final = 500
"""A smaller graph is submitted within milliseconds."""


class Exchange(NamedTuple):
    """The tasks of `_dask_compat/exchange.py` that share one list of shuffle writes."""

    writes: list[Key]
    parts: dict[Item, int]
    """The part number of each bundle that is needed."""

    @property
    def is_input_set(self) -> bool:
        """True if the reads name one input set, and not each write."""
        return len(self.writes) * len(self.parts) > len(self.writes) + len(self.parts)


class RestorePoint(NamedTuple):
    nodes: Mapping[Key, GraphNode]
    results: dict[str, object]
    """The fields of the passes that were not empty, by their names."""


class OutputSaver:
    """What the passes ask of a feature that saves outputs. This one saves none; `_resume/planning.py` extends it."""

    observes_tasks = False
    """True if each task runs by itself, and any output may be given to a later run."""

    def mark_checkpoints(self, graph: TaskGraph, target: TargetCluster) -> None:
        """The pass that sets `checkpoints`."""

    def is_saved_whole(self, key: Key) -> bool:
        """True if the result must not be split into parts, which are never saved."""
        return False

    def save_request(self, key: Key, steps: list[Key] | None) -> bytes | None:
        """What asks a worker to save the output of a task, which may be fused from several steps."""
        return None

    def label_futures(self, futures: dict[Key, Future]) -> None:
        """Gets the graph's futures, on which later tasks may depend."""


@dataclasses.dataclass(slots=True)
class TaskGraph:
    """The tasks of one computation. The caller gives the first fields, and each pass fills in its own."""

    nodes: Mapping[Key, GraphNode]
    """Passes replace this mapping, and never change it: it may be the caller's."""
    wanted: Collection[Key]
    """The distinct keys for which the caller gets futures."""
    annotations: Mapping[str, Mapping[Key, Any]] = dataclasses.field(default_factory=dict)
    """The values of each annotation, by key."""
    options: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The keyword arguments of the call."""
    keeps_futures: bool = False
    """True if the futures are returned to the user, so that later graphs may refer to them."""
    has_named_layer: bool = False
    """True if the user chose the name of a layer. Then all keys count as `ambiguous`."""
    block_bytes: int = 0
    """The size of the largest block of its arrays, if that is known."""
    arrays: Mapping[Hashable, ArrayLayer] = dataclasses.field(default_factory=dict)
    """By the names of their layers."""
    earlier: dict[Key, Task] = dataclasses.field(default_factory=dict)
    """The tasks that earlier stages have submitted or found, and that are still needed."""
    retained: dict[Key, dict[Item, int] | None] = dataclasses.field(default_factory=dict)
    """The tasks that only a later stage needs, with the numbers of their parts, which all stages must agree on."""
    scattered: list[Task] = dataclasses.field(default_factory=list)
    """The large values that this and earlier stages have sent."""
    saver: OutputSaver = dataclasses.field(default_factory=OutputSaver)
    has_separate_outcomes: bool = False
    """True if each wanted key may finish, fail or be cancelled by itself. A blocking `compute` has one outcome."""

    existing: dict[Key, Task] = dataclasses.field(default_factory=dict)
    """The keys that stand for tasks on the cluster. Set by `look_up_futures`, and extended by `bind_inputs`."""
    ambiguous: set[Key] = dataclasses.field(default_factory=set)
    """The keys that may stand for different work in different graphs. Set by `look_up_futures`."""
    outputs: set[Key] = dataclasses.field(default_factory=set)
    """The requested keys with aliases resolved. The cluster reports completion only for these. Set by `cull_tasks`."""
    actors: set[Key] = dataclasses.field(default_factory=set)
    """The tasks that construct actors. Set by `cull_tasks`."""
    keeps_slots: bool = False
    """True if no task may give up its slot while it waits for a store. Set by `find_updates_in_place`."""
    checkpoints: set[Key] = dataclasses.field(default_factory=set)
    """The tasks that stay unfused, so that their results can be saved. Set by the `saver`."""
    whole_outputs: set[Key] = dataclasses.field(default_factory=set)
    """The results that must not become parts, which a worker may copy for each reader. Set by `localize_rechunks`."""
    splits: dict[Key, dict[Item, int]] = dataclasses.field(default_factory=dict)
    """The tasks whose outputs have parts, with the part number of each item. Set by `split_outputs`."""
    exchanges: dict[Key, Exchange] = dataclasses.field(default_factory=dict)
    """The exchanges, by the key of the task that collects their writes. Set by `find_exchanges` with `splits`."""
    native: set[Key] = dataclasses.field(default_factory=set)
    """The tasks with native steps. Set by `rewrite_blocks`."""
    chain_ends: set[Key] = dataclasses.field(default_factory=set)
    """The tasks that join no dependent, since its retry must get the same input. Set by `join_unknown`."""
    order: list[Key] = dataclasses.field(default_factory=list)
    """All needed keys in topological order. Set by `order_tasks`."""
    groups: dict[Key, list[Key]] = dataclasses.field(default_factory=dict)
    """The steps of each fused task, by the key of its last step. Set by `fuse_tasks`."""
    writes: set[Key] = dataclasses.field(default_factory=set)
    """The tasks that call a known writer, and the last steps of the fused tasks that do. Set by `find_writes`."""
    speculative: set[Key] = dataclasses.field(default_factory=set)
    """The task keys of those that may get a second copy. Set by `find_speculative`."""
    function_names: dict[Key, str] = dataclasses.field(default_factory=dict)
    """The labels of the tasks that run a user's function, by their task keys. Set by `find_function_names`."""
    users_calls: set[Key] = dataclasses.field(default_factory=set)
    """The task keys of those that run a delayed call of the user's. Set by `find_function_names`."""
    reads: set[Key] = dataclasses.field(default_factory=set)
    """The task keys of those that call a known reader, and no user's function. Set by `find_function_names`."""
    wide_layers: set[Any] = dataclasses.field(default_factory=set)
    """The layers whose tasks are sent with templates. Set by `find_wide_layers`."""
    slow_layers: set[Any] = dataclasses.field(default_factory=set)
    """The wide layers whose tasks share a literal that may be slow to load."""

    @property
    def releases_early(self) -> bool:
        """True if the client releases each output with its last dependent, and not only once all are submitted."""
        return len(self.order) >= _EARLY_RELEASE_TASKS_MIN or bool(self.wide_layers)

    @property
    def has_retries(self) -> bool:
        return bool(self.options.get("retries") or self.annotations.get("retries"))

    def save(self) -> TaskGraph:
        """A copy that the passes leave unchanged, to compare with."""
        saved = copy.copy(self)
        for name in _PASS_RESULTS:
            value = getattr(self, name)
            setattr(saved, name, value if type(value) is bool else value.copy())
        return saved

    def mark(self) -> RestorePoint:
        """Every computation pays for this, so it copies only the few fields that are set before the passes."""
        values = _get_pass_results(self)
        given = itertools.compress(zip(_PASS_RESULTS, values, strict=True), values)
        return RestorePoint(self.nodes, {name: copy.copy(value) for name, value in given})

    def restore(self, point: RestorePoint) -> None:
        """Undoes all passes since :meth:`mark`. The graph stays the same object, since a journal refers to it."""
        self.nodes = point.nodes
        defaults = TaskGraph({}, ())
        for name in _PASS_RESULTS:
            setattr(self, name, copy.copy(point.results.get(name, getattr(defaults, name))))

    def changed_results(self, saved: TaskGraph) -> list[str]:
        """The names of the fields that passes have filled in or changed since :meth:`save`."""
        return [name for name in _PASS_RESULTS if getattr(self, name) != getattr(saved, name)]

    def kept_keys(self) -> set[Key]:
        """The tasks whose results are needed by themselves, and so must stay the outputs of tasks."""
        return {*self.outputs, *self.splits, *self.retained, *self.whole_outputs}

    def task_key(self, key: Key) -> Key:
        """The key under which a node runs. Dask names a chain after all its layers."""
        return node.fused_key() if type(node := self.nodes.get(key)) is ChainTask else key

    def resolve(self, key: Key) -> Key:
        """The key at the end of a chain of aliases."""
        while isinstance(node := self.nodes.get(key), Alias) and node.target != key:
            key = node.target
        return key


_FIELDS: Final = [field.name for field in dataclasses.fields(TaskGraph)]
_PASS_RESULTS: Final = _FIELDS[_FIELDS.index("existing") :]
"""The fields that passes fill in. They may change these collections, but not the items."""
_get_pass_results: Final = operator.attrgetter(*_PASS_RESULTS)


def layer_of(key: Key) -> Any:
    """The name that a key shares with the other keys of its collection."""
    return layer_of(key[0]) if type(key) is tuple and key else key
