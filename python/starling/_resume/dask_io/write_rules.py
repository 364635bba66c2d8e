"""The rules for the tasks of known writers. One that declines leaves its task to `rules.OBSTACLES`."""

from __future__ import annotations

import inspect
import posixpath
from typing import TYPE_CHECKING, Any, Final

from starling._dask_compat.function_names import name_of
from starling._resume.dask_io import read_rules, zarr_layout
from starling._resume.dask_io.location import Location
from starling._resume.dask_io.outputs import NO_RECORD, Files, NumberedFiles, PartitionedFiles, ZarrChunks
from starling._resume.dask_io.read_rules import describe_location, without_computed
from starling._resume.fingerprints import rules
from starling._resume.fingerprints.rules import COMPUTED, BoundCall, FileAccess

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_ARROW_ENGINE: Final = "dask:ArrowDatasetEngine"


def _store_block(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """For `da.store` into a Zarr array, on which all kinds of `to_zarr` are built."""
    from dask.array.optimization import fuse_slice

    code = inspect.unwrap(call.function).__code__
    arguments = {**dict(zip(code.co_varnames[: code.co_argcount], call.args, strict=False)), **call.kwargs}
    array, index, region = arguments["out"], arguments["index"], arguments.get("region")
    if not zarr_layout.is_zarr_array(array) or (source := read_rules.find_zarr_source(array)) is None:
        return None
    if source.folder is None or index is COMPUTED or region is COMPUTED:
        return None
    if region:
        index = fuse_slice(region, index) if index else region
    if (chunks := zarr_layout.select_chunks(array, index)) is None:
        return None
    if not chunks.are_whole:
        job.summary.count({"tasks write parts of Zarr chunks or shards: use chunks that are multiples of these": 0})
    options = without_computed((), {name: arguments.get(name) for name in ("x", "return_stored", "load_stored")})
    target = source.identity
    if (first := _in_first_run(job, source.folder)) != source.folder:
        target = read_rules.identify_zarr_array(array, first)
    identity = target, chunks.ranges, options
    # With `return_stored`, the result may be the array, which holds the credentials of its store.
    is_verifiable = chunks.are_whole and not arguments["return_stored"]
    return FileAccess(identity, outputs=ZarrChunks(source.folder, chunks.names, is_verifiable))


def _in_first_run(job: JournalRun, folder: Location) -> Location:
    """A write keeps its fingerprint if the project is copied or moved."""
    first = next(iter(job.contents.runs.values()), None)
    if first is None or folder.fs is not None:
        return folder
    return Location(first.relocation.earlier_path(folder.path))


def _write_parquet(job: JournalRun, call: BoundCall) -> FileAccess:
    writer, (frame, (number,)) = call.function, call.args
    name = parquet_file_name(writer.name_function, number + writer.i_offset)
    folder, is_known = Location.of(writer.path, writer.fs), name_of(writer.engine) == _ARROW_ENGINE
    outputs = PartitionedFiles(folder, (), is_known) if writer.partition_on else Files(folder, [name], is_known)
    options = {**vars(writer), "fs": None, "path": None, "name_function": None, "i_offset": None}
    identity = describe_location(_in_first_run(job, folder)), name, number == 0, options, without_computed([frame], {})
    return FileAccess(identity, outputs=outputs)


def _write_parquet_with_manifest(job: JournalRun, call: BoundCall) -> FileAccess:
    """For the task of `_shuffle/frames/stale_files.py`, whose folder is another in each run."""
    writer, frame, number, manifest_folder = call.args
    access = _write_parquet(job, BoundCall(writer, (frame, (number,)), {}))
    assert isinstance(access.outputs, PartitionedFiles)
    access.outputs.manifest_folder = posixpath.basename(manifest_folder)
    return access


def parquet_file_name(name_function: Any, number: int) -> str:
    return f"part.{number}.parquet" if name_function is None else str(name_function(number))


def _apply(job: JournalRun, call: BoundCall) -> FileAccess | None:
    is_metadata = bool(call.args) and name_of(call.args[0]) == f"{_ARROW_ENGINE}.write_metadata"
    return FileAccess("_metadata", outputs=NO_RECORD) if is_metadata else None


def _close_store(job: JournalRun, call: BoundCall) -> FileAccess | None:
    return FileAccess("close", outputs=NO_RECORD) if type(call.args[-1]).__name__ == "ZarrStore" else None


def _write_open_file(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """For `to_csv`, `to_json` and `to_textfiles`."""
    if len(call.args) < 2 or not read_rules.is_open_file(file := call.args[1]):
        return None
    if "a" in file.mode:
        raise rules.NotResumableError(rules.APPENDS_TO_CSV)
    folder, name = Location.of(file.path, file.fs).split()
    args = call.args[0], read_rules.describe_open_file(file), *call.args[2:]
    # Workers observe a local file, like any other that a task writes.
    return FileAccess(without_computed(args, call.kwargs), outputs=folder.fs and NumberedFiles(folder, [name]))


def _save_array(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """For `to_npy_stack`."""
    if not (call.args and isinstance(path := call.args[0], str) and path.endswith(".npy")):
        return None
    return FileAccess((describe_location(Location.of(path)), without_computed(call.args[1:], call.kwargs)))


CALL_RULES: Final = {
    **dict.fromkeys(("dask:load_store_chunk", "dask:store_chunk"), _store_block),
    **dict.fromkeys(("dask:_write_csv", "dask:write_json_partition", "dask:_to_textfiles_chunk"), _write_open_file),
    "dask:ToParquetFunctionWrapper": _write_parquet,
    "starling:write_partition": _write_parquet_with_manifest,
    "dask:apply": _apply,
    "numpy:save": _save_array,
    "xarray:_finalize_store": _close_store,
}
