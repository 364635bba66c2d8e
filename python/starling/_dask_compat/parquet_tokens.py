"""Cheaper names for `read_parquet`.

To name a read, Dask inspects its files and hashes all that it has found. It repeats the hashing for each projection or
filter that its optimizer pushes into the read, and the inspection for each call of `read_parquet`.
"""

from __future__ import annotations

import functools
import glob
import itertools
import os
import time
from collections.abc import Callable
from typing import Any, Final

import dask
import pandas as pd
from dask.base import normalize_token, tokenize
from fsspec.implementations.local import LocalFileSystem

from starling import _fallbacks
from starling._dask_compat.frames import ArrowDatasetEngine

CACHEABLE_AGE_NS: Final = 3 * 10**9
"""The age from which facts about a file are cached. File systems round times by up to 2 s, so a newer file may change
unnoticed."""
_PARTITIONS_MIN: Final = 256
_CACHED_FILES_MAX: Final = 256


class _DatasetInfo(dict[str, Any]):
    """Dask's description of a dataset, with the token of a plain `dict`."""

    @functools.cached_property
    def normalized(self) -> Any:
        return normalize_token(dict(self))

    def with_own_meta(self) -> _DatasetInfo:
        """A program may change the `meta` of one read in place."""
        other = _DatasetInfo(self, base_meta=self["base_meta"].copy())
        other.normalized = self.normalized
        return other

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


normalize_token.register(_DatasetInfo, lambda info: info.normalized)


def tokenize_parquet_read(tokenize_all: Callable[[Any], Any], read: Any) -> Any:
    """Wraps Dask's `__dask_tokenize__`, which returns the token that a read already has."""
    # Dask's own inspection would only wait for the same error of the store again.
    attempt = _fallbacks.Attempt("the cache of Parquet datasets", raises=(OSError,))
    with attempt:
        if not read._determ_token and type(read).__name__ == "ReadParquetFSSpec":
            _prepare_token(read)
    token = tokenize_all(read)
    attempt.report_failure()
    return token


def _prepare_token(read: Any) -> None:
    """Gives a read the description of its dataset, and a token if it has many partitions."""
    info = read.operand("_dataset_info_cache") or _inspect(read)
    # Earlier releases of Dask, such as 2025.4, keep the plan elsewhere.
    if "plan" in info and len(info["plan"]["parts"]) >= _PARTITIONS_MIN:
        # The plan follows from the rest, under whose token Dask itself caches it.
        operands = [item for item in read.operands if item is not info]
        dataset = {name: value for name, value in info.items() if name != "plan"}
        read._determ_token = tokenize(type(read).__name__, operands, dataset, ensure_deterministic=True)


def _inspect(read: Any) -> _DatasetInfo:
    """Reuses the description of an earlier read with the same arguments, if no file has changed."""
    versions = _file_versions(read.path) if read.engine is ArrowDatasetEngine else {}
    known: list[_DatasetInfo] = []
    if versions:
        # The dtypes show pandas' options for strings, one of which warns when it is read.
        settings = dask.config.get("dataframe", None), repr(pd.Index([""]).dtype), pd.StringDtype().storage
        known = _descriptions(tokenize(read.operands, settings), frozenset(versions.items()))
    info = known[0].with_own_meta() if known else _DatasetInfo(read._dataset_info)
    if versions and not known and type(info["fs"]) is LocalFileSystem and versions.keys() >= set(info["ds"].files):
        known.append(info.with_own_meta())
    read._dataset_info_cache = info
    return info


@functools.lru_cache(maxsize=32)
def _descriptions(arguments: str, versions: frozenset[Any]) -> list[_DatasetInfo]:
    """A cache entry, which its first user fills."""
    return []


def _file_versions(path: Any) -> dict[str, tuple[int, ...]]:
    """For a local file, or a folder of a few files. Empty for anything else, and if a file is too new."""
    if type(path) is not str or glob.has_magic(path):
        return {}
    try:
        paths = [os.path.abspath(path)]
        if os.path.isdir(path):
            with os.scandir(paths[0]) as entries:
                paths = [entry.path for entry in itertools.islice(entries, _CACHED_FILES_MAX + 1)]
        states = {name: os.stat(name) for name in paths}
    except (OSError, ValueError):
        return {}
    # Programs can set mtime, but not ctime.
    is_new = any(time.time_ns() - state.st_ctime_ns < CACHEABLE_AGE_NS for state in states.values())
    if is_new or len(paths) > _CACHED_FILES_MAX or any(map(os.path.isdir, paths)):
        return {}
    return {name: (it.st_ino, it.st_size, it.st_mtime_ns, it.st_ctime_ns) for name, it in states.items()}
