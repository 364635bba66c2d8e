"""The Dask expressions that hand partitions from Python tasks to the engine, and back."""

from __future__ import annotations

import uuid
from typing import Any, ClassVar

from starling._dask_compat.expressions import Blockwise, BlockwiseIO, FrameExpr, Task, TaskRef
from starling._frames import convert
from starling._frames.expressions import Expr
from starling._frames.tasks.source_tasks import real_dtypes_to_arrow


class FragmentResult(FrameExpr):  # type: ignore[misc]
    """A fragment's result as a Dask expression."""

    _parameters: ClassVar = ["tables", "example", "bounds"]

    @property
    def _meta(self) -> Any:
        return self.example

    def _divisions(self) -> tuple[Any, ...]:
        return self.bounds or (None,) * (len(self.tables.items) + 1)

    @property
    def unique_partition_mapping_columns_from_shuffle(self) -> Any:
        """Dask uses this to decide whether later operations must shuffle again."""
        return self.tables.replaced.unique_partition_mapping_columns_from_shuffle

    def __dask_tokenize__(self) -> str:
        return str(self.tables.token)


class FromEngine(FragmentResult, BlockwiseIO):  # type: ignore[misc]
    """Arrow tables, or their futures. The conversion to pandas fuses with its consumer."""

    _parameters: ClassVar = ["tables", "result_shape", "example", "bounds"]
    _funcname = "from_engine"

    def _task(self, name: Any, index: int) -> Any:
        return Task(name, convert.to_pandas, self.tables.items[index], self.result_shape)


class ResultTables:
    """An opaque wrapper for a fragment's result. Dask's optimizer would otherwise traverse and hash it in every
    pass."""

    def __init__(self, items: list[Any], replaced: Expr, token: str | None = None) -> None:
        self.items, self.replaced, self.token = items, replaced, token or uuid.uuid4().hex

    def __dask_tokenize__(self) -> str:
        return self.token


class ToEngine(Blockwise):  # type: ignore[misc]
    """Converts each partition to Arrow, in the task that computes it."""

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
            return Task(name, convert.frame_to_arrow, partition, index, self.fields, tuple(self._meta.columns))
        return Task(name, convert.to_arrow, partition, index, self.fields, 1)


class ToEngineWithDtypes(ToEngine):
    """Reports the dtypes of each partition, which may differ from `meta`."""

    def _task(self, name: Any, index: int) -> Any:
        columns = tuple(self._meta.columns) if self.frame.ndim == 2 else None
        return Task(name, real_dtypes_to_arrow, TaskRef((self.frame._name, index)), index, self.fields, columns)


def is_in_client(expr: Expr) -> bool:
    """True for the result of a fragment whose rows have been fetched."""
    return isinstance(expr, FromEngine) and hasattr(expr.tables.items[0], "schema")


def local_result(expr: Expr) -> Any:
    """Converts a result that is already in the client to pandas. Any other expression is returned unchanged."""
    return convert.to_pandas(expr.tables.items[0], expr.result_shape) if is_in_client(expr) else expr
