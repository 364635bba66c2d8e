"""The rules for the tasks of known writers. If a rule returns None, `rules.OBSTACLES` decides about its task.

As in `read_rules.py`, each identity is hashed into fingerprints, and so keeps its shape.
"""

from __future__ import annotations

import inspect
import posixpath
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling._dask_compat.function_names import name_of
from starling._dask_compat.staged_names import SUFFIX, is_staging_folder, table_folder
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
    """The rule for `da.store` into a Zarr array, on which all kinds of `to_zarr` are built."""
    from dask.array.optimization import fuse_slice

    arguments = _arguments_by_name(call)
    array = arguments["out"]
    index = arguments["index"]
    region = arguments.get("region")
    if not zarr_layout.is_zarr_array(array):
        return None
    source = read_rules.find_zarr_source(array)
    if source is None or source.folder is None or index is COMPUTED or region is COMPUTED:
        return None
    if region:
        # Dask's task combines the two in the same way.
        index = fuse_slice(region, index) if index else region
    chunks = zarr_layout.select_chunks(array, index)
    if chunks is None:
        return None
    if not chunks.are_whole:
        job.summary.count({"tasks write parts of Zarr chunks or shards: use chunks that are multiples of these": 0})
    other_arguments = {name: arguments.get(name) for name in ("x", "return_stored", "load_stored")}
    options = without_computed((), other_arguments)
    array_identity = source.identity
    first_folder = _folder_in_first_run(job, source.folder)
    if first_folder != source.folder:
        array_identity = read_rules.identify_zarr_array(array, first_folder)
    identity = array_identity, chunks.ranges, options
    # With `return_stored`, the result may be the array, which holds the credentials of its store.
    is_verifiable = chunks.are_whole and not arguments["return_stored"]
    return FileAccess(identity, outputs=ZarrChunks(source.folder, chunks.names, is_verifiable))


def _arguments_by_name(call: BoundCall) -> dict[str, Any]:
    code = inspect.unwrap(call.function).__code__
    parameters = code.co_varnames[: code.co_argcount]
    arguments = dict(zip(parameters, call.args, strict=False))
    arguments.update(call.kwargs)
    return arguments


def _folder_in_first_run(job: JournalRun, folder: Location) -> Location:
    """Returns where a folder was in the first run. Thus a write keeps its fingerprint if the project is moved."""
    first_run = next(iter(job.contents.runs.values()), None)
    if first_run is None or folder.fs is not None:
        return folder
    return Location(first_run.relocation.earlier_path(folder.path))


def _write_parquet(job: JournalRun, call: BoundCall) -> FileAccess:
    """The rule for Dask's `ToParquetFunctionWrapper`, which writes one partition."""
    writer = call.function
    frame, (number,) = call.args
    name = parquet_file_name(writer.name_function, number + writer.i_offset)
    folder = Location.of(writer.path, writer.fs)
    # Another engine may write other files.
    is_verifiable = name_of(writer.engine) == _ARROW_ENGINE
    outputs: Files
    if writer.partition_on:
        outputs = PartitionedFiles(folder, (), is_verifiable)
    else:
        outputs = Files(folder, [name], is_verifiable)
    # The location and the name stand for these attributes.
    options = {**vars(writer), "fs": None, "path": None, "name_function": None, "i_offset": None}
    # A staged task has the identity of the one that writes the final file, which a run after the commit has.
    if is_staging_folder(folder.path):
        folder, name = Location(table_folder(folder.path), folder.fs), name.removesuffix(SUFFIX)
    location = describe_location(_folder_in_first_run(job, folder))
    # Only the task of the first partition returns the schema for the metadata.
    is_first = number == 0
    identity = location, name, is_first, options, without_computed([frame], {})
    return FileAccess(identity, outputs=outputs)


def _write_parquet_with_manifest(job: JournalRun, call: BoundCall) -> FileAccess:
    """The rule for the task of `_shuffle/frames/stale_files.py`.

    Its folder for manifests differs between runs, and so is not part of the identity.
    """
    writer, frame, number, manifest_folder = call.args
    access = _write_parquet(job, BoundCall(writer, (frame, (number,)), {}))
    assert isinstance(access.outputs, PartitionedFiles)
    access.outputs.manifest_folder = posixpath.basename(manifest_folder)
    return access


def _write_staged_parquet(job: JournalRun, call: BoundCall) -> FileAccess:
    """The rule for the task of `_dask_compat/staged_overwrites.py`."""
    writer, frame, number = call.args
    return _write_parquet(job, BoundCall(writer, (frame, (number,)), {}))


def _finish_overwrite(job: JournalRun, call: BoundCall) -> FileAccess:
    """The rule for the last task of a staged overwrite, which must run each time."""
    return FileAccess("commit", outputs=NO_RECORD)


def parquet_file_name(name_function: Callable[[int], object] | None, number: int) -> str:
    return f"part.{number}.parquet" if name_function is None else str(name_function(number))


def _write_parquet_metadata(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """The rule for Dask's `apply`, through which `to_parquet` writes `_metadata`. It declines any other use."""
    if call.args and name_of(call.args[0]) == f"{_ARROW_ENGINE}.write_metadata":
        return FileAccess("_metadata", outputs=NO_RECORD)
    return None


def _close_store(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """The rule for the last task of xarray's `to_zarr`."""
    if type(call.args[-1]).__name__ == "ZarrStore":
        return FileAccess("close", outputs=NO_RECORD)
    return None


def _write_open_file(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """The rule for the tasks of `to_csv`, `to_json` and `to_textfiles`."""
    if len(call.args) < 2:
        return None
    data, file, *other_args = call.args
    if not read_rules.is_open_file(file):
        return None
    if "a" in file.mode:
        raise rules.NotResumableError(rules.APPENDS_TO_CSV)
    folder, name = Location.of(file.path, file.fs).split()
    args = data, read_rules.describe_open_file(file), *other_args
    identity = without_computed(args, call.kwargs)
    if folder.fs is None:
        # Workers observe a local file, like any other that a task writes.
        return FileAccess(identity)
    return FileAccess(identity, outputs=NumberedFiles(folder, [name]))


def _save_array(job: JournalRun, call: BoundCall) -> FileAccess | None:
    """The rule for `np.save`, which the tasks of `to_npy_stack` call."""
    path = call.args[0] if call.args else None
    if not isinstance(path, str) or not path.endswith(".npy"):
        return None
    identity = describe_location(Location.of(path)), without_computed(call.args[1:], call.kwargs)
    return FileAccess(identity)


CALL_RULES: Final = {
    **dict.fromkeys(("dask:load_store_chunk", "dask:store_chunk"), _store_block),
    **dict.fromkeys(("dask:_write_csv", "dask:write_json_partition", "dask:_to_textfiles_chunk"), _write_open_file),
    "dask:ToParquetFunctionWrapper": _write_parquet,
    "starling:write_partition": _write_parquet_with_manifest,
    "starling:write_staged": _write_staged_parquet,
    **dict.fromkeys(("starling:_commit_partitions", "starling:_finish_repeated_overwrite"), _finish_overwrite),
    "dask:apply": _write_parquet_metadata,
    "numpy:save": _save_array,
    "xarray:_finalize_store": _close_store,
}
