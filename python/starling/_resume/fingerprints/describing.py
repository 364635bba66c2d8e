"""Describes each task of a graph without its keys, which differ from run to run."""

from __future__ import annotations

import functools
import marshal
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from starling._core.keys import has_token
from starling._core.session import Session
from starling._core.task import Task as ClusterTask
from starling._dask_compat import task_shapes
from starling._dask_compat.flat_tasks import FlatTask, Operand, OperandKind, Pattern, flatten_with_keys
from starling._dask_compat.graphs import Alias, DataNode, GraphNode, Task, TaskRef
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._dask_compat.task_shapes import TaskShape
from starling._graph.graph import Key, layer_of
from starling._resume.fingerprints import identity, rules
from starling._resume.fingerprints.bytecode import MARSHAL_VERSION
from starling._resume.fingerprints.hashing import UNKNOWN_INPUT, HashedFacts, Hasher, fingerprint_of
from starling._resume.fingerprints.identity import Traits
from starling._resume.journal.records import digest

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

Description: TypeAlias = tuple[bytes | None, Sequence[Key], Traits | None]
"""The local id, the inputs and the traits of a node. It is a plain tuple, since a large graph has millions of them.

- For a task, the *local id* identifies its calls and literals, but not its inputs. The inputs are in a canonical order.
- For an alias, the local id is `None`, and the only input is its target.
- For a value or a future, the local id is its fingerprint, and :data:`NOT_A_TASK` takes the place of the inputs.

The traits are `None` if the node has none.
"""
_TaskDescription: TypeAlias = tuple[bytes, Sequence[Key], Traits | None]
NOT_A_TASK: Final[Sequence[Key]] = frozenset()  # type: ignore[assignment]
"""An empty collection that is recognized by its identity. It is no tuple, since all empty tuples are one object."""

_RANDOM_TOKEN: Final = re.compile(r"-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-")
"""Matches a part of the UUID in the key of an impure delayed call."""
_FILE_READERS: Final = ("dask.bag.", "dask.bytes.", "dask.dataframe.io.json", "dask.dataframe.io.csv")
"""Dask's own delayed calls in these modules are pure, although it does not say so."""
_IMPURE: Final = Traits(is_impure=True)
_NUMBERS: Final = frozenset((type(None), bool, int, float))


class _FunctionDescription(NamedTuple):
    """What the simple tasks of one function have in common."""

    local_id_prefix: bytes
    facts: HashedFacts
    may_be_impure: bool


class _PatternDescription(NamedTuple):
    """What the blocks of a layer of lazy tasks have in common."""

    local_id_prefix: bytes
    input_order: Sequence[int] | None
    """The canonical order, as indices into a block's dependencies. It is `None` if they are already in that order."""
    traits: Traits | None


