"""Reads the schemas and statistics in the footers of Parquet files, and caches them while the files are unchanged.

The files of a table are read in batches. A batch has a *version*, which is a digest of the status of its files.
"""

from __future__ import annotations

import hashlib
import os
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.parquet as pq

from starling._dask_compat.parquet_tokens import CACHEABLE_AGE_NS
from starling._frames.tasks.file_inspection import FileInspector, split_files
from starling._protocol.portable_functions import PortableFunction

NAT: Final = -(2**63)
"""The integer that pandas takes for NaT."""

_CACHE_LENGTH_MAX: Final = 1024
_MASKED_DTYPE_PREFIXES: Final = ("Int", "UInt", "Float", "boolean")

_Summary: TypeAlias = tuple[
    dict[int, dict[str, Any]], set[tuple[str, bool | None]], set[str], bool, set[tuple[str, str]]
]
"""The fields of `Footers` for one batch of files. It is a tuple, since stored tasks should not name a class."""
_StoredColumn: TypeAlias = tuple[str, bool, bool]
"""A column of a file: its name, whether it may hold nulls, and whether it is a timestamp."""


class _CacheEntry(NamedTuple):
    version: bytes | None
    summary: _Summary | None


_NOT_CACHED: Final = _CacheEntry(None, None)
_cache: Final[OrderedDict[bytes, _CacheEntry]] = OrderedDict()
"""The key is the digest of a batch's paths."""
_sampled_nulls: Final[OrderedDict[str, frozenset[str]]] = OrderedDict()
"""The results of :func:`sample_nulls`, by the version of the dataset."""
_cache_lock: Final = threading.Lock()


@dataclass
class Footers:
    """The footers of all files of a table."""

    schemas: dict[int, dict[str, pa.DataType]] = field(default_factory=dict)
    """The types of the columns, by the index of a file. Every other file has the schema of one of these."""
    has_nulls: set[tuple[str, bool | None]] = field(default_factory=set)
    """Pairs of a column's name and whether some file has nulls in it. None stands for a file without statistics."""
    may_have_nat: set[str] = field(default_factory=set)
    """The timestamp columns that may contain `NAT`."""
    count_from_zero: bool = True
    """True if pandas labels the rows of each file 0, 1, 2 and so on."""
    extension_dtypes: set[tuple[str, str]] = field(default_factory=set)
    """Pairs of a column's name and its extension dtype in the pandas metadata of some file. An empty string stands for
    a file that gives it none."""

    def add_batch(self, summary: _Summary, first_file: int) -> None:
        """Adds the summary of a batch whose first file has this index in the table."""
        schemas, has_nulls, may_have_nat, count_from_zero, extension_dtypes = summary
        for number, types in schemas.items():
            self.schemas[first_file + number] = types
        self.has_nulls |= has_nulls
        self.may_have_nat |= may_have_nat
        self.count_from_zero &= count_from_zero
        self.extension_dtypes |= extension_dtypes


def read_footers(inspector: FileInspector, paths: Sequence[str]) -> Footers:
    """Summarizes the footers of these files. Raises `Decline` if one cannot be read."""
    batches = split_files(paths)
    keys = [_digest_paths(batch) for batch in batches]
    with _cache_lock:
        cached = [_cache.get(key, _NOT_CACHED) for key in keys]
    calls = [(batch, entry.version, CACHEABLE_AGE_NS) for batch, entry in zip(batches, cached, strict=True)]
    results = inspector.inspect(("footers", *keys), _summarize_if_changed, calls)

    footers = Footers()
    first_file = 0
    for index, batch in enumerate(batches):
        version, summary = results[index]
        if summary is None:
            summary = cached[index].summary
            # The inspector gives this list to the next translation too, and by then the cache may have lost the entry.
            results[index] = (version, summary)
        entry = _CacheEntry(version, summary) if version else None
        _update_cache(_cache, keys[index], entry)
        footers.add_batch(summary, first_file)
        first_file += len(batch)
    return footers


def _digest_paths(paths: Sequence[str]) -> bytes:
    joined = b"\0".join(map(os.fsencode, paths))
    return hashlib.blake2b(joined).digest()


def sample_nulls(version: str, open_file: Callable[[str], Any], paths: Sequence[str]) -> frozenset[str]:
    """The columns with nulls in the first or the last file, for stores in which each footer costs a request."""
    if (known := _sampled_nulls.get(version)) is not None:
        return known
    names: set[str] = set()
    for path in {*paths[:1], *paths[-1:]}:
        with open_file(path) as file:
            metadata = pq.read_metadata(file)
        names |= _find_columns_with_nulls(metadata)
    sampled = frozenset(names)
    _update_cache(_sampled_nulls, version, sampled)
    return sampled


def _find_columns_with_nulls(metadata: pq.FileMetaData) -> set[str]:
    names = set()
    for group_index in range(metadata.num_row_groups):
        row_group = metadata.row_group(group_index)
        for column_index in range(row_group.num_columns):
            column = row_group.column(column_index)
            if getattr(column.statistics, "null_count", None):
                names.add(column.path_in_schema)
    return names


def _update_cache(cache: OrderedDict[Any, Any], key: object, value: object) -> None:
    """Stores the value as the newest entry, and evicts the oldest if the cache is full. None removes the entry."""
    with _cache_lock:
        cache.pop(key, None)
        if value is not None:
            cache[key] = value
        if len(cache) > _CACHE_LENGTH_MAX:
            cache.popitem(last=False)


