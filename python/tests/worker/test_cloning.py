"""Copies of a loaded input: each equals a new load, and shares nothing mutable with the others."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import math
import pickle
import random
import tempfile
import threading
import types
from typing import Any

import numpy as np
import pandas as pd
import pytest

from starling._protocol import serialization, wire
from starling._worker.cloning.kinds import NotClonableError
from starling._worker.cloning.planner import plan_clones


class Plain:
    pass


class Slotted:
    __slots__ = ("first", "second", "unset")


class Restored(Slotted):
    """Has slots and a dict, and derives a part of its state."""

    def __getstate__(self):
        return self.first, self.second

    def __setstate__(self, state):
        self.first, self.second = state
        self.table = np.arange(12.0)
        self.window, self.lock, self.method = self.table[2:8:2], threading.Lock(), self.__getstate__


class Tagged(list):
    pass


@dataclasses.dataclass(frozen=True)
class Frozen:
    item: Any


Pair = collections.namedtuple("Pair", ["left", "right"])


class Serialized:
    """A value whose every load gets new buffers, as a task's does."""

    def __init__(self, value):
        self._body, self._descriptor = wire.encode(serialization.dumps(value), lambda _: ([], -1))
        assert self._descriptor == -1

    def pieces(self):
        return wire.Value(self._body).pieces()

    def load(self):
        return serialization.loads(self.pieces())

    def plan(self):
        pieces = self.pieces()
        holder = [serialization.loads(pieces)]
        return plan_clones(holder, pieces, [], math.inf)


def random_leaf(rng):
    labels = [f"row {number}" for number in range(3)]
    return rng.choice(
        [
            lambda: rng.randrange(1000),
            lambda: ("text", (1.5, None)),
            lambda: bytearray(b"bytes"),
            lambda: {1, 2},
            lambda: np.arange(6).reshape(2, 3),
            lambda: np.asfortranarray(np.arange(6.0).reshape(2, 3)),
            lambda: np.arange(9)[::2],
            lambda: np.arange(3).astype("M8[s]"),
            lambda: pd.Series([1.0, 2.0, 3.0], labels),
            lambda: pd.DataFrame({"number": [1, 2, 3], "list": [[1], [2], [3]], "label": pd.Categorical(labels)}),
        ]
    )()


def random_value(rng, depth, finished, ancestors):
    """`finished` are the candidates for an alias, and `ancestors` those for a cycle."""
    if (choice := rng.random()) < 0.15 and finished:
        return rng.choice(finished)
    if choice < 0.22 and ancestors:
        return rng.choice(ancestors)
    if depth == 0:
        finished.append(random_leaf(rng))
        return finished[-1]

    def child(*parents):
        return random_value(rng, rng.randrange(depth), finished, [*ancestors, *parents])

    kind = rng.choice([list, dict, Plain, Slotted, Restored, np.ndarray, tuple, set, "closure", "reduced"])
    if kind is list:
        value = []
        value += child(value), child(value)
    elif kind is dict:
        value = {}
        value.update({"name": child(value), Plain(): child(value)} if rng.random() < 0.3 else {1: child(value)})
    elif kind in (Plain, Slotted, Restored):
        value = kind()
        value.first, value.second = child(value), child(value)
    elif kind is np.ndarray:
        value = np.empty(2, object)
        value[0], value[1] = [child()], "text"
    elif kind is tuple:
        value = rng.choice([tuple, lambda items: Frozen(items)])([child(), child()])
    elif kind is set:
        (member := Plain()).first = child()
        value = rng.choice([set, frozenset])([member])
    elif kind == "closure":
        value = (lambda captured, default: lambda argument=default: captured)(child(), child())
    else:
        first, second = child(), child()
        value = rng.choice(
            [
                lambda: Pair(first, second),
                lambda: types.SimpleNamespace(first=first, second=second),
                lambda: collections.OrderedDict(first=first, second=second),
                lambda: collections.defaultdict(list, first=first),
                lambda: collections.deque([first, second]),
                lambda: functools.partial(print, first, end=second),
            ]
        )()
    finished.append(value)
    return value