class Describer:
    """Describes the tasks of one graph. `existing` has the keys for which the cluster already has a task."""

    def __init__(
        self, job: JournalRun, session: Session, nodes: Mapping[Key, GraphNode], existing: Mapping[Key, ClusterTask]
    ) -> None:
        self._job = job
        self._session = session
        self._nodes = nodes
        self._existing = existing
        self.hasher = Hasher(job)
        self.samples: list[Key] = []
        """The first task of each layer or function. They are compared with the previous run, to explain misses."""
        self.user_functions: dict[Key, str] = {}
        """The names of the user's functions, by the first task that has each."""
        self._sampled_groups: set[Hashable] = set()
        self._current_key: Key = None
        self._patterns: dict[Pattern, _PatternDescription | None] = {}
        # These caches are keyed by `id`. The last two hold their objects too, so that no id is reused.
        self._functions: dict[int, _FunctionDescription | None] = {}
        self._shape_hashes: dict[int, tuple[TaskShape, bytes]] = {}
        self._rule_flags: dict[int, tuple[Any, bool]] = {}

    def describe_all(self, wanted: Iterable[Key]) -> dict[Key, Description]:
        """Describes the nodes that the keys need, each after its inputs.

        The order follows that of `wanted` and of each task's arguments, so it does not depend on the names of keys.
        """
        done: dict[Key, Description] = {}
        waiting_for_inputs: dict[Key, Description] = {}
        hasher = self.hasher
        stack = list(wanted)
        stack.reverse()
        while stack:
            key = stack.pop()
            if key in done:
                continue
            if key in waiting_for_inputs:
                done[key] = waiting_for_inputs.pop(key)
                continue
            description = self._describe_node(key)
            if hasher.user_function is not None:
                self.user_functions[key] = hasher.user_function
                hasher.user_function = None
            _, inputs, _ = description
            if inputs and (missing := [input_key for input_key in reversed(inputs) if input_key not in done]):
                # The key comes up again once its inputs are done.
                waiting_for_inputs[key] = description
                stack.append(key)
                stack += missing
            else:
                done[key] = description
        return done

    def _describe_node(self, key: Key) -> Description:
        node = task_shapes.canonical_node(self._nodes.get(key))
        node_type = type(node)
        self._current_key = key
        if self._existing and key in self._existing:
            return self._describe_future(self._existing[key])
        if node_type is LayerTask:
            local_id, inputs, traits = self._describe_block(node)
            block_index = key[1:]
            return local_id + marshal.dumps(block_index, MARSHAL_VERSION), inputs, traits
        if node is None or (node_type is Alias and node.target == key):
            return self._describe_future(self._session.find(key))
        if node_type is Alias:
            return None, (node.target,), None
        if node_type is DataNode:
            traits = Traits()
            encoded = self.hasher.encode([node.value], traits)
            return digest(b"data" + encoded), NOT_A_TASK, traits or None

        if node_type is ChainTask:
            local_id, inputs, traits = self._describe_chain(node)
        else:
            local_id, inputs, traits = self._describe_task(key, node)
        if type(key) is tuple:
            # Equal calls for different blocks may give different values.
            local_id += _encode_block_index(key)
        return local_id, inputs, traits

    def _describe_future(self, task: ClusterTask | None) -> Description:
        if task is None:
            return b"", NOT_A_TASK, Traits(obstacle=UNKNOWN_INPUT)
        traits = Traits()
        fingerprint = fingerprint_of(task, traits)
        return fingerprint, NOT_A_TASK, traits or None

    def _describe_chain(self, chain: ChainTask) -> _TaskDescription:
        """Describes a fused chain of tasks. Its inputs are those of its first step."""
        parts = [b"chain"]
        first_inputs = None
        merged_traits = None
        for step in map(task_shapes.canonical_node, chain.tasks):
            if type(step) is LayerTask:
                local_id, inputs, traits = self._describe_block(step)
                if step.layer.pattern is not None and step.layer.pattern.variables:
                    block_index = step.key[1:]
                    local_id += marshal.dumps(block_index, MARSHAL_VERSION)
            else:
                local_id, inputs, traits = self._describe_task(step.key, step)
            parts.append(local_id)
            if first_inputs is None:
                first_inputs = inputs
            if traits is not None:
                merged_traits = merged_traits or Traits()
                merged_traits.merge(traits)
        return b"".join(parts), first_inputs or (), merged_traits

    def _describe_block(self, node: Any) -> _TaskDescription:
        """Describes a `LayerTask`. The caller adds the block's index, which determines the variables of the pattern."""
        pattern = node.layer.pattern
        try:
            common = self._patterns[pattern]
        except KeyError:
            common = self._describe_pattern(node.key, pattern)
            self._patterns[pattern] = common
        if common is None:
            return self._describe_expanded_block(node, pattern)
        local_id, input_order, traits = common
        if input_order is None:
            return local_id, node.dependencies, traits
        return local_id, [node.dependencies[index] for index in input_order], traits

    def _describe_expanded_block(self, node: Any, pattern: Pattern) -> _TaskDescription:
        """Describes a block by its own literals, which replace the variables of the pattern."""
        literals = list(pattern.example.literals)
        for index, value in zip(pattern.variables, node.layer.variables(node.key), strict=True):
            literals[index] = value
        layer_name = node.key[0]
        traits = Traits(is_impure=not has_token(layer_name))
        task = FlatTask(pattern.example.structure, literals, node.dependencies)
        local_id, inputs = self._describe_calls(task, traits)
        return local_id, inputs, traits or None

    def _describe_pattern(self, key: Key, pattern: Pattern) -> _PatternDescription | None:
        """Returns `None` if each block must be described by itself."""
        layer_name = key[0]
        self._sample(layer_name)
        example = pattern.example
        shape = task_shapes.shape_of(example.structure)
        literals = [example.literals[index] for index in shape.literals]
        if not pattern.are_variables_immutable or self._calls_function_with_rule(shape, literals):
            return None
        traits = Traits(is_impure=not has_token(layer_name))
        encoded = self.hasher.encode([task_shapes.describe_literal(literal) for literal in literals], traits)
        is_in_order = shape.inputs == tuple(range(len(example.inputs)))
        return _PatternDescription(
            local_id_prefix=b"L" + digest(self._hash_shape(shape) + encoded),
            input_order=None if is_in_order else shape.inputs,
            traits=traits or None,
        )

    def _describe_task(self, key: Key, node: Any) -> _TaskDescription:
        if type(node) is Task and (description := self._describe_simple_task(key, node)) is not None:
            return description
        traits = Traits()
        try:
            task, fused_nodes = flatten_with_keys(node)
            local_id, inputs = self._describe_calls(task, traits)
        except (ValueError, RecursionError):
            traits.obstacle = "a task has a form that Starling does not know"
            return b"", list(node.dependencies), traits
        self._sample(_find_sample_group(key, node))
        is_impure = _has_impure_key(key) and _may_be_impure(node)
        traits.is_impure = is_impure or _has_impure_step(fused_nodes)
        return local_id, inputs, traits or None

    def _describe_simple_task(self, key: Key, node: Task) -> _TaskDescription | None:
        """A fast path for a single call whose arguments are literals and results, as most delayed calls are.

        Returns `None` for any other task.
        """
        try:
            function = self._functions[id(node.func)]
        except KeyError:
            function = self._describe_function(key, node)
            self._functions[id(node.func)] = function
        if function is None:
            return None
        local_id, function_facts, may_be_impure = function

        arguments = node.args
        if node.kwargs:
            arguments = (*node.args, *node.kwargs.values())
        literals: list[Any] = []
        inputs = []
        for argument in arguments:
            if type(argument) is TaskRef:
                # An empty tuple marks the position of an input.
                inputs.append(argument.key)
                literals.append(())
            elif isinstance(argument, (GraphNode, TaskRef)):
                return None
            elif type(argument) is tuple:
                # The wrapping keeps a literal tuple distinct from that mark.
                literals.append((argument,))
            else:
                literals.append(argument)

        if node.kwargs:
            local_id += marshal.dumps(list(node.kwargs), MARSHAL_VERSION)
        facts: HashedFacts = identity.NO_TRAITS
        has_only_inputs = len(literals) == len(inputs)
        if has_only_inputs or set(map(type, literals)) <= _NUMBERS:
            local_id += marshal.dumps(literals, MARSHAL_VERSION)
        else:
            facts = HashedFacts()
            local_id += self.hasher.encode(literals, facts)

        is_impure = may_be_impure and _has_impure_key(key)
        if not (facts.paths or facts.obstacle or function_facts.paths or function_facts.obstacle):
            return local_id, inputs, _IMPURE if is_impure else None
        traits = Traits(is_impure=is_impure)
        traits.update(function_facts)
        traits.update(facts)
        return local_id, inputs, traits

    def _describe_function(self, key: Key, node: Task) -> _FunctionDescription | None:
        """Returns `None` if the calls of the node's function cannot take the fast path."""
        if task_shapes.is_subgraph(node.func) or identity.has_rule(node.func):
            return None
        self._sample(_find_sample_group(key, node))
        facts = HashedFacts()
        encoded = self.hasher.encode([node.func], facts)
        return _FunctionDescription(b"S" + digest(encoded), facts, _may_be_impure(node))

    def _describe_calls(self, task: FlatTask, traits: Traits) -> tuple[bytes, Sequence[Key]]:
        """Returns the local id and the inputs of a flattened task, and adds to its traits."""
        shape = task_shapes.shape_of(task.structure)
        literals = [task.literals[index] for index in shape.literals]
        inputs = [task.inputs[index] for index in shape.inputs]
        if self._calls_function_with_rule(shape, literals):
            literals, inputs = self._apply_rules(shape, literals, inputs, traits)
        local_id = b"C" + self._hash_shape(shape) + self.hasher.encode(literals, traits)
        return local_id, inputs

    def _calls_function_with_rule(self, shape: TaskShape, literals: Sequence[Any]) -> bool:
        for operands, _ in shape.calls:
            # The first operand of a call is its function, which is a literal.
            _, function_index = operands[0]
            if self._has_rule(literals[function_index]):
                return True
        return False

    def _has_rule(self, function: Any) -> bool:
        """A cached `identity.has_rule`."""
        if id(function) not in self._rule_flags:
            self._rule_flags[id(function)] = (function, identity.has_rule(function))
        _, has_rule = self._rule_flags[id(function)]
        return has_rule

    def _apply_rules(
        self, shape: TaskShape, literals: list[Any], inputs: list[Key], traits: Traits
    ) -> tuple[list[Any], list[Key]]:
        """Returns the literals and the inputs to hash for a task that calls known readers or writers.

        A rule gives a call an identity, which takes the place of the call's literals and of the graph's values that it
        takes. So these are left out, unless another call uses them too, and the identities are added as literals.
        """
        data_nodes = [self._find_data_node(key) for key in inputs]
        operand_values: dict[int, list[Any]] = {
            OperandKind.LITERAL: literals,
            OperandKind.INPUT: [rules.COMPUTED if node is None else node.value for node in data_nodes],
            OperandKind.CALL: [],
        }
        covered_by_rules: set[Operand] = set()
        still_needed = {shape.result}
        identities: list[str | bytes | None] = []
        for operands, keywords in shape.calls:
            call = _bind_call(operands, keywords, operand_values)
            encoded = None
            if self._has_rule(call.function):
                encoded = identity.apply_rule(self._job, self.hasher, call, traits)
            operand_values[OperandKind.CALL].append(_evaluate_container(call))
            # `encoded` is `None` without a rule, and empty if the rule has failed.
            identities.append(encoded.hex() if encoded else encoded)
            if encoded is None:
                still_needed.update(operands)
            else:
                covered_by_rules.update(operands)

        omitted = covered_by_rules - still_needed
        kept_literals = []
        for index, literal in enumerate(literals):
            is_omitted = (OperandKind.LITERAL, index) in omitted
            kept_literals.append(None if is_omitted else literal)
        kept_inputs = []
        for index, key in enumerate(inputs):
            # A rule does not see the result of another task, so such an input always stays.
            if data_nodes[index] is None or (OperandKind.INPUT, index) not in omitted:
                kept_inputs.append(key)
        return kept_literals + identities, kept_inputs

    def _find_data_node(self, key: Key) -> DataNode | None:
        """Returns the node of a key whose value is in the graph, directly or behind one alias."""
        node: Any = self._nodes.get(key)
        if type(node) is Alias:
            node = self._nodes.get(node.target)
        if type(node) is DataNode and key not in self._existing:
            return node
        return None

    def _hash_shape(self, shape: TaskShape) -> bytes:
        if id(shape) not in self._shape_hashes:
            encoded = marshal.dumps((shape.calls, shape.result), MARSHAL_VERSION)
            self._shape_hashes[id(shape)] = (shape, digest(encoded))
        _, hashed = self._shape_hashes[id(shape)]
        return hashed

    def _sample(self, group: Hashable) -> None:
        """Makes the current task a sample, if it is the first of its layer or function."""
        if group in self._sampled_groups:
            return
        self._sampled_groups.add(group)
        # A fused task may be the first of several groups.
        if self._current_key not in self.samples[-1:]:
            self.samples.append(self._current_key)


