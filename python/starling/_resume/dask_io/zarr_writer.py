"""Repeats a `to_zarr` without losing its chunks, and without appending twice.

The metadata goes back to its state before the call, the chunks stay, and the writer runs as it did the first time. Its
tasks are then skipped one by one, if their chunks are intact. So nothing here can leave a chunk unwritten.

The `details` of each recorded call have a `layout`: the hash of the dtypes, chunks and encodings, which must be equal
for chunks to be kept. A call that does not create the store also has these keys:

- `new`: the variables that it adds.
- `shapes`: the shapes of its other variables before the call.
- `length`: its size along `append_dim`.
"""

from __future__ import annotations

import io
import json
import posixpath
import shlex
import sys
import warnings
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from inspect import BoundArguments
from typing import Any, Final

from starling._resume.dask_io import zarr_layout
from starling._resume.dask_io.location import Location, Stamp
from starling._resume.dask_io.targets import JournaledTarget, WriteCall, WriteMode
from starling._resume.dask_io.write_log import PARTIAL_SUFFIX
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.effects.rollback import OTHER_WRITER
from starling._resume.journal.runs import CLOCK_SKEW_SECONDS
from starling._resume.summary import START_OVER, enumerate_files, repeated_effects
from starling.errors import ResumeError

_LAYOUT_OPTIONS: Final = ("encoding", "zarr_format", "zarr_version", "write_empty_chunks", "align_chunks")
"""The arguments of xarray's `to_zarr` that are part of the layout."""
_VARIABLE: Final = "has the variable "
"""The start of a flag that names a variable which the job has created."""
_WRITTEN_BY_CLIENT: Final = "the client writes "
"""The start of a flag that names a variable to which a call with `region` writes from memory, without tasks."""