def children_of(value):
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, (list, tuple, set, frozenset, collections.deque)):
        return list(value)
    if isinstance(value, (Plain, Slotted, Frozen, types.SimpleNamespace)):
        return [getattr(value, name, None) for name in (*Slotted.__slots__, "__dict__")]
    if isinstance(value, functools.partial):
        return [value.args, value.keywords]
    if isinstance(value, np.ndarray):
        return list(value) if value.dtype == object else []
    if isinstance(value, pd.DataFrame):
        return list(value["list"])
    if hasattr(value, "__func__"):
        return [value.__self__]
    return [value.__closure__[0].cell_contents, value.__defaults__] if hasattr(value, "__closure__") else []


def describe(root):
    """The mutable objects of a value, and a description of their contents and aliases."""
    numbers, objects, description, stack = {}, [], [], [root]
    while stack:
        value = stack.pop()
        if type(value) in serialization.PLAIN:
            description.append(value)
        elif id(value) in numbers:
            description.append(("alias", numbers[id(value)]))
        else:
            numbers[id(value)] = len(objects)
            objects.append(value)
            stack += (children := children_of(value))
            description.append((type(value), len(children), contents_of(value)))
    return objects, description


def contents_of(value):
    if isinstance(value, np.ndarray) and value.dtype != object:
        return value.dtype, value.strides, value.flags.writeable, value.tolist()
    if isinstance(value, (pd.Series, pd.DataFrame)):
        return repr(value.to_dict()), repr(value.dtypes), value.index.name
    if isinstance(value, Restored):
        return np.shares_memory(value.table, value.window), value.lock.locked()
    return bytes(value) if isinstance(value, bytearray) else None


def change(value):
    if isinstance(value, (list, collections.deque, bytearray)):
        value.append(7)
    elif isinstance(value, (dict, set)):
        value.clear()
    elif isinstance(value, np.ndarray):
        value[...] = np.ones((), value.dtype)
    elif isinstance(value, (pd.Series, pd.DataFrame)):
        value.iloc[(0,) * value.ndim] = -1
        value.index.name = "changed"
    elif isinstance(value, (Slotted, types.SimpleNamespace)):
        value.first = value.unset = "changed"
    elif isinstance(value, type(threading.Lock())):
        value.acquire()
    elif hasattr(value, "__closure__") and not hasattr(value, "__func__"):
        value.__closure__[0].cell_contents = value.__defaults__ = ("changed",)


@pytest.mark.slow
def test_no_change_to_a_copy_of_a_random_value_reaches_the_next():
    planned = 0
    for seed in range(120):
        try:
            serialized = Serialized(random_value(random.Random(seed), 5, [], []))
            _, expected = describe(serialized.load())
        except (TypeError, AttributeError, pickle.PickleError):
            # Pickle does not support every cycle.
            continue
        try:
            plan = serialized.plan()
        except NotClonableError as error:
            if "cycle" in str(error):
                continue
            raise
        planned += 1
        for _ in range(3):
            objects, description = describe(plan.clone(serialized.pieces()))
            assert description == expected, f"seed {seed}"
            for each in objects:
                change(each)
    assert planned >= 90


class Hooked:
    """Gets as its attribute `item` what a function returns for it."""

    def __init__(self, make):
        self.make = make

    def __setstate__(self, state):
        self.item = state["make"](self)


class Finalized:
    def __del__(self):
        pass


SENTINEL, CACHE, INSTANCES, WEIGHTS = Plain(), {}, [], np.zeros(10)
HOOKS = {
    "a sentinel": lambda _: SENTINEL,
    "a cache": lambda _: CACHE,
    "a view of a global array": lambda _: WEIGHTS[2:],
    "a registration": lambda self: INSTANCES.append(self),
    "a finalizer": lambda _: Finalized(),
    "a new seed": lambda _: np.random.default_rng(),
    "a cached method": lambda self: functools.lru_cache(self.__setstate__),
    "a subclass of a native type": lambda _: Tagged(),
    "a cache in an ordered dict": lambda _: collections.OrderedDict(cache=CACHE),
    "a generator": lambda _: (number for number in range(3)),
    "the id of an object": lambda _: (item := [], {id(item): "name"}),
    "the address of an array": lambda _: [array := np.zeros(3), array.ctypes.data],
    "a temporary directory": lambda _: tempfile.TemporaryDirectory(),
    "an array in a bytearray": lambda _: (memory := bytearray(8), np.frombuffer(memory)),
}


