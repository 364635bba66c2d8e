"""Describes each task of a graph without its keys, which differ from run to run."""

from __future__ import annotations

import functools
import marshal
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from starling._core.keys import has_token
from starling._core.session import Session
from starling._core.task import Task as ClusterTask
from starling._dask_compat import task_shapes
from starling._dask_compat.flat_tasks import FlatTask, Kind, Pattern, flatten_with_keys
from starling._dask_compat.graphs import Alias, DataNode, GraphNode, Task, TaskRef
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._dask_compat.task_shapes import Shape
from starling._graph.graph import Key, layer_of
from starling._resume.fingerprints import identity, rules
from starling._resume.fingerprints.hashing import UNKNOWN_INPUT, Facts, Hasher, fingerprint_of
from starling._resume.fingerprints.identity import Traits
from starling._resume.journal.records import digest

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

Description: TypeAlias = tuple[bytes | None, Sequence[Key], Traits | None]
"""What identifies a task apart from its inputs, its inputs in a canonical order, and its traits, if it has any.

The first item is `None` for an alias. For a value or a future, it is the fingerprint, and there is :data:`NOT_A_TASK`
in place of the inputs.
"""
NOT_A_TASK: Final[Sequence[Key]] = frozenset()  # type: ignore[assignment]

_RANDOM_TOKEN: Final = re.compile(r"-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-")
"""Matches a part of the UUID in the key of an impure delayed call."""
_FILE_READERS: Final = ("dask.bag.", "dask.bytes.", "dask.dataframe.io.json", "dask.dataframe.io.csv")
"""Dask's own delayed calls in these modules are pure, although it does not say so."""
_IMPURE: Final = Traits(is_impure=True)


