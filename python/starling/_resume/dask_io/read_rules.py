"""The rules for known readers. The client stamps their files before the read.

Local netCDF, HDF5 and NumPy files need no rule, since workers observe them.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starling._dask_compat import file_copies
from starling._dask_compat.known_functions import Source, file_functions
from starling._resume.dask_io import zarr_layout
from starling._resume.dask_io.location import Location, NoStampError, submission, visible_name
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


@dataclasses.dataclass
class ZarrSource:
    array: Any
    folder: Location | None
    """None for a snapshot of Icechunk."""
    identity: Any
    keeps_index: bool = True


@dataclasses.dataclass
class _HashedOnce:
    """Makes the hasher visit a value once for all tasks."""

    value: Any


def once_per_submission(kind: Hashable, value: Any, compute: Callable[[], T]) -> T:
    if (known := submission.values.get((kind, id(value)))) is None:
        # Keeping the value keeps its id unique.
        known = submission.values[kind, id(value)] = value, compute()
    result: T = known[1]
    return result


def describe_location(location: Location) -> Any:
    """Credentials are left out, since they may be renewed. Bytes are not mistaken for the path of another input."""
    is_plain = location.fs is None or location.is_in_object_store
    return location.url.encode(errors="surrogatepass"), None if is_plain else location.fs


def _stamp(job: JournalRun, file: Location) -> Any:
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
    return type(value).__name__ == "OpenFile" and hasattr(value, "fs")


def describe_open_file(file: Any) -> Any:
    location = describe_location(Location.of(file.path, file.fs))
    return location, "b" in file.mode, file.compression, file.encoding, file.errors, file.newline


def _read_open_file(job: JournalRun, call: BoundCall) -> FileAccess | None:
    files = list(filter(is_open_file, call.args))
    if len(files) != 1:
        return None
    args = [describe_open_file(it) if it is files[0] else it for it in call.args]
    return FileAccess(without_computed(args, call.kwargs), _stamp(job, Location.of(files[0].path, files[0].fs)))


def _parse_csv(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """Each task has the first rows of the first file, and uses only their types."""
    head: Any = call.kwargs.get("head")
    if not hasattr(head, "iloc"):
        return None
    empty = once_per_submission("head", head, lambda: head.iloc[:0].copy())
    return FileAccess(without_computed(call.args, {**call.kwargs, "head": empty}))


def _read_json(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """Each task has the paths of all files as a dtype, and uses that only for the column of paths."""
    if len(call.args) > 6 and not call.args[4]:
        call = call._replace(args=[*call.args[:6], None, *call.args[7:]])
    return _read_open_file(job, call)


def without_computed(args: Any, kwargs: Any) -> Any:
    def known(value: Any) -> Any:
        return None if value is COMPUTED else [value]

    return *map(known, args), *((name, known(kwargs[name])) for name in sorted(kwargs))


def _describe_lazy_file(job: JournalRun, file: Any) -> Any:
    """For an `OpenFile`, or an open file of fsspec, that some other function takes."""
    if set(file.mode) - set("rbt"):
        raise NotResumableError("a task takes a file that is open for writing")
    location = Location.of(file.path, file.fs)
    state = describe_open_file(file) if is_open_file(file) else (describe_location(location), file.tell())
    return state, _stamp(job, location)


# Parquet.


def _read_parquet(job: JournalRun, call: BoundCall) -> FileAccess:
    (parts,) = call.args
    if parts is COMPUTED:
        raise NotResumableError("another task chooses the files of read_parquet")
    parts = [getattr(part, "data", part) for part in (parts if isinstance(parts, list) else [parts])]
    paths = [piece if isinstance(piece := part["piece"], str) else piece[0] for part in parts]
    files = [Location.of(path, call.function.fs) for path in paths]
    options, parts = {**vars(call.function), "fs": None}, list(map(file_copies.without_size, parts))
    return FileAccess((options, parts, *map(describe_location, files)), [_stamp(job, file) for file in files])


def _describe_fragment(job: JournalRun, wrapper: Any) -> Any:
    """For `read_parquet(filesystem="arrow")`."""
    fragment = wrapper.fragment
    file = Location.of(fragment.path, fragment.filesystem)
    return describe_location(file), str(fragment.partition_expression), fragment.format, _stamp(job, file)


# Zarr.


def find_zarr_source(value: Any) -> ZarrSource | None:
    """For a Zarr array, or a lazy array of xarray around one."""
    return once_per_submission("zarr", value, lambda: _find_zarr_source(value))


def _find_zarr_source(value: Any) -> ZarrSource | None:
    if zarr_layout.is_zarr_array(value):
        if zarr_layout.find_snapshot(value) is not None:
            return ZarrSource(value, None, _HashedOnce(("icechunk", value.path, zarr_layout.describe_array(value))))
        if not zarr_layout.is_supported():
            raise NotResumableError("the files of a Zarr array are unknown: that needs zarr 3")
        if (folder := zarr_layout.locate_array(value)) is None:
            raise NotResumableError(
                f"the files of a Zarr array in a {type(value.store).__name__} are unknown: give a path or a URL, or "
                "a read-only store of Icechunk or obstore"
            )
        return ZarrSource(value, folder, identify_zarr_array(value, folder))
    if not type(value).__module__.startswith("xarray."):
        return None
    if type(value).__name__ == "ZarrArrayWrapper":
        return _find_zarr_source(value.get_array())
    if (source := _find_zarr_source(getattr(value, "array", None))) is None:
        return None
    wrapper = copy.copy(value)
    wrapper.array = source.identity
    key = getattr(getattr(value, "key", None), "tuple", ())
    is_whole = all(isinstance(it, slice) and it.step in (None, 1) for it in key) and value.shape == source.array.shape
    keeps_index = source.keeps_index and is_whole and type(value).__name__ in _ELEMENTWISE_WRAPPERS
    return ZarrSource(source.array, source.folder, wrapper, keeps_index)


def identify_zarr_array(array: Any, folder: Location) -> object:
    return _HashedOnce((describe_location(folder), zarr_layout.describe_array(array)))


def _read_block(job: JournalRun, call: BoundCall) -> FileAccess | None:
    if len(call.args) < 2 or call.args[0] is COMPUTED or (source := find_zarr_source(call.args[0])) is None:
        return None
    index = call.args[1]
    identity = source.identity, without_computed(call.args[1:], call.kwargs)
    if source.folder and source.keeps_index and (chunks := zarr_layout.select_chunks(source.array, index)) is not None:
        return FileAccess((identity, chunks.ranges), job.files.stamp_inputs(source.folder, chunks.names))
    return FileAccess((identity, source.array.shape), _stamp_all_chunks(job, source))


def _stamp_all_chunks(job: JournalRun, source: ZarrSource) -> Any:
    def stamp() -> Any:
        if source.folder is None:
            job.files.last_input = f"the array {source.array.path} of Icechunk"
            return zarr_layout.find_snapshot(source.array)
        job.files.prepare_read(source.folder.url, is_tree=True)
        files = submission.stamps.listing(source.folder)
        names = sorted(name for name in files if not zarr_layout.is_metadata(name) and visible_name(name) == name)
        return _HashedOnce(repr([names, job.files.stamp_inputs(source.folder, names)]).encode())

    return once_per_submission("chunks", source.array, stamp)


def _describe_zarr_array(job: JournalRun, array: Any) -> Any:
    """For an array that some other function takes."""
    if not array.read_only:
        raise NotResumableError("a task takes a Zarr array that it can write to: if it only reads, use mode='r'")
    source = find_zarr_source(array)
    assert source is not None
    return source.identity, array.shape, dict(array.attrs), _stamp_all_chunks(job, source)


_BY_SOURCE: Final[dict[Source | None, Callable[[JournalRun, BoundCall], FileAccess | None]]] = {
    Source.ARRAY: _read_block,
    Source.OPEN_FILE: _read_open_file,
    Source.PARQUET_PARTS: _read_parquet,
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