def run_hook(name, self):
    return HOOKS[name](self)


@pytest.mark.filterwarnings("ignore:Implicitly cleaning up")
@pytest.mark.parametrize("name", HOOKS)
def test_what_a_copy_would_not_reproduce_is_declined(name):
    with pytest.raises(NotClonableError):
        Serialized(Hooked(functools.partial(run_hook, name))).plan()


def test_a_namespace_with_a_number_as_key_is_declined():
    namespace = types.SimpleNamespace()
    vars(namespace)[1] = "one"
    with pytest.raises(NotClonableError, match="not a string"):
        Serialized(namespace).plan()


@pytest.mark.parametrize(("kind", "make_item"), [(set, int), (set, Frozen), (frozenset, Frozen)])
def test_a_copy_of_a_set_has_the_order_of_a_load(kind, make_item):
    rng, planned = random.Random(0), 0
    for length in range(60):
        serialized = Serialized(kind(make_item(rng.randrange(10**6)) for _ in range(length)))
        with contextlib.suppress(NotClonableError):
            assert list(serialized.plan().clone(())) == list(serialized.load())
            planned += 1
    assert planned >= 20


@pytest.mark.parametrize("kind", ["intervals", "objects"])
def test_copies_of_a_large_index_without_a_shared_hash_table_can_be_searched(kind):
    index = pd.interval_range(0, 10_000) if kind == "intervals" else pd.Index([Plain(), *range(10_000)])
    pieces = serialization.dumps(index)
    plan = plan_clones([serialization.loads(pieces)], pieces, [], math.inf)
    for _ in range(3):
        copy = plan.clone(pieces)
        assert copy.get_loc(copy[0]) == 0


def test_the_attributes_of_a_class_that_came_with_its_code_are_reset():
    @dataclasses.dataclass
    class Local:
        name: str
        seen = []  # noqa: RUF012

        def visit(self):
            self.seen.append(self.name)
            return len(self.seen)

    plan = Serialized(Local("first")).plan()
    assert [plan.clone(()).visit() for _ in range(3)] == [1, 1, 1]


def test_a_dataclass_that_came_with_its_code_keeps_its_fields():
    @dataclasses.dataclass
    class Local:
        name: str
        tags: list = dataclasses.field(default_factory=list)

    assert dataclasses.asdict(Serialized(Local("first")).plan().clone(())) == {"name": "first", "tags": []}


@pytest.mark.parametrize("kind", ["integers", "objects", "strings", "levels"])
def test_copies_of_a_table_share_the_hash_table_of_its_index(kind):
    numbers = np.random.default_rng(0).permutation(10_000)
    index = {
        "integers": lambda: pd.Index(numbers),
        "objects": lambda: pd.Index(map(str, numbers), dtype=object),
        "strings": lambda: pd.Index(list(map(str, numbers)), dtype="string[pyarrow]"),
        "levels": lambda: pd.MultiIndex.from_arrays([numbers // 100, numbers % 100]),
    }[kind]()
    serialized = Serialized(pd.Series(np.arange(10_000, dtype="i2"), index))
    plan, engines = serialized.plan(), []
    for use in range(4):
        table = plan.clone(serialized.pieces())
        assert list(table.loc[index[[5, 7]]]) == [5, 7]
        assert list(table.iloc[5:9].loc[index[[6]]]) == [6]
        assert table[index[9]] == 9
        assert table.index.names[0] is None
        engines.append(table.index._engine)
        table.iloc[:] = 0
        # This may clear the cache of the index, which would hide the first search.
        if use:
            table.index.names = ["changed"] * index.nlevels
    assert len(set(map(id, engines))) == 2
