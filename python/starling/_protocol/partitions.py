"""Arrow tables as task outputs that the SQL engine can read and write: a pickle whose only buffer is an IPC stream."""

from __future__ import annotations

import pickle
from typing import TYPE_CHECKING, Final

from starling._protocol.reducers import LoadsAs
from starling._protocol.wire import Buffer

if TYPE_CHECKING:
    import pyarrow

_BATCH_ROWS: Final = 8192
"""The size of the engine's own batches."""


def as_partition(table: pyarrow.Table) -> object:
    """Wraps a table as a task result that queries can read. Other tasks and `Future.result` get the table back, with
    `string_view` and `binary_view` converted to their large types."""
    import pyarrow

    if not isinstance(table, pyarrow.Table):
        raise TypeError(f"a partition is a pyarrow.Table, and not a {type(table).__qualname__}")
    table = without_views(table)
    counter = pyarrow.MockOutputStream()
    _write_stream(table, counter)
    # A buffer that grows would be copied several times.
    stream = pyarrow.allocate_buffer(counter.size())
    _write_stream(table, pyarrow.FixedSizeBufferWriter(stream))
    return LoadsAs(load_table, pickle.PickleBuffer(stream))


def load_table(stream: Buffer) -> pyarrow.Table:
    """Reads an Arrow IPC stream without copying. Pickles refer to this function, including those written by the
    engine."""
    import pyarrow

    return pyarrow.ipc.open_stream(pyarrow.py_buffer(stream)).read_all()


def without_views(table: pyarrow.Table) -> pyarrow.Table:
    """The table without string and binary views. A stream would repeat all their buffers for each batch."""
    import pyarrow

    schema = pyarrow.schema(map(_field_without_views, table.schema), table.schema.metadata)
    return table if schema == table.schema else table.cast(schema)


def _field_without_views(field: pyarrow.Field) -> pyarrow.Field:
    import pyarrow

    kind, types = field.type, pyarrow.types
    if types.is_string_view(kind):
        kind = pyarrow.large_string()
    elif types.is_binary_view(kind):
        kind = pyarrow.large_binary()
    elif types.is_list(kind):
        kind = pyarrow.list_(_field_without_views(kind.value_field))
    elif types.is_large_list(kind):
        kind = pyarrow.large_list(_field_without_views(kind.value_field))
    elif types.is_struct(kind):
        kind = pyarrow.struct(map(_field_without_views, kind))
    return field.with_type(kind)


def _write_stream(table: pyarrow.Table, sink: pyarrow.NativeFile) -> None:
    import pyarrow

    with pyarrow.ipc.new_stream(sink, table.schema, options=pyarrow.ipc.IpcWriteOptions()) as writer:
        writer.write_table(table, _BATCH_ROWS)
