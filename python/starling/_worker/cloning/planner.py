"""Walks a value that was just loaded, and plans its copies.

Containers, functions and plain instances are copied directly, so `__setstate__` does not run again. But such a method
may have attached an object of the process, such as a sentinel or a cache, or have registered its own object somewhere.
Reference counts show that: an object with more references than the value explains makes the planner decline. The counts
are not known for the result of a reducer, which is used only for the types that `kinds` lists.
"""

from __future__ import annotations

import builtins
import collections
import contextlib
import functools
import io
import itertools
import operator
import pickle
import sys
import threading
import time
import types
import weakref
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

import cloudpickle

from starling._dask_compat import private_members
from starling._protocol.load_hooks import LOAD_HOOKS, overrides
from starling._protocol.wire import Buffer
from starling._worker.cloning import indexes, kinds, plan
from starling._worker.cloning.buffers import ArrayLayout, BufferMap, address_of
from starling._worker.cloning.kinds import CloneKind, NotClonableError
from starling._worker.cloning.plan import ClonePlan, Items, Link, Setter

_OBJECTS_PER_CLOCK_READ: Final = 64
_SIZE_SAMPLES: Final = 64
_PLAN_BYTES_PER_OBJECT: Final = 150
_LOCKS: Final = {type(make()): make for make in (threading.Lock, threading.RLock)}


def plan_clones(holder: list[Any], pieces: Sequence[Buffer], read_only: Iterable[Any], seconds: float) -> ClonePlan:
    """Plans the copies of the only item of `holder`, to which the caller has no other reference. They share the objects
    in `read_only`. Raises `TimeoutError` after `seconds` of CPU time, and `NotClonableError` if it declines."""
    return _Planner(pieces, read_only, time.thread_time() + seconds).run(holder)


