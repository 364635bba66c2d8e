"""What the footers of Parquet files say about their columns."""

from __future__ import annotations

import hashlib
import os
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.parquet as pq

from starling._dask_compat.parquet_tokens import CACHEABLE_AGE_NS
from starling._frames.tasks.file_inspection import FileInspector, split_files
from starling._protocol.portable_functions import PortableFunction

NAT: Final = -(2**63)

_CACHE_LENGTH_MAX: Final = 1024
_MASKED: Final = ("Int", "UInt", "Float", "boolean")

_Summary: TypeAlias = tuple[
    dict[int, dict[str, Any]], set[tuple[str, bool | None]], set[str], bool, set[tuple[str, str]]
]
"""The fields of `Footers` for the files of one task. It is a tuple, since workers of protocol 10 lack the class."""

_cache: Final[OrderedDict[bytes, tuple[bytes, _Summary]]] = OrderedDict()
"""By the digest of a task's paths: the digest of the files' versions, and their summary."""
_sampled_nulls: Final[OrderedDict[str, frozenset[str]]] = OrderedDict()
"""By the version of a dataset."""
_cache_lock: Final = threading.Lock()


@dataclass
class Footers:
    """The footers of all files of a table."""

    schemas: dict[int, dict[str, pa.DataType]] = field(default_factory=dict)
    """The types of the columns, by the index of a file. Every other file has the schema of one of these."""
    has_nulls: set[tuple[str, bool | None]] = field(default_factory=set)
    """Each column with whether it has nulls in a file. None if that file has no statistics."""
    may_have_nat: set[str] = field(default_factory=set)
    """The timestamps that may have the minimum int64, which is NaT for pandas."""
    count_from_zero: bool = True
    """True if pandas labels the rows of each file 0, 1, 2 and so on."""
    extension_dtypes: set[tuple[str, str]] = field(default_factory=set)
    """Each column with the extension dtype that pandas' metadata gives it in a file, or with an empty string."""


def read_footers(inspector: FileInspector, paths: Sequence[str]) -> Footers:
    """Declines if a file cannot be read."""
    chunks = split_files(paths)
    keys = [hashlib.blake2b(b"\0".join(map(os.fsencode, chunk))).digest() for chunk in chunks]
    with _cache_lock:
        cached: list[tuple[bytes | None, Any]] = [_cache.get(key, (None, None)) for key in keys]
    calls = [(chunk, version, CACHEABLE_AGE_NS) for chunk, (version, _) in zip(chunks, cached, strict=True)]
    results = inspector.inspect(("footers", *keys), _summarize_if_changed, calls)
    footers, first = Footers(), 0
    for index, (chunk, key) in enumerate(zip(chunks, keys, strict=True)):
        # The inspector keeps the completed result, which the cache may lose before the next translation.
        version, summary = results[index] = results[index][0], results[index][1] or cached[index][1]
        _remember(_cache, key, (version, summary) if version else None)
        schemas, has_nulls, may_have_nat, count_from_zero, extension_dtypes = summary
        footers.extension_dtypes |= extension_dtypes
        footers.schemas.update({first + number: types for number, types in schemas.items()})
        footers.has_nulls |= has_nulls
        footers.may_have_nat |= may_have_nat
        footers.count_from_zero &= count_from_zero
        first += len(chunk)
    return footers


def sample_nulls(version: str, open_file: Callable[[str], Any], paths: Sequence[str]) -> frozenset[str]:
    """The columns with nulls in the first or the last file, for stores in which each footer costs a request."""
    if (known := _sampled_nulls.get(version)) is not None:
        return known
    names = set()
    for path in {*paths[:1], *paths[-1:]}:
        with open_file(path) as file:
            metadata = pq.read_metadata(file)
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            columns = map(group.column, range(group.num_columns))
            names |= {it.path_in_schema for it in columns if getattr(it.statistics, "null_count", None)}
    _remember(_sampled_nulls, version, frozenset(names))
    return frozenset(names)


def _remember(cache: OrderedDict[Any, Any], key: object, value: object) -> None:
    """None removes the entry."""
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
    """The version of the files, unless one is too new, and their summary, unless that is the cached version."""
    try:
        # Programs can set mtime, but not ctime.
        states = [(it.st_ino, it.st_size, it.st_mtime_ns, it.st_ctime_ns) for it in map(os.stat, paths)]
        is_cacheable = time.time_ns() - max(state[-1] for state in states) >= cacheable_age_ns
        version = hashlib.blake2b(repr(states).encode()).digest() if is_cacheable else None
        return version, None if version and version == cached_version else _summarize(paths)
    except (OSError, pa.ArrowException):
        return None


@PortableFunction
def _summarize(paths: Sequence[str]) -> _Summary:
    schemas: dict[int, dict[str, Any]] = {}
    distinct: list[tuple[Any, pa.Schema, list[tuple[str, bool, bool]]]] = []
    has_nulls: set[tuple[str, bool | None]] = set()
    may_have_nat, count_from_zero, extension_dtypes = set(), True, set()
    for number, path in enumerate(paths):
        metadata = pq.read_metadata(path)
        stored, schema = metadata.schema, metadata.schema.to_arrow_schema()
        columns = next((it[2] for it in reversed(distinct) if it[1].equals(schema) and it[0].equals(stored)), None)
        if columns is None:
            int96 = {column.path for column in stored if column.physical_type == "INT96"}
            types = schemas[number] = {item.name: item.type for item in schema if item.name not in int96}
            columns = [
                (it.path, it.max_definition_level > 0, isinstance(types.get(it.path), pa.TimestampType))
                for it in stored
            ]
            distinct.append((stored, schema, columns))
        # fastparquet leaves NaT out of its statistics.
        has_true_minimum = not (metadata.created_by or "").startswith("fastparquet")
        groups = [group for i in range(metadata.num_row_groups) if (group := metadata.row_group(i)).num_rows]
        for i, (name, is_optional, is_timestamp) in enumerate(columns):
            statistics = [group.column(i).statistics for group in groups]
            counts = [getattr(item, "null_count", None) for item in statistics if is_optional]
            has_nulls.add((name, True if any(counts) else None if None in counts else False))
            if is_timestamp and not (has_true_minimum and all(map(_excludes_nat, statistics))):
                may_have_nat.add(name)
        of_pandas = schema.pandas_metadata or {}
        dtypes = {it.get("field_name"): str(it.get("numpy_type")) for it in of_pandas.get("columns", [])}
        extensions = {name: it for name, it in dtypes.items() if it.endswith("[pyarrow]") or it.startswith(_MASKED)}
        extension_dtypes |= {(name, extensions.get(name, "")) for name, _, _ in columns}
        levels = of_pandas.get("index_columns", [])
        count_from_zero &= all(
            isinstance(item, dict) and (item["start"], item["step"], item["name"]) == (0, 1, None) for item in levels
        )
    return schemas, has_nulls, may_have_nat, count_from_zero, extension_dtypes


@PortableFunction
def _excludes_nat(statistics: pq.Statistics | None) -> bool:
    return statistics is not None and bool(statistics.has_min_max and statistics.min_raw > NAT)
