"""The Dask expressions that hand partitions from Python tasks to the engine, and back."""

from __future__ import annotations

import uuid
from typing import Any, ClassVar

from toolz import identity  # type: ignore[import-untyped]

from starling._dask_compat.expressions import Blockwise, BlockwiseIO, FrameExpr, Task, TaskRef
from starling._frames import convert
from starling._frames.expressions import Expr
from starling._frames.tasks.source_tasks import real_dtypes_to_arrow


class FragmentResult(FrameExpr):  # type: ignore[misc]
    """A fragment's result as a Dask expression.

    `tables` is a :class:`ResultTables`, `example` is the `meta`, and `bounds` has the divisions if they are known.
    """

    _parameters: ClassVar = ["tables", "example", "bounds"]

    @property
    def _meta(self) -> Any:
        return self.example

    def _divisions(self) -> tuple[Any, ...]:
        npartitions = len(self.tables.items)
        return self.bounds or (None,) * (npartitions + 1)

    @property
    def unique_partition_mapping_columns_from_shuffle(self) -> Any:
        """Dask uses this to decide whether later operations must shuffle again."""
        return self.tables.replaced.unique_partition_mapping_columns_from_shuffle

    def __dask_tokenize__(self) -> str:
        return str(self.tables.token)


class FromEngine(FragmentResult, BlockwiseIO):  # type: ignore[misc]
    """Converts the Arrow tables of a query, or their futures, to pandas. It is blockwise, so Dask fuses the conversion
    with the step that consumes it."""

    _parameters: ClassVar = ["tables", "result_shape", "example", "bounds"]
    _funcname = "from_engine"

    def _task(self, name: Any, index: int) -> Any:
        return Task(name, convert.to_pandas, self.tables.items[index], self.result_shape)


class FromTasks(FragmentResult, BlockwiseIO):  # type: ignore[misc]
    """The futures of pandas partitions that tasks have computed for a query. See `held_partitions`."""

    _parameters: ClassVar = ["tables", "example", "bounds"]
    _funcname = "from_tasks"

    def _task(self, name: Any, index: int) -> Any:
        return Task(name, identity, self.tables.items[index])


class ResultTables:
    """An opaque wrapper for a fragment's result. Dask's optimizer would otherwise traverse and hash it in every
    pass."""

    def __init__(self, items: list[Any], replaced: Expr, token: str | None = None) -> None:
        self.items = items
        """For each partition, a future or a `pyarrow.Table`."""
        self.replaced = replaced
        """The expression that the engine has computed."""
        self.token = token or uuid.uuid4().hex

    def __dask_tokenize__(self) -> str:
        return self.token


class ToEngine(Blockwise):  # type: ignore[misc]
    """Converts the `fields` of each partition to Arrow. Dask fuses this into the task that computes the partition."""

    _parameters: ClassVar = ["frame", "fields", "token"]
    _funcname = "to_engine"

    @property
    def _meta(self) -> Any:
        return self.frame._meta

    @property
    def _name(self) -> str:
        return f"{self._funcname}-{self.deterministic_token}"

    def _task(self, name: Any, index: int) -> Any:
        partition = TaskRef((self.frame._name, index))
        if self.frame.ndim == 2:
            columns = tuple(self._meta.columns)
            return Task(name, convert.frame_to_arrow, partition, index, self.fields, columns)
        ndim = 1
        return Task(name, convert.to_arrow, partition, index, self.fields, ndim)


class ToEngineWithDtypes(ToEngine):
    """Like `ToEngine`, but accepts other dtypes than those in `meta`, and reports them in the Arrow metadata."""

    def _task(self, name: Any, index: int) -> Any:
        columns = tuple(self._meta.columns) if self.frame.ndim == 2 else None
        partition = TaskRef((self.frame._name, index))
        return Task(name, real_dtypes_to_arrow, partition, index, self.fields, columns)


def is_in_client(expr: Expr) -> bool:
    """True for the result of a fragment whose rows have been fetched."""
    # An Arrow table has a schema, and a future has none.
    return isinstance(expr, FromEngine) and hasattr(expr.tables.items[0], "schema")


def local_result(expr: Expr) -> Any:
    """Converts a result that is already in the client to pandas. Any other expression is returned unchanged."""
    if is_in_client(expr):
        return convert.to_pandas(expr.tables.items[0], expr.result_shape)
    return expr