class _Planner:
    """Plans the copies of one value. The `_add` methods take `is_counted`, which is false within a reducer's result."""

    def __init__(self, pieces: Sequence[Buffer], read_only: Iterable[Any], deadline: float) -> None:
        self._plan, self._deadline = ClonePlan(), deadline
        self._buffers = BufferMap(pieces)
        self._piece_numbers = {id(piece): number for number, piece in enumerate(pieces) if number}
        # By `id`: the number of each object that was visited, or `None` if it is shared.
        self._numbers: dict[int, int | None] = dict.fromkeys(map(id, (*read_only, vars(builtins))))
        # By number: the references that the value explains, or `None` if they are unknown.
        self._references: list[int | None] = []
        # The objects whose copies may still lack links, and the lowest of them that the current object reaches. These
        # find the cycles, as in Tarjan's algorithm.
        self._incomplete: dict[int, None] = {}
        self._lowest = 0
        # The objects that no step has built yet, with the links that wait for them.
        self._unbuilt: dict[int, list[Link]] = {}
        self._links: list[Link] = []
        self._last_steps: list[plan.Step] = []
        self._kinds: dict[type, CloneKind] = {}
        self._slots: dict[type, list[Any]] = {}
        self._classes: list[type] = []
        self._array_memory: set[int] = set()
        # Collections of shared objects that include integers. One of them may be the address of an object or an array.
        self._integers: list[Collection[Any]] = []
        self._array_addresses: set[int] = set()

    def run(self, holder: list[Any]) -> ClonePlan:
        self._visit(holder, True)
        self._references[0] = None
        # The list grows meanwhile.
        for cls in self._classes:
            self._add_class_state(cls)
        self._flush_links()
        self._plan.steps += self._last_steps
        self._check_references()
        if any(overrides(cls, LOAD_HOOKS) for cls in self._kinds):
            self._check_addresses()
        return self._plan

    def _check_addresses(self) -> None:
        addresses = self._array_addresses.union(key for key, number in self._numbers.items() if number is not None)
        if not all(map(addresses.isdisjoint, self._integers)):
            raise NotClonableError("it contains the address of one of its objects")

    def _check_references(self) -> None:
        objects = self._plan.objects
        objects.append(object())
        *counts, baseline = map(sys.getrefcount, objects)
        objects.pop()
        for count, explained, each in zip(counts, self._references, objects, strict=True):
            if explained is not None and count - baseline != explained:
                raise NotClonableError(f"the process refers to its {type(each).__qualname__}")

    # The walk.

    def _visit(self, value: Any, is_counted: bool) -> int | None:
        """Returns the number of an object, or `None` if copies share it."""
        number = self._numbers.get(id(value), -1)
        if number == -1:
            if self._is_shared(value):
                self._plan.nbytes += len(value) if type(value) in (str, bytes) else 0
                if type(value) is int:
                    self._integers.append((value,))
                return None
            number = self._add(value, is_counted)
        if number is not None:
            if number in self._incomplete:
                self._lowest = min(self._lowest, number)
            self._count_reference(number, is_counted)
        return number

    def _count_reference(self, number: int, is_counted: bool) -> None:
        explained = self._references[number]
        self._references[number] = explained + 1 if is_counted and explained is not None else None

    def _kind_of(self, cls: type) -> CloneKind:
        if (kind := self._kinds.get(cls)) is None:
            kind = self._kinds[cls] = kinds.kind_of(cls)
            self._note_class(cls)
        return kind

    def _note_class(self, cls: type) -> None:
        for base in (*cls.__mro__, *type(cls).__mro__):
            if private_members.is_class_by_value(base) and base not in self._classes:
                self._classes.append(base)

    def _is_shared(self, value: Any) -> bool:
        cls = type(value)
        if self._kind_of(cls) is CloneKind.SHARED:
            return True
        if issubclass(cls, type):
            self._note_class(value)
            return True
        return kinds.is_shared_object(value)

    def _are_shared(self, items: Collection[Any]) -> bool:
        """A quick test of many items, which may miss some that are shared."""
        classes = set(map(type, items))
        others = [cls for cls in classes if self._kind_of(cls) is not CloneKind.SHARED]
        if len(others) == 1 and others[0] in kinds.TYPES_WITH_ZONE:
            zones = {type(each.tzinfo) for each in items if type(each) is others[0]}
            others = [cls for cls in zones if self._kind_of(cls) is not CloneKind.SHARED]
        if others == [tuple]:
            return self._are_shared([item for each in items if type(each) is tuple for item in each])
        if not others and int in classes:
            self._integers.append(list(items))
        if not others and items:
            sizes = list(map(sys.getsizeof, itertools.islice(items, _SIZE_SAMPLES)))
            self._plan.nbytes += sum(sizes) * len(items) // len(sizes)
        return not others

    def _add(self, value: Any, is_counted: bool) -> int | None:
        number = self._numbers[id(value)] = len(self._references)
        if number % _OBJECTS_PER_CLOCK_READ == 0 and time.thread_time() > self._deadline:
            raise TimeoutError
        self._plan.objects.append(value)
        self._plan.copiers.append(_nothing)
        self._plan.nbytes += _PLAN_BYTES_PER_OBJECT
        self._references.append(0)
        self._unbuilt[number], self._incomplete[number] = [], None
        outer_lowest, self._lowest = self._lowest, number
        self._method_for(type(value))(self, number, value, is_counted)
        if self._lowest == number:
            while self._incomplete.popitem()[0] != number:
                pass
        self._lowest = min(self._lowest, outer_lowest)
        return self._numbers[id(value)]

    def _method_for(self, cls: type) -> Callable[[_Planner, int, Any, bool], None]:
        if (method := _METHODS.get(cls)) is not None:
            return method
        if cls is getattr(sys.modules.get("numpy"), "ndarray", None):
            return _Planner._add_array
        if (kind := self._kinds[cls]) is CloneKind.UNKNOWN:
            raise NotClonableError(f"it contains a {cls.__qualname__}")
        return _METHODS[kind]

    # The ways to copy an object.

    def _share(self, number: int) -> None:
        # A step may refer to it already.
        self._copy(number, _same)
        self._numbers[id(self._plan.objects[number])] = self._references[number] = None

    def _copy(self, number: int, copier: Callable[[Any], Any]) -> None:
        """Copies an object before all steps, so that it can be part of a cycle."""
        self._plan.copiers[number] = copier
        self._links += self._unbuilt.pop(number)

    def _build(self, number: int, step: plan.Step) -> None:
        self._plan.steps.append(step)
        self._links += self._unbuilt.pop(number)

    def _link(self, setter: Setter, parent: int, children: Iterable[tuple[Any, Any]], is_counted: bool) -> None:
        """Replaces the children in the shallow copy of `parent`."""
        for key, value in children:
            if (child := self._visit(value, is_counted)) is not None:
                self._unbuilt.get(child, self._links).append((setter, parent, key, child))

    def _items(self, values: Iterable[Any], is_counted: bool) -> Items:
        """The items for a step that only stores them."""
        items = Items(list(values), [])
        for position, value in enumerate(items.shared):
            if (number := self._visit(value, is_counted)) is not None:
                if number in self._unbuilt:
                    raise NotClonableError(f"its {type(value).__qualname__} is part of a cycle")
                items.shared[position] = None
                items.numbers.append((position, number))
        return items

    def _complete_items(self, values: Iterable[Any], is_counted: bool, are_keys: bool = False) -> Items:
        """The items for a step that looks into them."""
        items = self._items(values, is_counted)
        for _, number in items.numbers:
            cls: Any = type(self._plan.objects[number])
            if number in self._incomplete and not (are_keys and cls.__hash__ is object.__hash__):
                raise NotClonableError(f"its {cls.__qualname__} is part of a cycle")
        self._flush_links()
        return items

    def _flush_links(self) -> None:
        if self._links:
            self._plan.steps.append(plan.link_step(self._links))
            self._links = []

    # The types.

    def _add_list(self, number: int, value: list[Any] | collections.deque[Any], is_counted: bool) -> None:
        self._plan.nbytes += sys.getsizeof(value)
        self._copy(number, type(value).copy)
        if not self._are_shared(value):
            self._link(operator.setitem, number, enumerate(value), is_counted)

    def _add_dict(self, number: int, value: dict[Any, Any], is_counted: bool) -> None:
        self._plan.nbytes += sys.getsizeof(value)
        if getattr(value, "__dict__", None):
            raise NotClonableError(f"its {type(value).__qualname__} has attributes")
        are_keys_shared = self._are_shared(value)
        self._copy(number, type(value).copy if are_keys_shared else _empty)
        if isinstance(value, collections.defaultdict):
            self._link(setattr, number, [("default_factory", value.default_factory)], is_counted)
        if are_keys_shared:
            if not self._are_shared(value.values()):
                self._link(operator.setitem, number, value.items(), is_counted)
            return
        values, keys = self._items(value.values(), is_counted), self._complete_items(value, is_counted, True)
        self._plan.steps.append(plan.fill_step(number, keys, values))

    def _add_namespace(self, number: int, value: types.SimpleNamespace, is_counted: bool) -> None:
        if not all(isinstance(name, str) for name in vars(value)):
            raise NotClonableError("it contains a namespace with a key that is not a string")
        self._copy(number, lambda original: types.SimpleNamespace(**vars(original)))
        self._link(setattr, number, vars(value).items(), is_counted)

    def _add_set(self, number: int, value: set[Any], is_counted: bool) -> None:
        self._plan.nbytes += sys.getsizeof(value)
        are_shared = self._are_shared(value)
        if are_shared and _have_same_order(value, value.copy()):
            return self._copy(number, set.copy)
        self._copy(number, _empty)
        items = Items(list(value), []) if are_shared else self._complete_items(value, is_counted, True)
        self._check_order(value, items)
        self._plan.steps.append(plan.update_step(number, set.update, items))

    def _add_immutable_container(self, number: int, value: Collection[Any], is_counted: bool) -> None:
        if self._are_shared(value):
            return self._share(number)
        is_tuple = isinstance(value, tuple)
        items = self._items(value, is_counted) if is_tuple else self._complete_items(value, is_counted, True)
        if not items.numbers:
            return self._share(number)
        if not is_tuple:
            self._check_order(value, items)
        # The constructor of a subclass may change the items.
        base: Any = tuple if is_tuple else frozenset
        build = functools.partial(base.__new__, type(value))
        self._build(number, plan.build_step(number, build, items))

    def _check_order(self, value: Collection[Any], items: Items) -> None:
        """Every load of a set has the same order, on which tasks may rely, unless its items are hashed by address."""
        classes: set[Any] = {type(self._plan.objects[number]) for _, number in items.numbers}
        if all(cls.__hash__ is not object.__hash__ for cls in classes) and not _have_same_order(
            value, set(iter(value))
        ):
            raise NotClonableError("a copy of its set would have another order")

    def _add_instance(self, number: int, value: Any, is_counted: bool) -> None:
        cls = type(value)
        if weakref.getweakrefcount(value) or (not is_counted and kinds.may_be_singleton(cls)):
            raise NotClonableError(f"the process may refer to its {cls.__qualname__}")
        if (slots := self._slots.get(cls)) is None:
            slots = self._slots[cls] = list(kinds.slots_of(cls))
        self._copy(number, functools.partial(plan.copy_instance, slots))
        children = []
        for slot in slots:
            with contextlib.suppress(AttributeError):
                children.append((slot, slot.__get__(value)))
        self._link(_set_slot, number, children, True)
        if cls.__dictoffset__:
            attributes = object.__getattribute__(value, "__dict__")
            if self._numbers.get(id(attributes), -1) is None:
                raise NotClonableError("the attributes of an object are read-only, but the object is not")
            self._link(object.__setattr__, number, [("__dict__", attributes)], True)

    def _add_function(self, number: int, value: types.FunctionType, _: bool) -> None:
        variables = value.__globals__
        if getattr(sys.modules.get(variables.get("__name__", "")), "__dict__", None) is variables:
            self._numbers[id(variables)] = None
        attributes = [getattr(value, name) for name in plan.FUNCTION_ATTRIBUTES]
        items = self._items([value.__code__, variables, value.__closure__, *attributes], True)
        self._build(number, plan.build_step(number, plan.build_function, items))

    def _add_cell(self, number: int, value: types.CellType, _: bool) -> None:
        self._copy(number, plan.copy_cell)
        try:
            children = [("cell_contents", value.cell_contents)]
        except ValueError:
            return
        self._link(setattr, number, children, True)

    def _add_method(self, number: int, value: types.MethodType, _: bool) -> None:
        items = self._items([value.__func__, value.__self__], True)
        self._build(number, plan.build_step(number, lambda parts: types.MethodType(*parts), items))

    def _add_partial(self, number: int, value: functools.partial[Any], _: bool) -> None:
        items = self._items([value.func, value.args, value.keywords, vars(value)], True)
        self._build(number, plan.build_step(number, plan.build_partial, items))

    def _add_lock(self, number: int, value: Any, _: bool) -> None:
        if not repr(value).startswith("<unlocked"):
            raise NotClonableError("it contains a lock that is held")
        self._copy(number, lambda lock: _LOCKS[type(lock)]())

    def _add_reduced(self, number: int, value: Any, _: bool) -> None:
        cls = type(value)
        reducers = cloudpickle.Pickler.dispatch_table
        try:
            reduced = reducers[cls](value) if cls in reducers else value.__reduce_ex__(5)
        except (NotImplementedError, TypeError, ValueError, pickle.PicklingError) as error:
            # The code that loads a value may create objects that were never pickled.
            raise NotClonableError(f"its {cls.__qualname__} cannot be pickled") from error
        if isinstance(reduced, str):
            if not kinds.is_importable(value, reduced):
                raise NotClonableError(f"its {cls.__qualname__} cannot be imported")
            return self._share(number)
        if any(extra is not None for extra in reduced[3:]):
            raise NotClonableError(f"its {cls.__qualname__} is rebuilt from more than arguments and a state")
        parts = (*reduced, None)[:3]
        self._build(number, plan.build_step(number, plan.build_reduced, self._complete_items(parts, False)))
        if indexes.is_large_index(value) and all(map(self._are_shared, indexes.object_labels(value))):
            table = indexes.SharedHashTable(value)
            # The table refers to the index.
            self._count_reference(number, True)
            self._plan.hash_tables.append(table)
            self._plan.nbytes += table.nbytes
            self._plan.steps.append(lambda clones, _: table.attach(clones[number]))

    def _add_class_state(self, cls: type) -> None:
        """Each load of a class that came with its code resets its attributes, and so the globals of its methods."""
        reduced = cloudpickle.Pickler(io.BytesIO()).reducer_override(cls)
        if reduced is not NotImplemented:
            _, _, state, _, _, set_state = reduced
            items = self._complete_items([state], False)
            self._plan.class_steps.append(lambda clones, _: set_state(cls, *items.resolve(clones)))

    # Memory.

    def _use_piece(self, number: int, build: Callable[[Buffer], Any], piece: int) -> None:
        self._plan.pieces.add(piece)
        self._build(number, plan.buffer_step(number, build, piece))

    def _claim_memory(self, owner: object) -> None:
        """Separate copies of objects that use the same memory would not see each other's changes."""
        if id(owner) in self._array_memory:
            raise NotClonableError("several of its objects use one buffer")
        self._array_memory.add(id(owner))

    def _add_bytes(self, number: int, value: bytearray | memoryview, _: bool) -> None:
        if (piece := self._piece_numbers.get(id(value))) is not None:
            self._references[number] = None
            return self._use_piece(number, _same, piece)
        if isinstance(value, memoryview):
            raise NotClonableError("it contains a memoryview")
        self._claim_memory(value)
        self._plan.nbytes += len(value)
        self._copy(number, bytearray)

    def _add_pickle_buffer(self, number: int, value: pickle.PickleBuffer, _: bool) -> None:
        """A reducer has exposed the memory of its object."""
        memory = value.raw()
        if (owner := self._numbers.get(id(memory.obj))) is not None:
            self._count_reference(owner, True)
        length, is_read_only = len(memory), memory.readonly
        if (found := self._buffers.find(address_of(memory)) if length else None) is None:
            self._plan.nbytes += length
            return self._copy(number, lambda buffer: (bytes if is_read_only else bytearray)(buffer.raw()))
        span = slice(found.offset, found.offset + length)

        def view(piece: Buffer) -> memoryview:
            return memoryview(piece)[span].toreadonly() if is_read_only else memoryview(piece)[span]

        self._use_piece(number, view, found.piece)

    def _add_array(self, number: int, value: Any, is_counted: bool) -> None:
        base, holds_objects = value.base, value.dtype.kind == "O"
        is_view = isinstance(base, sys.modules["numpy"].ndarray)
        if not kinds.is_shared_object(value.dtype):
            raise NotClonableError(f"it contains an array of {value.dtype}")
        self._array_addresses.add(address := address_of(value))
        found = self._buffers.find(address) if value.size else None
        if is_view and is_counted and found is None and holds_objects:
            raise NotClonableError("it contains a view of objects")
        if found is not None:
            self._use_piece(number, ArrayLayout.of(value, found.offset).view, found.piece)
            if is_view:
                self._visit(base, False)
        elif is_view and value.size and not holds_objects:
            layout = ArrayLayout.of(value, address - address_of(base))
            if not base.flags.forc:
                raise NotClonableError("it contains a view of memory with gaps")
            items = self._items([base], is_counted)
            self._build(number, plan.build_step(number, lambda bases: layout.view(*bases), items))
        else:
            self._add_array_copy(number, value, is_counted)

    def _add_array_copy(self, number: int, value: Any, is_counted: bool) -> None:
        holds_objects = value.dtype.kind == "O"
        if value.base is not None and value.size and not holds_objects:
            owner = value.base.obj if isinstance(value.base, memoryview) else value.base
            if is_counted and not isinstance(owner, (bytes, bytearray)):
                raise NotClonableError(f"it contains an array in a {type(owner).__qualname__}")
            self._claim_memory(owner)
        self._plan.nbytes += value.nbytes
        self._copy(number, operator.methodcaller("copy", "K"))
        if holds_objects and not self._are_shared(items := value.ravel("K").tolist()):
            self._link(_set_element, number, enumerate(items), is_counted)
        if not value.flags.writeable:
            self._last_steps.append(lambda clones, _: clones[number].setflags(write=False))