def _find_sample_group(key: Key, node: Any) -> Hashable:
    """Blocks are grouped by the name of their layer, and other tasks by their function."""
    if type(key) is tuple and key:
        layer_name: Hashable = key[0]
        return layer_name
    return id(getattr(node, "func", None))


def _bind_call(
    operands: Sequence[Operand], keywords: Sequence[str], operand_values: Mapping[int, Sequence[Any]]
) -> rules.BoundCall:
    """Looks up the function and the arguments of a flat call. `keywords` names its last arguments."""
    function, *arguments = [operand_values[kind][index] for kind, index in operands]
    positional_count = len(arguments) - len(keywords)
    kwargs = dict(zip(keywords, arguments[positional_count:], strict=True))
    return rules.BoundCall(function, arguments[:positional_count], kwargs)


def _evaluate_container(call: rules.BoundCall) -> Any:
    """Returns the value of a call that only builds a container of constants, and otherwise `COMPUTED`."""
    if task_shapes.is_container(call.function) and not any(argument is rules.COMPUTED for argument in call.args):
        return call.function(*call.args, **call.kwargs)
    return rules.COMPUTED


def _encode_block_index(key: tuple[Any, ...]) -> bytes:
    block_index = [item for item in key[1:] if type(item) is int]
    return marshal.dumps(block_index, MARSHAL_VERSION)


def _has_impure_key(key: Key) -> bool:
    """True if the key has a random token, or none. Nothing is known about a task that the user has named."""
    if type(key) is str:
        return _RANDOM_TOKEN.search(key) is not None or not has_token(key)
    return not _layer_has_token(layer_of(key)) and not has_token(key)


_layer_has_token: Final = functools.lru_cache(1024)(has_token)


def _has_impure_step(fused_nodes: Iterable[GraphNode]) -> bool:
    """True if Dask has fused an impure call into a task."""
    for node in fused_nodes:
        # The nodes of a `Blockwise` layer have symbolic keys, which say nothing about purity.
        is_named = type(node.key) is str and not node.key.startswith("__dask_blockwise__")
        if is_named and _has_impure_key(node.key) and _may_be_impure(node):
            return True
    return False


def _may_be_impure(node: Any) -> bool:
    """False if the node's function is known to be pure, whatever its key says."""
    function = getattr(node, "func", None)
    while type(function) is functools.partial:
        function = function.func
    if function is None or task_shapes.is_container(function):
        return False
    module = str(getattr(function, "__module__", ""))
    return not module.startswith(_FILE_READERS)
