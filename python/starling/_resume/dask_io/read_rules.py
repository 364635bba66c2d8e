"""The rules for known readers. The client stamps their files before the read.

Local netCDF, HDF5 and NumPy files need no rule, since workers observe them.

What a rule returns is hashed into fingerprints. Its plain tuples and lists keep their shapes, or the journals of
earlier releases would no longer match.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starling._dask_compat import file_copies
from starling._dask_compat.known_functions import ReaderSource, file_functions
from starling._resume.dask_io import zarr_layout
from starling._resume.dask_io.location import Location, NoStampError, Stamp, submission, visible_name
from starling._resume.fingerprints.rules import COMPUTED, BoundCall, FileAccess, NotResumableError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

T = TypeVar("T")

_ELEMENTWISE_WRAPPERS: Final = frozenset(
    (
        "BooleanTypeArray",
        "CopyOnWriteArray",
        "ImplicitToExplicitIndexingAdapter",
        "LazilyIndexedArray",
        "MemoryCachedArray",
        "NativeEndiannessArray",
        "_ElementwiseFunctionArray",
    )
)
"""The lazy arrays of xarray that pass an index on unchanged, unless they have a key of their own."""
# The positions of two arguments in Dask's `read_json_file` and `read_json_chunk`.
_JSON_PATH_COLUMN: Final = 4
_JSON_PATH_DTYPE: Final = 6


@dataclasses.dataclass
class ZarrSource:
    """The Zarr array that a task reads, directly or through xarray's lazy arrays."""

    array: Any
    folder: Location | None
    """None for a snapshot of Icechunk."""
    identity: object
    """What is hashed instead of the array and its wrappers."""
    keeps_index: bool = True
    """True if an index into the outermost wrapper selects the same elements of the Zarr array."""


@dataclasses.dataclass
class _HashedOnce:
    """Makes the hasher visit a value once for all tasks."""

    value: Any


def once_per_submission(kind: Hashable, value: Any, compute: Callable[[], T]) -> T:
    """Caches the result of `compute` for this `kind` and this very object, until the next submission."""
    key = kind, id(value)
    entry = submission.values.get(key)
    if entry is None:
        # The entry keeps the value alive, so that no other object gets its id.
        entry = value, compute()
        submission.values[key] = entry
    result: T = entry[1]
    return result


def describe_location(location: Location) -> tuple[bytes, Any]:
    """Returns what is hashed for a location."""
    # The hasher would take a string for the path of another input.
    url = location.url.encode(errors="surrogatepass")
    if location.fs is None or location.is_in_object_store:
        # The file system is left out, since its credentials may be renewed.
        return url, None
    return url, location.fs


def _stamp_input(job: JournalRun, file: Location) -> Stamp:
    folder, name = file.split()
    try:
        (stamp,) = job.files.stamp_inputs(folder, [name])
    except NoStampError as error:
        raise NotResumableError(str(error)) from None
    if stamp is None:
        raise NotResumableError("the client cannot see an input file")
    return stamp


# Text, CSV and JSON.


def is_open_file(value: Any) -> bool:
    """True for an `OpenFile` of fsspec, which opens its file only when it is used."""
    return type(value).__name__ == "OpenFile" and hasattr(value, "fs")


def describe_open_file(file: Any) -> tuple[Any, ...]:
    location = describe_location(Location.of(file.path, file.fs))
    return location, "b" in file.mode, file.compression, file.encoding, file.errors, file.newline


def _read_open_file(job: JournalRun, call: BoundCall) -> FileAccess | None:
    files = [arg for arg in call.args if is_open_file(arg)]
    if len(files) != 1:
        return None
    file = files[0]
    args = [describe_open_file(arg) if arg is file else arg for arg in call.args]
    identity = without_computed(args, call.kwargs)
    return FileAccess(identity, _stamp_input(job, Location.of(file.path, file.fs)))