@PortableFunction
def _summarize_if_changed(
    paths: Sequence[str], cached_version: bytes | None, cacheable_age_ns: int
) -> tuple[bytes | None, _Summary | None] | None:
    """Returns the version and the summary of a batch, or None if a file cannot be read. The summary is None if the
    cached one is still valid."""
    try:
        version = _compute_version(paths, cacheable_age_ns)
        if version is not None and version == cached_version:
            return version, None
        return version, _summarize(paths)
    except (OSError, pa.ArrowException):
        return None


@PortableFunction
def _compute_version(paths: Sequence[str], cacheable_age_ns: int) -> bytes | None:
    """Returns None if a file has changed too recently to be cached."""
    statuses = [os.stat(path) for path in paths]
    # Programs can set mtime, but not ctime.
    last_change_ns = max(status.st_ctime_ns for status in statuses)
    if time.time_ns() - last_change_ns < cacheable_age_ns:
        return None
    stamps = [(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns) for status in statuses]
    return hashlib.blake2b(repr(stamps).encode()).digest()


@PortableFunction
def _summarize(paths: Sequence[str]) -> _Summary:
    schemas: dict[int, dict[str, Any]] = {}
    has_nulls: set[tuple[str, bool | None]] = set()
    may_have_nat: set[str] = set()
    count_from_zero = True
    extension_dtypes: set[tuple[str, str]] = set()
    seen_schemas: list[tuple[pq.ParquetSchema, pa.Schema, list[_StoredColumn]]] = []
    for number, path in enumerate(paths):
        metadata = pq.read_metadata(path)
        parquet_schema = metadata.schema
        arrow_schema = parquet_schema.to_arrow_schema()
        for seen_parquet_schema, seen_arrow_schema, seen_columns in reversed(seen_schemas):
            if seen_arrow_schema.equals(arrow_schema) and seen_parquet_schema.equals(parquet_schema):
                columns = seen_columns
                break
        else:
            types, columns = _describe_schema(parquet_schema, arrow_schema)
            schemas[number] = types
            seen_schemas.append((parquet_schema, arrow_schema, columns))
        _add_statistics(metadata, columns, has_nulls, may_have_nat)

        pandas_metadata = arrow_schema.pandas_metadata or {}
        file_dtypes = _find_extension_dtypes(pandas_metadata)
        extension_dtypes |= {(name, file_dtypes.get(name, "")) for name, _, _ in columns}
        count_from_zero &= _has_default_index(pandas_metadata)
    return schemas, has_nulls, may_have_nat, count_from_zero, extension_dtypes


@PortableFunction
def _describe_schema(
    parquet_schema: pq.ParquetSchema, arrow_schema: pa.Schema
) -> tuple[dict[str, pa.DataType], list[_StoredColumn]]:
    """Returns the Arrow types by name, and the stored columns."""
    # The engine reads INT96 in another unit than PyArrow. A column without a type is left to Python tasks.
    int96_names = {column.path for column in parquet_schema if column.physical_type == "INT96"}
    types = {column.name: column.type for column in arrow_schema if column.name not in int96_names}
    columns = []
    for column in parquet_schema:
        is_optional = column.max_definition_level > 0
        is_timestamp = isinstance(types.get(column.path), pa.TimestampType)
        columns.append((column.path, is_optional, is_timestamp))
    return types, columns


@PortableFunction
def _add_statistics(
    metadata: pq.FileMetaData,
    columns: Sequence[_StoredColumn],
    has_nulls: set[tuple[str, bool | None]],
    may_have_nat: set[str],
) -> None:
    """Adds what the statistics of one file show to the two sets."""
    # fastparquet leaves NaT out of its statistics.
    has_true_minimum = not (metadata.created_by or "").startswith("fastparquet")
    all_groups = [metadata.row_group(index) for index in range(metadata.num_row_groups)]
    groups = [group for group in all_groups if group.num_rows]
    for index, (name, is_optional, is_timestamp) in enumerate(columns):
        statistics = [group.column(index).statistics for group in groups]
        null_counts = [getattr(item, "null_count", None) for item in statistics] if is_optional else []
        if any(null_counts):
            has_nulls.add((name, True))
        elif None in null_counts:
            has_nulls.add((name, None))
        else:
            has_nulls.add((name, False))
        if is_timestamp:
            excludes_nat = has_true_minimum and all(map(_excludes_nat, statistics))
            if not excludes_nat:
                may_have_nat.add(name)


@PortableFunction
def _excludes_nat(statistics: pq.Statistics | None) -> bool:
    return statistics is not None and bool(statistics.has_min_max and statistics.min_raw > NAT)


@PortableFunction
def _find_extension_dtypes(pandas_metadata: dict[str, Any]) -> dict[str, str]:
    """Returns the names of the masked and Arrow-backed dtypes, by column."""
    columns = pandas_metadata.get("columns", [])
    dtypes = {column.get("field_name"): str(column.get("numpy_type")) for column in columns}
    extension_dtypes = {}
    for name, dtype in dtypes.items():
        if dtype.endswith("[pyarrow]") or dtype.startswith(_MASKED_DTYPE_PREFIXES):
            extension_dtypes[name] = dtype
    return extension_dtypes


@PortableFunction
def _has_default_index(pandas_metadata: dict[str, Any]) -> bool:
    for level in pandas_metadata.get("index_columns", []):
        # A `RangeIndex` is described by a dict. Any other level is the name of the column that stores it.
        if not isinstance(level, dict):
            return False
        if (level["start"], level["step"], level["name"]) != (0, 1, None):
            return False
    return True
