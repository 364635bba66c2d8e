"""`KnownFunction`: all that Starling knows about a function that tasks call.

These questions are separate. Does a call change its arguments? Does it read, write or append outside of its process?
May it wait for a store? And may it be repeated? The record answers all but the last, which for a read depends on the
source.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from starling._dask_compat.remote_access import RemoteFunction


class Access(enum.IntEnum):
    """What a function itself does outside of its process. The functions among its arguments have their own records.

    The access of a task is the largest among its functions.
    """

    NONE = 0
    READS = 1
    UNKNOWN = 2
    """The function may do anything, like every function without a record."""
    WRITES = 3


class Writing(enum.Enum):
    """What a writer does to its target, and so what happens if it runs twice."""

    NEW_FILE = enum.auto()
    """The writer replaces a whole file, which its graph does not read."""
    IN_PLACE = enum.auto()
    """The writer changes a part of an array, which any function of its graph may read."""
    APPENDS = enum.auto()
    """The writer may add rows to a file or a table. A second run would duplicate them."""


class Waiting(enum.Enum):
    """Whether a call may wait for a store without a slot. Any other runs on the main thread of its process."""

    NEVER = enum.auto()
    FOR_STORE = enum.auto()
    """The function leads to its `store_call`, whose hook moves any call not known to be safe to the main thread."""
    WITH_DASKS_ENGINE = enum.auto()
    """The same, for an object whose `engine` is one of Dask's."""
    AS_FIRST_ARGUMENT = enum.auto()
    """The function calls its first argument, whose record decides."""
    IN_STEPS = enum.auto()
    """The function runs the steps of a task, and decides separately for the function of each step."""


class ReaderSource(enum.Enum):
    """Where a reader has what it reads from."""

    ARRAY = enum.auto()
    """The reader's first argument is an array of any class, and its second an index."""
    OPEN_FILE = enum.auto()
    """One of its arguments is an `OpenFile` of fsspec."""
    PARQUET_PARTS = enum.auto()
    """The reader is an object with a file system, and its argument names parts of Parquet files."""
    ORC_PARTS = enum.auto()
    """The same for ORC files."""
    ARROW_FRAGMENTS = enum.auto()
    """The reader's arguments contain fragments of an Arrow dataset."""


class CallRole(enum.Enum):
    """What fusion expects of a call: its cost, the size of its result, and whether tasks may share it."""

    OTHER = enum.auto()
    READS_BLOCK = enum.auto()
    """The call takes a source and an index. Tasks that read the same block share one read."""
    GENERATES_BLOCK = enum.auto()
    """The call draws random numbers, which counts as a read. Its third argument is the seed."""
    KEEPS_SIZE = enum.auto()
    """The call's result has as many elements as a block."""
    FACTORIZES = enum.auto()
    """The call turns labels into codes. Tasks with the same labels share one call."""
    COMBINES_PARTIALS = enum.auto()
    """The call may be fused with the tasks of the partial results that it takes."""
    CONCATENATES = enum.auto()
    SELECTS = enum.auto()
    """A task that concatenates and then selects may join those of its blocks, so that the selection reaches them."""
    COLLECTS = enum.auto()
    """The call only puts its arguments into a container, or into the final result. Reports leave it out."""


@dataclasses.dataclass(frozen=True, eq=False)
class KnownFunction:
    name: str
    """The package and the qualified name, such as `dask:mean_chunk`. The name of a class also stands for its instances,
    and `dask:M.reshape` for Dask's caller of that method."""
    modules: tuple[str, ...] = ()
    """Where releases define it. If empty, any module of the package may."""
    changes_arguments: bool = True
    """False if it is known to change no array, given no `out`, `overwrite_input` or `copy=False`. A store does not
    count."""
    positional_max: int | None = None
    """A further positional argument may be an output."""
    access: Access = Access.NONE
    source: ReaderSource | None = None
    """Set for all and only readers."""
    writing: Writing = Writing.NEW_FILE
    """Only for a writer."""
    writer: str | None = None
    """For a writer of a library: the methods whose tasks call it, as messages name them."""
    waiting: Waiting = Waiting.NEVER
    store_call: RemoteFunction | None = None
    """The function, itself or one that it calls, around which a worker gives up the task's slot."""
    feeds_parser: bool = False
    """True if it takes a function such as `pandas.read_csv`, and gives it bytes or an open file, never a path."""
    role: CallRole = CallRole.OTHER
    rule: Rule | None = None

    @property
    def package(self) -> str:
        return self.name.partition(":")[0]


@dataclasses.dataclass(frozen=True)
class Example:
    """A call on which a rule and its original must agree."""

    args: Sequence[object]
    kwargs: Mapping[str, object]
    function: Callable[..., object] | None = None
    """Stands for an original that each task composes anew, or that takes seconds to compile."""
    read_back: Callable[[], object] | None = None
    """For a write: gives what is compared in place of the result."""


class Rounding(enum.Enum):
    """Why the floats of a rule may differ from those of its original."""

    EXACT = enum.auto()
    REDUCTION = enum.auto()
    """The rule combines the elements of its first argument, a block or partial results, in a different order."""
    PRODUCT = enum.auto()
    """The rule multiplies the elements of a block in a different order."""
    WEIGHTED_SUM = enum.auto()
    """The rule sums the products of its arrays in a different order."""
    HISTOGRAM = enum.auto()
    """The rule sums the weights, which are its last argument, in a different order."""
    FORMULA = enum.auto()
    """The rule computes a formula of its arrays, whose sums have a different order."""
    FIT = enum.auto()
    """The rule solves the least-squares problem of its arrays by a different method."""


class Check(enum.Enum):
    FIRST_BLOCK = enum.auto()
    """No example can stand for a user's file. So a reader compares its first block of each variable."""


@dataclasses.dataclass(frozen=True, eq=False)
class Rule:
    """The native form of a function."""

    replace: Callable[..., object]
    """Takes the original function and its arguments, which may be lazy. It returns the original's result, perhaps as a
    lazy block, or raises `Declined` before it has had any effect."""
    example: Callable[[Any, Any], Example] | Check
    """Takes the original function, and a small block with NaN."""
    helpers: tuple[str, ...] = ()
    """The globals of the original's module that the rule calls or replaces. Without one of them it is off."""
    later_helpers: tuple[str, ...] = ()
    """The helpers that only later releases of the library have, for calls that only those releases make."""
    rounding: Rounding = Rounding.EXACT
    reduces_by: Callable[..., Any] | None = None
    """For a reduction: the ufunc that combines two partial results as the function does."""
    is_for_any_size: bool = False
    only_defers: bool = False
    """True if its gain is a temporary array less, which counts only for a block that is too large for the cache."""
    broadcasts: bool = False
    """True if two small operands may give a large result."""
    is_worthwhile: bool = True
    """False if it only passes on lazy blocks, which is no reason to interpret a task."""