def write_dataset(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps xarray's `to_zarr`. `write` is the original function, and `call` has its arguments."""
    arguments = call.arguments
    dataset = arguments["dataset"]
    append_dim = arguments["append_dim"]
    has_region = arguments["region"] is not None
    mode = arguments["mode"] or _default_mode(append_dim, has_region)
    store = zarr_layout.locate_store(arguments["store"], arguments["storage_options"])
    if store is None or arguments.get("chunk_store") is not None:
        if append_dim is not None:
            _refuse_second_append(context, arguments["store"])
        return write(*call.args, **call.kwargs)
    target = context.open_target(store.join(arguments["group"]))
    _note_if_unobserved(context, arguments["store"], store)
    variables = {str(name): _describe_variable(variable) for name, variable in dataset.variables.items()}
    layout_options = [repr(arguments.get(name)) for name in _LAYOUT_OPTIONS]
    layout = context.hash([sorted(variables.items()), *layout_options])
    in_memory = [str(name) for name, variable in dataset.variables.items() if variable.chunks is None]
    if mode in ("w", "w-") and append_dim is None and not has_region:
        keeps_chunks = _begin_creation(context, target, layout, overwrites=mode == "w", variables=variables.keys())
        if keeps_chunks:
            arguments["mode"] = "a"
            # The client writes these again, in chunks whose shape Zarr may choose differently.
            _remove_variables(target, {*in_memory, *_flagged_variables(target, _WRITTEN_BY_CLIENT)})
    elif mode in ("a", "a-"):
        _begin_update(context, target, layout, dataset, append_dim)
    if not has_region and (target.is_recreated or target.pending_call):
        target.set_flags(*(_VARIABLE + name for name in variables))
    if has_region and target.is_recreated:
        target.set_flags(*(_WRITTEN_BY_CLIENT + name for name in in_memory))
    return _call_writer(target, write, call)


def _default_mode(append_dim: Hashable, has_region: bool) -> str:
    """Returns the mode that xarray uses if the call has none."""
    if append_dim is not None:
        return "a"
    return "r+" if has_region else "w-"


def _describe_variable(variable: Any) -> tuple[Any, ...]:
    """Returns what the layout has of an xarray variable. It is hashed, and so must keep its shape."""
    chunk_shape = variable.chunks
    if chunk_shape:
        chunk_shape = [sizes[0] for sizes in chunk_shape]
    return variable.dims, str(variable.dtype), chunk_shape, repr(variable.encoding)


def _flagged_variables(target: JournaledTarget, prefix: str) -> set[str]:
    """Returns the variables for which an earlier run has set the flag with this prefix."""
    return {flag.removeprefix(prefix) for flag in target.earlier_flags if flag.startswith(prefix)}


def write_array(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps Dask's `to_zarr`, which creates an array unless it is given one."""
    arguments = call.arguments
    options = call.kwargs
    array = arguments["arr"]
    url = arguments["url"]
    mode = arguments.get("mode")
    if zarr_layout.is_zarr_array(url):
        return write(*call.args, **call.kwargs)
    store = zarr_layout.locate_store(url, arguments["storage_options"])
    if store is None or arguments["region"] is not None or mode == "r":
        return write(*call.args, **call.kwargs)
    target = context.open_target(store.join(arguments["component"] or options.get("name")))
    _note_if_unobserved(context, url, store)
    overwrites = mode == "w" or bool(arguments.get("overwrite") or options.get("overwrite"))
    # Dask passes the keywords that are not its own on to Zarr.
    zarr_options = {name: value for name, value in options.items() if name not in call.signature.parameters}
    zarr_options["attributes"] = None
    layout = context.hash([str(array.dtype), repr(array.chunksize), repr(zarr_options)])
    if mode == "w" and not _is_aligned(array, options.get("shards") or options.get("chunks")):
        # Two tasks write to one chunk or shard, and Dask locks the array only with the mode `w`. Without a layout, no
        # chunks are kept, and the mode stays.
        layout = None
    keeps_chunks = _begin_creation(context, target, layout, overwrites, variables=None)
    if keeps_chunks:
        _disable_overwriting(arguments)
    return _call_writer(target, write, call)


def _disable_overwriting(arguments: dict[str, Any]) -> None:
    """Which of these arguments Dask's `to_zarr` has depends on its release."""
    if "mode" in arguments:
        arguments["mode"] = "a"
    if "overwrite" in arguments:
        arguments["overwrite"] = False
    for value in arguments.values():
        if type(value) is dict and "overwrite" in value:
            value["overwrite"] = False


def _note_if_unobserved(context: WriterContext, store: object, folder: Location) -> None:
    """The hooks miss the writes of obstore and zarrs, which are native code, and those of zarr 2 to a remote store."""
    is_native = type(store).__name__ == "ObjectStore" or "zarrs" in sys.modules
    if is_native or (folder.fs is not None and not zarr_layout.is_supported()):
        context.job.files.ownership.note_unobserved_writer()


def _call_writer(target: JournaledTarget, write: Callable[..., Any], call: BoundArguments) -> Any:
    try:
        result = write(*call.args, **call.kwargs)
        target.record_pending_call()
    finally:
        target.pending_call = None
    if target.is_recreated:
        # An uninterrupted run would not have written the unclaimed chunks yet.
        target.leftovers.premature = set(target.leftovers.stamps)
    return result


def _is_aligned(array: Any, chunk_shape: Any) -> bool:
    """True if each block of a Dask array is known to cover whole Zarr chunks of this shape."""
    if not isinstance(chunk_shape, (tuple, list)):
        # Without a shape, Zarr gets Dask's chunks. A value such as "auto" may give any.
        return chunk_shape is None
    for block_sizes, width in zip(array.chunks, chunk_shape, strict=False):
        # The last block may end within a chunk.
        if any(size % width != 0 for size in block_sizes[:-1]):
            return False
    return True


def _begin_creation(
    context: WriterContext,
    target: JournaledTarget,
    layout: str | None,
    overwrites: bool,
    variables: Collection[str] | None,
) -> bool:
    """Prepares a call that creates a store or an array. For an array, `variables` is None.

    Returns True if the chunks of an earlier run are kept. The writer must then neither delete nor refuse them.
    """
    call = WriteCall(WriteMode.REPLACE, details={"layout": layout})
    files = {}
    if target.is_before_first_repeat and target.earlier_calls[0].mode is WriteMode.REPLACE:
        for name, stamp in target.location.walk():
            if overwrites or not _is_stray(target, name, stamp):
                files[name] = stamp
        context.job.files.refuse_replacing_input(target)
    if not overwrites:
        _refuse_foreign_files(context, target, files, variables)
    leftovers = target.leftovers
    leftovers.is_overwritten = overwrites
    target.is_protected = not overwrites
    has_same_layout = layout is not None and target.earlier_call == call
    if target.can_keep_files and has_same_layout and zarr_layout.is_supported():
        chunks = {name: stamp for name, stamp in files.items() if _is_finished_chunk(context, target, name, stamp)}
        _ignore_missing_metadata()
        leftovers.roll_back(files.keys() - chunks.keys())
        leftovers.reset(chunks)
        target.record_call(call)
        return True
    leftovers.reset({})
    if overwrites:
        target.forget_remaining_calls()
        # The record waits until the writer has deleted the old chunks, or a later run would keep them.
        target.pending_call = lambda: target.record_call(call)
        return False
    leftovers.roll_back(files)
    # If any file is left, the store is not this job's, and the writer refuses it.
    is_empty = next(target.location.walk(), None) is None
    if is_empty:
        target.forget_remaining_calls()
        target.record_call(call)
    return False


def _is_finished_chunk(context: WriterContext, target: JournaledTarget, name: str, stamp: Stamp) -> bool:
    file = target.location.join(name)
    is_written_by_task = name in target.earlier_files or file.url in context.job.effects.files
    if not is_written_by_task or zarr_layout.is_metadata(name):
        return False
    return context.job.files.ownership.has_finished(file, stamp)


def _remove_variables(target: JournaledTarget, variables: Collection[str]) -> None:
    """Removes the leftovers of these variables."""
    files = [name for name in target.leftovers.stamps if _member_of(name) in variables]
    target.leftovers.remove(files)


def _member_of(name: str) -> str:
    """Returns the entry at the top of the store that holds this file. In a dataset, that is its variable."""
    return name.partition("/")[0]


def _refuse_foreign_files(
    context: WriterContext, target: JournaledTarget, files: Mapping[str, Stamp], variables: Collection[str] | None
) -> None:
    """Raises `ResumeError` if any of these files of a store is not as this job has left it."""
    written_by_tasks = {_member_of(name) for name in target.earlier_files}
    own_members = _find_own_variables(target, variables) | written_by_tasks
    # Without later calls, and without tasks that write by themselves, the names of all chunks of tasks are known.
    knows_chunks = len(target.earlier_calls) == 1 and not context.job.contents.volatile
    foreign = set()
    for name, stamp in files.items():
        if name.endswith(PARTIAL_SUFFIX):
            continue
        member = _member_of(name)
        if knows_chunks and member in written_by_tasks and _WRITTEN_BY_CLIENT + member not in target.earlier_flags:
            is_expected = name in target.earlier_files or zarr_layout.is_metadata(name)
        else:
            is_root_metadata = "/" not in name and zarr_layout.is_metadata(name)
            is_expected = member in own_members or is_root_metadata
        is_expected = is_expected or _is_in_written_group(context, target, name)
        if not context.job.files.ownership.owns(target.location.join(name), stamp, is_expected):
            foreign.add(name if variables is None else member)
    if foreign:
        raise ResumeError(
            f"an earlier run has created {target.url}, and something else has added or changed "
            f"{enumerate_files(foreign)} since. to_zarr does not overwrite in this mode: "
            'move the store away, or pass mode="w"'
        )


def _find_own_variables(target: JournaledTarget, variables: Collection[str] | None) -> set[str]:
    """Returns the variables that earlier runs have created. `variables` are those of the present call."""
    own = _flagged_variables(target, _VARIABLE)
    if not own:
        # A journal of version 1 lacks the flags.
        own.update(variables or ())
        for call in target.earlier_calls:
            own.update(call.details.get("new", ()))
    return own


def _is_in_written_group(context: WriterContext, target: JournaledTarget, name: str) -> bool:
    """True if a folder between the target and this file is itself the target of an earlier call."""
    parts = name.split("/")
    for depth in range(1, len(parts)):
        group = target.location.join("/".join(parts[:depth]))
        if context.job.files.targets.open(group).earlier_calls:
            return True
    return False


def _is_stray(target: JournaledTarget, name: str, stamp: Stamp) -> bool:
    """True for a file that is no part of the store, such as `.DS_Store` or the unfinished chunk of another writer."""
    if name.endswith(PARTIAL_SUFFIX):
        return bool(target.find_foreign({name: stamp}))
    return posixpath.basename(name).startswith(".") and not zarr_layout.is_metadata(name)


def _begin_update(
    context: WriterContext, target: JournaledTarget, layout: str | None, dataset: Any, append_dim: Hashable
) -> None:
    """Prepares a call that adds variables to a store, or appends to them."""
    earlier = target.earlier_call
    names = [str(name) for name in dataset.variables]
    source = None
    if append_dim is not None and not target.is_recreated:
        context.job.files.refuse_unknown_append(target)
        source = _fingerprint_dataset(context, dataset)
    if earlier is not None and not target.is_recreated:
        if append_dim is not None:
            _undo_append(context, target, earlier, source, _read_shapes(target.location, names))
        added_earlier = set(earlier.details.get("new", ()))
        for name in added_earlier & set(names):
            _undo_variable(target, name, keeps_chunks=earlier.details["layout"] == layout)
        if target.call_count == 0 and earlier.details.get("layout") == layout:
            _hide_later_variables(target, names)
    shapes = _read_shapes(target.location, names)
    new = [name for name in names if name not in shapes]
    if target.is_recreated and (earlier is None or earlier.details["layout"] != layout):
        # The kept chunks of these variables may have another layout.
        _remove_variables(target, new)
    details = {"layout": layout, "new": new, "shapes": shapes, "length": dataset.sizes.get(append_dim, 0)}
    mode = WriteMode.UPDATE if append_dim is None else WriteMode.APPEND
    target.record_call(WriteCall(mode, source, details))


def _fingerprint_dataset(context: WriterContext, dataset: Any) -> str | None:
    in_memory = []
    lazy_arrays = []
    for name, variable in dataset.variables.items():
        if variable.chunks is None:
            in_memory.append((name, variable.values))
        else:
            lazy_arrays.append(variable.data)
    return context.fingerprint(lazy_arrays, in_memory)


def _list_variable(target: JournaledTarget, variable: str) -> dict[str, Stamp]:
    """Returns the stamps of a variable's files, by their names in the target. Stray files are left out."""
    folder = target.location.join(variable)
    files = {f"{variable}/{name}": stamp for name, stamp in folder.walk()}
    return {name: stamp for name, stamp in files.items() if not _is_stray(target, name, stamp)}


def _undo_variable(target: JournaledTarget, variable: str, keeps_chunks: bool) -> None:
    """Removes a variable that the earlier call has added, so that the writer creates it again.

    If somebody else has touched the variable, the writer finds it as it is.
    """
    leftovers = [name for name in target.leftovers.stamps if name.startswith(f"{variable}/")]
    target.leftovers.claim(leftovers)
    files = _list_variable(target, variable)
    if target.find_foreign(files):
        return
    _ignore_missing_metadata()
    if keeps_chunks:
        all_but_chunks = {name for name in files if zarr_layout.is_metadata(name) or name.endswith(PARTIAL_SUFFIX)}
        target.leftovers.roll_back(all_but_chunks)
    else:
        target.leftovers.roll_back(files)


def _hide_later_variables(target: JournaledTarget, present_variables: Iterable[str]) -> None:
    """Sets aside the metadata of the variables that later calls have added. Without it, an array does not exist.

    The writer itself lists the arrays, so this cannot wait for a read.
    """
    metadata: dict[str, Stamp] = {}
    for call in target.remaining_calls[1:]:
        added = set(call.details.get("new", ()))
        for variable in added.difference(present_variables):
            files = _list_variable(target, variable)
            if not target.find_foreign(files):
                metadata |= {name: stamp for name, stamp in files.items() if zarr_layout.is_metadata(name)}
    if metadata:
        target.leftovers.reset(metadata)
        target.leftovers.premature = set(metadata)
        target.leftovers.set_aside_premature()


def _ignore_missing_metadata() -> None:
    """Silences Zarr's warning about a folder that has kept its chunks, but has no metadata yet."""
    warnings.filterwarnings("ignore", "Object at .* is not recognized as a component of a Zarr hierarchy")


def _undo_append(
    context: WriterContext,
    target: JournaledTarget,
    earlier: WriteCall,
    source: str | None,
    shapes: Mapping[str, list[int]],
) -> None:
    """Gives the arrays the shapes that they had before the earlier call.

    `source` is the fingerprint of the present call's data, and `shapes` has those of its variables that the store has.
    """
    if earlier.mode is not WriteMode.APPEND:
        if shapes and (earlier.mode is WriteMode.REPLACE or earlier.details["new"]):
            raise ResumeError(
                f"an earlier run was creating {target.url} where this run appends to it: make the same calls in each "
                f"run, whether or not the store exists, or remove the store, {START_OVER}"
            )
        return
    before = earlier.details["shapes"]
    now = _read_shapes(target.location, before)
    # An append changes only one axis, so the difference of the sums is the number of appended elements along it.
    growths = [sum(now[name]) - sum(before[name]) for name in now]
    if now.keys() != before.keys() or min(growths, default=0) < 0 or not any(growths):
        # Nothing was appended, or the store has been replaced since.
        return
    growth_max = sum(call.details.get("length", 0) for call in target.remaining_calls)
    if not earlier.has_source(source) or max(growths) > growth_max:
        cause = "something else has appended since" if earlier.has_source(source) else "this run appends other data"
        raise ResumeError(
            f"an earlier run has appended to {target.url}, and {cause}: "
            f"to undo that append and all later ones, run `{_command_to_resize(target, before)}`, {START_OVER}"
        )
    grown = [name for name in before if now[name] != before[name]]
    _check_appended_files(context, target, grown)
    for name in grown:
        file, old_content = zarr_layout.read_array_metadata(target.location.join(name))
        context.job.copies.add(file.url, io.BytesIO(old_content))
        with context.job.files.own_write(file):
            zarr_layout.write_shape(file, old_content, before[name])
    context.job.copies.report()


def _check_appended_files(context: WriterContext, target: JournaledTarget, variables: Iterable[str]) -> None:
    """Raises `ResumeError` if appending again would write over what somebody else has written since."""
    ownership = context.job.files.ownership
    files = {}
    for variable in variables:
        files.update(_list_variable(target, variable))
    job_started = min(run.started for run in context.job.contents.runs.values())
    changed = []
    for name, stamp in files.items():
        file = target.location.join(name)
        is_affected = zarr_layout.is_metadata(name) or name in target.earlier_files or ownership.has_written(file)
        if not is_affected or ownership.owns(file, stamp):
            continue
        # The append may begin in a chunk that is older than the job. If the job has recorded a version of its own, the
        # file must be clearly older, since a store has its own clock, and S3 rounds its times down to seconds.
        margin = CLOCK_SKEW_SECONDS if ownership.has_finished_any_version(file) else 0
        modified = file.modification_time() or 0
        if modified > job_started - margin:
            changed.append(file.url)
    if changed and not context.job.options.resume_anyway:
        raise repeated_effects(changed, OTHER_WRITER)
    target.leftovers.roll_back(name for name in files if name.endswith(PARTIAL_SUFFIX))


def _command_to_resize(target: JournaledTarget, shapes: Mapping[str, list[int]]) -> str:
    """Returns a shell command with which the user can give the arrays these shapes."""
    url = json.dumps(target.url, ensure_ascii=False)
    shapes_text = json.dumps(shapes, ensure_ascii=False)
    group = f'zarr.open_group({url}, mode="r+", use_consolidated=False)'
    resize = f"[group[name].resize(tuple(shape)) for name, shape in {shapes_text}.items()]"
    program = f"import zarr; group = {group}; {resize}; zarr.consolidate_metadata({url})"
    return f"python -c {shlex.quote(program)}"


def _read_shapes(group: Location, names: Iterable[str]) -> dict[str, list[int]]:
    """Returns the shapes of those of these arrays that exist."""
    shapes = {name: zarr_layout.read_shape(group.join(name)) for name in names}
    return {name: shape for name, shape in shapes.items() if shape is not None}


def _refuse_second_append(context: WriterContext, store: Any) -> None:
    """Records an append to a store whose files are unknown. Raises `ResumeError` if an earlier run has made one.

    Such a store has no URL, so all stores of its class share one target.
    """
    name = type(store).__name__
    target = context.job.files.targets.open(Location(f"zarr-store:{name}"))
    if target.earlier_flags:
        raise ResumeError(
            f"an earlier run has appended to a {name}, in which Starling cannot undo that: "
            f"remove what it has added, {START_OVER}"
        )
    target.set_flags("appended")
    target.label = f"a {name}"
    target.report_append()