_METHODS: Final[dict[type | CloneKind, Callable[[_Planner, int, Any, bool], None]]] = {
    CloneKind.INSTANCE: _Planner._add_instance,
    CloneKind.NAMED_TUPLE: _Planner._add_immutable_container,
    CloneKind.REDUCED: _Planner._add_reduced,
    list: _Planner._add_list,
    collections.deque: _Planner._add_list,
    dict: _Planner._add_dict,
    collections.Counter: _Planner._add_dict,
    collections.OrderedDict: _Planner._add_dict,
    collections.defaultdict: _Planner._add_dict,
    types.SimpleNamespace: _Planner._add_namespace,
    set: _Planner._add_set,
    tuple: _Planner._add_immutable_container,
    frozenset: _Planner._add_immutable_container,
    bytearray: _Planner._add_bytes,
    memoryview: _Planner._add_bytes,
    pickle.PickleBuffer: _Planner._add_pickle_buffer,
    types.FunctionType: _Planner._add_function,
    types.CellType: _Planner._add_cell,
    types.MethodType: _Planner._add_method,
    functools.partial: _Planner._add_partial,
    **dict.fromkeys(_LOCKS, _Planner._add_lock),
}


def _have_same_order(first: Iterable[Any], second: Iterable[Any]) -> bool:
    return all(map(operator.is_, first, second))


def _nothing(_: Any) -> None:
    return None


def _same(value: Any) -> Any:
    return value


def _empty(container: Any) -> Any:
    return type(container)()


def _set_slot(instance: Any, slot: Any, value: Any) -> None:
    slot.__set__(instance, value)


def _set_element(array: Any, position: int, value: Any) -> None:
    array.ravel("K")[position] = value