def _parse_csv(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """Each task has the first rows of the first file, but uses only their dtypes. So the rows are not hashed."""
    head: Any = call.kwargs.get("head")
    if not hasattr(head, "iloc"):
        return None
    empty = once_per_submission("head", head, lambda: head.iloc[:0].copy())
    return FileAccess(without_computed(call.args, {**call.kwargs, "head": empty}))


def _read_json(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """Each task has the paths of all files as a categorical dtype. That is hashed only if a column of paths uses it."""
    if len(call.args) > _JSON_PATH_DTYPE and not call.args[_JSON_PATH_COLUMN]:
        args = list(call.args)
        args[_JSON_PATH_DTYPE] = None
        call = call._replace(args=args)
    return _read_open_file(job, call)


def without_computed(args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Any, ...]:
    """Returns what is hashed for these arguments: None for one that a task computes, and any other within a list."""

    def describe(value: Any) -> list[Any] | None:
        return None if value is COMPUTED else [value]

    described: list[Any] = list(map(describe, args))
    for name in sorted(kwargs):
        described.append((name, describe(kwargs[name])))
    return tuple(described)


def _describe_lazy_file(job: JournalRun, file: Any) -> Any:
    """The rule for an `OpenFile`, or an open file of fsspec, that is passed to a function without a rule."""
    if set(file.mode) - set("rbt"):
        raise NotResumableError("a task takes a file that is open for writing")
    location = Location.of(file.path, file.fs)
    if is_open_file(file):
        return describe_open_file(file), _stamp_input(job, location)
    state = describe_location(location), file.tell()
    return state, _stamp_input(job, location)


# Parquet.


def _read_parquet(job: JournalRun, call: BoundCall) -> FileAccess:
    (parts,) = call.args
    if parts is COMPUTED:
        raise NotResumableError("another task chooses the files of read_parquet")
    if not isinstance(parts, list):
        parts = [parts]
    parts = [getattr(part, "data", part) for part in parts]
    files = []
    for part in parts:
        # A piece is a path, or a tuple that begins with one.
        piece = part["piece"]
        path = piece if isinstance(piece, str) else piece[0]
        files.append(Location.of(path, call.function.fs))
    options = {**vars(call.function), "fs": None}
    parts = [file_copies.without_size(part) for part in parts]
    identity = options, parts, *map(describe_location, files)
    return FileAccess(identity, [_stamp_input(job, file) for file in files])


def _describe_fragment(job: JournalRun, wrapper: Any) -> Any:
    """The rule for the files of `read_parquet(filesystem="arrow")`."""
    fragment = wrapper.fragment
    file = Location.of(fragment.path, fragment.filesystem)
    return describe_location(file), str(fragment.partition_expression), fragment.format, _stamp_input(job, file)


# Zarr.


def find_zarr_source(value: Any) -> ZarrSource | None:
    """Returns None unless the value is a Zarr array, or a lazy array of xarray around one."""
    return once_per_submission("zarr", value, lambda: _find_zarr_source(value))


def _find_zarr_source(value: Any) -> ZarrSource | None:
    if zarr_layout.is_zarr_array(value):
        return _source_of_zarr_array(value)
    if not type(value).__module__.startswith("xarray."):
        return None
    if type(value).__name__ == "ZarrArrayWrapper":
        return _find_zarr_source(value.get_array())
    inner = _find_zarr_source(getattr(value, "array", None))
    if inner is None:
        return None
    return _source_of_wrapper(value, inner)


def _source_of_zarr_array(array: Any) -> ZarrSource:
    if zarr_layout.find_snapshot(array) is not None:
        identity = _HashedOnce(("icechunk", array.path, zarr_layout.describe_array(array)))
        return ZarrSource(array, None, identity)
    if not zarr_layout.is_supported():
        raise NotResumableError("the files of a Zarr array are unknown: that needs zarr 3")
    folder = zarr_layout.locate_array(array)
    if folder is None:
        raise NotResumableError(
            f"the files of a Zarr array in a {type(array.store).__name__} are unknown: pass a path or a URL, or "
            "a read-only store of Icechunk or obstore"
        )
    return ZarrSource(array, folder, identify_zarr_array(array, folder))


def _source_of_wrapper(wrapper: Any, inner: ZarrSource) -> ZarrSource:
    """Takes a lazy array of xarray, and the source of the array that it wraps."""
    # The wrapper is hashed as it is, but with the identity of its array in place of that array.
    identity = copy.copy(wrapper)
    identity.array = inner.identity
    key = getattr(wrapper, "key", None)
    indexers = getattr(key, "tuple", ())
    has_only_plain_slices = all(isinstance(indexer, slice) and indexer.step in (None, 1) for indexer in indexers)
    is_whole = has_only_plain_slices and wrapper.shape == inner.array.shape
    keeps_index = inner.keeps_index and is_whole and type(wrapper).__name__ in _ELEMENTWISE_WRAPPERS
    return ZarrSource(inner.array, inner.folder, identity, keeps_index)


def identify_zarr_array(array: Any, folder: Location) -> object:
    return _HashedOnce((describe_location(folder), zarr_layout.describe_array(array)))


def _read_block(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """The rule for the functions that take one block from an array. It declines all arrays but Zarr's."""
    if len(call.args) < 2 or call.args[0] is COMPUTED:
        return None
    source = find_zarr_source(call.args[0])
    if source is None:
        return None
    index = call.args[1]
    identity = source.identity, without_computed(call.args[1:], call.kwargs)
    if source.folder is not None and source.keeps_index:
        chunks = zarr_layout.select_chunks(source.array, index)
        if chunks is not None:
            return FileAccess((identity, chunks.ranges), job.files.stamp_inputs(source.folder, chunks.names))
    # The chunks of this block are unknown, so it depends on all of them.
    return FileAccess((identity, source.array.shape), _stamp_all_chunks(job, source))


def _stamp_all_chunks(job: JournalRun, source: ZarrSource) -> Any:
    def stamp() -> Any:
        if source.folder is None:
            job.files.last_input = f"the array {source.array.path} of Icechunk"
            return zarr_layout.find_snapshot(source.array)
        job.files.prepare_read(source.folder.url, is_tree=True)
        files = submission.stamps.listing(source.folder)
        names = sorted(name for name in files if _is_visible_chunk(name))
        stamps = job.files.stamp_inputs(source.folder, names)
        return _HashedOnce(repr([names, stamps]).encode())

    return once_per_submission("chunks", source.array, stamp)


def _is_visible_chunk(name: str) -> bool:
    return not zarr_layout.is_metadata(name) and visible_name(name) == name


def _describe_zarr_array(job: JournalRun, array: Any) -> Any:
    """The rule for an array that is passed to a function without a rule, which may read any part of it."""
    if not array.read_only:
        raise NotResumableError("a task takes a Zarr array that it can write to: if it only reads, use mode='r'")
    source = find_zarr_source(array)
    assert source is not None
    return source.identity, array.shape, dict(array.attrs), _stamp_all_chunks(job, source)


_BY_SOURCE: Final[dict[ReaderSource | None, Callable[[JournalRun, BoundCall], FileAccess | None]]] = {
    ReaderSource.ARRAY: _read_block,
    ReaderSource.OPEN_FILE: _read_open_file,
    ReaderSource.PARQUET_PARTS: _read_parquet,
}
CALL_RULES: Final = {
    **{reader.name: _BY_SOURCE[reader.source] for reader in file_functions.READERS if reader.source in _BY_SOURCE},
    file_functions.READ_JSON.name: _read_json,
    file_functions.PARSE_CSV.name: _parse_csv,
}
OBJECT_RULES: Final = {
    **dict.fromkeys(("fsspec:OpenFile", "fsspec:AbstractBufferedFile", "fsspec:LocalFileOpener"), _describe_lazy_file),
    "dask:FragmentWrapper": _describe_fragment,
    "zarr:Array": _describe_zarr_array,
}
OBSTACLES: Final = dict.fromkeys(
    ("zarr:Group", "zarr:Store", "fsspec:FSMap"), "a task takes a whole store, of which it may read or write any part"
)