class Describer:
    """Describes the tasks of one graph."""

    def __init__(
        self, job: JournalRun, session: Session, nodes: Mapping[Key, GraphNode], existing: Mapping[Key, ClusterTask]
    ) -> None:
        self._job, self._session, self._nodes, self._existing = job, session, nodes, existing
        self.hasher = Hasher(job)
        self.samples: list[Key] = []
        """The first task of each layer or function."""
        self.user_functions: dict[Key, str] = {}
        """The names of the user's functions, by the first task that has each."""
        self._sampled: set[Any] = set()
        self._key: Key = None
        self._functions: dict[int, tuple[bytes, Facts, bool] | None] = {}
        self._patterns: dict[Pattern, tuple[bytes, Sequence[int] | None, Traits | None] | None] = {}
        self._shape_hashes: dict[int, tuple[Shape, bytes]] = {}
        self._rules: dict[int, tuple[Any, bool]] = {}

    def describe_all(self, wanted: Iterable[Key]) -> dict[Key, Description]:
        """The tasks that the keys need, each after its inputs. The order is that of the keys and of the arguments."""
        done: dict[Key, Description] = {}
        pending: dict[Key, Description] = {}
        stack, describe, hasher = list(wanted)[::-1], self._describe, self.hasher
        while stack:
            key = stack.pop()
            if key in done:
                continue
            if (description := pending.pop(key, None)) is None:
                description = describe(key)
                if hasher.user_function is not None:
                    self.user_functions[key], hasher.user_function = hasher.user_function, None
                if description[1] and (missing := [name for name in reversed(description[1]) if name not in done]):
                    pending[key] = description
                    stack.append(key)
                    stack += missing
                    continue
            done[key] = description
        return done

    def _describe(self, key: Key) -> Description:
        node = task_shapes.canonical_node(self._nodes.get(key))
        kind = type(node)
        self._key = key
        if self._existing and key in self._existing:
            return self._describe_future(self._existing[key])
        if kind is LayerTask:
            local, inputs, traits = self._describe_block(node)
            return local + marshal.dumps(key[1:], 2), inputs, traits
        if node is None or (kind is Alias and node.target == key):
            return self._describe_future(self._session.find(key))
        if kind is Alias:
            return None, (node.target,), None
        if kind is DataNode:
            traits = Traits()
            return digest(b"data" + self.hasher.encode([node.value], traits)), NOT_A_TASK, traits or None
        local, inputs, traits = self._describe_chain(node) if kind is ChainTask else self._describe_task(key, node)
        # Equal calls for different blocks may give different values.
        return local + _encode_index(key) if type(key) is tuple else local, inputs, traits

    def _describe_future(self, task: ClusterTask | None) -> Description:
        traits = Traits(obstacle=UNKNOWN_INPUT if task is None else None)
        return b"" if task is None else fingerprint_of(task, traits), NOT_A_TASK, traits or None

    def _describe_chain(self, chain: Any) -> tuple[bytes, Sequence[Key], Traits | None]:
        parts, first_inputs, merged = [b"chain"], None, None
        for task in map(task_shapes.canonical_node, chain.tasks):
            is_block = type(task) is LayerTask
            local, inputs, traits = self._describe_block(task) if is_block else self._describe_task(task.key, task)
            parts.append(local + marshal.dumps(task.key[1:], 2) if is_block and task.layer.pattern.variables else local)
            first_inputs = inputs if first_inputs is None else first_inputs
            if traits is not None:
                merged = (merged or Traits()).merge(traits)
        return b"".join(parts), first_inputs or (), merged

    def _describe_block(self, node: Any) -> tuple[bytes, Sequence[Key], Traits | None]:
        """The caller adds the block's index, which determines the variables of the pattern."""
        pattern = node.layer.pattern
        try:
            known = self._patterns[pattern]
        except KeyError:
            known = self._patterns[pattern] = self._describe_pattern(node.key, pattern)
        if known is not None:
            local, order, traits = known
            return local, node.dependencies if order is None else [node.dependencies[at] for at in order], traits
        structure, literals, _ = pattern.example
        literals = list(literals)
        for at, value in zip(pattern.variables, node.layer.variables(node.key), strict=True):
            literals[at] = value
        traits = Traits(is_impure=not has_token(node.key[0]))
        local, inputs = self._describe_calls(FlatTask(structure, literals, node.dependencies), traits)
        return local, inputs, traits or None

    def _describe_pattern(self, key: Key, pattern: Pattern) -> tuple[bytes, Sequence[int] | None, Traits | None] | None:
        """`None` if each block must be described by itself."""
        self._sample(key[0])
        structure, literals, inputs = pattern.example
        shape = task_shapes.shape_of(structure)
        if not pattern.are_variables_immutable or self._has_rule(shape, [literals[at] for at in shape.literals]):
            return None
        traits = Traits(is_impure=not has_token(key[0]))
        encoded = self.hasher.encode([task_shapes.describe_literal(literals[at]) for at in shape.literals], traits)
        order = None if shape.inputs == tuple(range(len(inputs))) else shape.inputs
        return b"L" + digest(self._hash_shape(shape) + encoded), order, traits or None

    def _describe_task(self, key: Key, node: Any) -> tuple[bytes, Sequence[Key], Traits | None]:
        if type(node) is Task and (simple := self._describe_simple_task(key, node)) is not None:
            return simple
        traits = Traits()
        try:
            task, fused_nodes = flatten_with_keys(node)
            local, inputs = self._describe_calls(task, traits)
        except (ValueError, RecursionError):
            traits.obstacle = "a task has a form that Starling does not know"
            return b"", list(node.dependencies), traits
        self._sample(key[0] if type(key) is tuple and key else id(getattr(node, "func", None)))
        # The nodes of a `Blockwise` layer have symbolic keys.
        named = (it for it in fused_nodes if type(it.key) is str and not it.key.startswith("__dask_blockwise__"))
        calls = (it for it in named if _has_impure_key(it.key))
        traits.is_impure = (_has_impure_key(key) and _may_be_impure(node)) or any(map(_may_be_impure, calls))
        return local, inputs, traits or None

    def _describe_simple_task(self, key: Key, node: Any) -> tuple[bytes, Sequence[Key], Traits | None] | None:
        """A fast path for a single call whose arguments are literals and results, as most delayed calls are."""
        try:
            function = self._functions[id(node.func)]
        except KeyError:
            function = self._functions[id(node.func)] = self._describe_function(key, node)
        if function is None:
            return None
        literals: list[Any] = []
        inputs = []
        for argument in (*node.args, *node.kwargs.values()) if node.kwargs else node.args:
            if type(argument) is TaskRef:
                inputs.append(argument.key)
                literals.append(())
            elif isinstance(argument, (GraphNode, TaskRef)):
                return None
            else:
                literals.append((argument,) if type(argument) is tuple else argument)
        local, function_facts, may_be_impure = function
        facts: Facts = identity.NO_TRAITS
        if node.kwargs:
            local += marshal.dumps(list(node.kwargs), 2)
        if set(map(type, literals)) <= _NUMBERS or len(literals) == len(inputs):
            local += marshal.dumps(literals, 2)
        else:
            local += self.hasher.encode(literals, facts := Facts())
        is_impure = may_be_impure and _has_impure_key(key)
        if not (facts.paths or facts.obstacle or function_facts.paths or function_facts.obstacle):
            return local, inputs, _IMPURE if is_impure else None
        traits = Traits(is_impure=is_impure)
        traits.update(function_facts)
        traits.update(facts)
        return local, inputs, traits

    def _describe_function(self, key: Key, node: Any) -> tuple[bytes, Facts, bool] | None:
        if task_shapes.is_subgraph(node.func) or identity.has_rule(node.func):
            return None
        self._sample(key[0] if type(key) is tuple and key else id(node.func))
        facts = Facts()
        return b"S" + digest(self.hasher.encode([node.func], facts)), facts, _may_be_impure(node)

    def _describe_calls(self, task: FlatTask, traits: Traits) -> tuple[bytes, Sequence[Key]]:
        shape = task_shapes.shape_of(task.structure)
        literals, inputs = [task.literals[at] for at in shape.literals], [task.inputs[at] for at in shape.inputs]
        if self._has_rule(shape, literals):
            literals, inputs = self._apply_rules(shape, literals, inputs, traits)
        return b"C" + self._hash_shape(shape) + self.hasher.encode(literals, traits), inputs

    def _has_rule(self, shape: Shape, literals: Sequence[Any]) -> bool:
        return any(self._is_ruled(literals[operands[0][1]]) for operands, _ in shape.calls)

    def _is_ruled(self, function: Any) -> bool:
        if (known := self._rules.get(id(function))) is None:
            known = self._rules[id(function)] = function, identity.has_rule(function)
        return known[1]

    def _apply_rules(
        self, shape: Shape, literals: list[Any], inputs: list[Key], traits: Traits
    ) -> tuple[list[Any], list[Key]]:
        """Replaces the literals and the values of the graph that only described calls take by the calls' identities."""
        data = [self._data_node(name) for name in inputs]
        values = {Kind.LITERAL: literals, Kind.INPUT: [rules.COMPUTED if it is None else it.value for it in data]}
        values[Kind.CALL] = []
        described: set[Any] = set()
        identities, others = [], {shape.result}
        for operands, keywords in shape.calls:
            function, *arguments = (values[Kind(kind)][at] for kind, at in operands)
            count, encoded = len(arguments) - len(keywords), None
            call = rules.BoundCall(function, arguments[:count], dict(zip(keywords, arguments[count:], strict=True)))
            if self._is_ruled(function):
                encoded = identity.apply_rule(self._job, self.hasher, call, traits)
            values[Kind.CALL].append(_build_container(call))
            identities.append(encoded and encoded.hex())
            (others if encoded is None else described).update(operands)
        omitted = described - others
        kept = [name for at, name in enumerate(inputs) if data[at] is None or (Kind.INPUT, at) not in omitted]
        return [*(None if (Kind.LITERAL, at) in omitted else it for at, it in enumerate(literals)), *identities], kept

    def _data_node(self, key: Key) -> DataNode | None:
        node: Any = self._nodes.get(key)
        node = self._nodes.get(node.target) if type(node) is Alias else node
        return node if type(node) is DataNode and key not in self._existing else None

    def _hash_shape(self, shape: Shape) -> bytes:
        if (known := self._shape_hashes.get(id(shape))) is None:
            known = self._shape_hashes[id(shape)] = shape, digest(marshal.dumps((shape.calls, shape.result), 2))
        return known[1]

    def _sample(self, layer: Any) -> None:
        if layer not in self._sampled:
            self._sampled.add(layer)
            self.samples += [self._key] * (self.samples[-1:] != [self._key])


_NUMBERS: Final = frozenset((type(None), bool, int, float))


def _build_container(call: rules.BoundCall) -> Any:
    """The value of a call that only builds a container of constants, and otherwise `COMPUTED`."""
    if task_shapes.is_container(call.function) and not any(it is rules.COMPUTED for it in call.args):
        return call.function(*call.args, **call.kwargs)
    return rules.COMPUTED


def _encode_index(key: tuple[Any, ...]) -> bytes:
    return marshal.dumps([item for item in key[1:] if type(item) is int], 2)


def _has_impure_key(key: Key) -> bool:
    """Nothing is known about the tasks that the user has named."""
    if type(key) is str:
        return _RANDOM_TOKEN.search(key) is not None or not has_token(key)
    return not _layer_has_token(layer_of(key)) and not has_token(key)


_layer_has_token: Final = functools.lru_cache(1024)(has_token)


def _may_be_impure(node: Any) -> bool:
    function = getattr(node, "func", None)
    while type(function) is functools.partial:
        function = function.func
    if function is None or task_shapes.is_container(function):
        return False
    return not str(getattr(function, "__module__", "")).startswith(_FILE_READERS)
