"""Repeats a `to_zarr` without losing its chunks, and without appending twice.

The metadata goes back to its state before the call, the chunks stay, and the writer runs as it did the first time. Its
tasks are then skipped one by one, if their chunks are intact. So nothing here can cause a hole.
"""

from __future__ import annotations

import io
import json
import posixpath
import shlex
import sys
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping
from inspect import BoundArguments
from typing import Any, Final

from starling._resume.dask_io import zarr_layout
from starling._resume.dask_io.location import Location, Stamp
from starling._resume.dask_io.targets import WriteCall, WriteMode, WriteTarget
from starling._resume.dask_io.write_log import PARTIAL_SUFFIX
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.effects.rollback import OTHER_WRITER
from starling._resume.summary import START_OVER, enumerate_files, repeated_effects
from starling.errors import ResumeError

_LAYOUT_OPTIONS: Final = ("encoding", "zarr_format", "zarr_version", "write_empty_chunks", "align_chunks")
_VARIABLE: Final = "has the variable "
_WRITTEN_BY_CLIENT: Final = "the client writes "


def write_dataset(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """For xarray's `to_zarr`."""
    arguments = call.arguments
    dataset, append_dim, mode = arguments["dataset"], arguments["append_dim"], arguments["mode"]
    mode = mode or ("a" if append_dim is not None else "r+" if arguments["region"] is not None else "w-")
    store = zarr_layout.locate_store(arguments["store"], arguments["storage_options"])
    if store is None or arguments.get("chunk_store") is not None:
        if append_dim is not None:
            _refuse_second_append(context, arguments["store"])
        return write(*call.args, **call.kwargs)
    target = context.open_target(store.join(arguments["group"]))
    _note_if_unobserved(context, arguments["store"], store)
    variables = {
        str(name): (it.dims, str(it.dtype), it.chunks and [sizes[0] for sizes in it.chunks], repr(it.encoding))
        for name, it in dataset.variables.items()
    }
    layout = context.hash([sorted(variables.items()), *(repr(arguments.get(name)) for name in _LAYOUT_OPTIONS)])
    eager = [str(name) for name, it in dataset.variables.items() if it.chunks is None]
    if mode in ("w", "w-") and append_dim is None and arguments["region"] is None:
        if _begin_creation(context, target, layout, mode == "w", variables.keys()):
            arguments["mode"] = "a"
            # The client writes these again, in chunks whose shape Zarr may choose differently.
            flags = (flag for flag in target.earlier_flags if flag.startswith(_WRITTEN_BY_CLIENT))
            names = {*eager, *(flag.removeprefix(_WRITTEN_BY_CLIENT) for flag in flags)}
            _remove_variables(target, names)
    elif mode in ("a", "a-"):
        _begin_update(context, target, layout, dataset, append_dim)
    if (target.is_recreated or target.pending_call) and arguments["region"] is None:
        target.set_flags(*(_VARIABLE + name for name in variables))
    if target.is_recreated and arguments["region"] is not None:
        target.set_flags(*(_WRITTEN_BY_CLIENT + name for name in eager))
    return _write(target, write, call)


def write_array(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """For Dask's `to_zarr`, which creates an array unless it is given one."""
    arguments, options = call.arguments, call.kwargs
    array, url = arguments["arr"], arguments["url"]
    store = None if zarr_layout.is_zarr_array(url) else zarr_layout.locate_store(url, arguments["storage_options"])
    if store is None or arguments["region"] is not None or arguments.get("mode") == "r":
        return write(*call.args, **call.kwargs)
    target = context.open_target(store.join(arguments["component"] or options.get("name")))
    _note_if_unobserved(context, url, store)
    overwrites = arguments.get("mode") == "w" or bool(arguments.get("overwrite") or options.get("overwrite"))
    creation = {name: it for name, it in options.items() if name not in call.signature.parameters}
    layout = context.hash([str(array.dtype), repr(array.chunksize), repr({**creation, "attributes": None})])
    # Dask locks the array only with the mode `w`, which matters if two tasks write to one chunk or shard.
    needs_lock = arguments.get("mode") == "w" and not _is_aligned(array, options.get("shards") or options.get("chunks"))
    if _begin_creation(context, target, None if needs_lock else layout, overwrites, None):
        arguments.update({name: it for name, it in (("mode", "a"), ("overwrite", False)) if name in arguments})
        for value in arguments.values():
            if type(value) is dict and "overwrite" in value:
                value["overwrite"] = False
    return _write(target, write, call)


def _note_if_unobserved(context: WriterContext, store: object, folder: Location) -> None:
    is_native = type(store).__name__ == "ObjectStore" or "zarrs" in sys.modules
    if is_native or (folder.fs is not None and not zarr_layout.is_supported()):
        context.job.files.ownership.note_unobserved_writer()


def _write(target: WriteTarget, write: Callable[..., Any], call: BoundArguments) -> Any:
    try:
        result = write(*call.args, **call.kwargs)
        target.record_pending_call()
    finally:
        target.pending_call = None
    if target.is_recreated:
        target.leftovers.premature = set(target.leftovers.stamps)
    return result


def _is_aligned(array: Any, widths: Any) -> bool:
    if not isinstance(widths, (tuple, list)):
        return widths is None
    return all(size % width == 0 for sizes, width in zip(array.chunks, widths, strict=False) for size in sizes[:-1])


def _begin_creation(
    context: WriterContext, target: WriteTarget, layout: str | None, overwrites: bool, variables: Collection[str] | None
) -> bool:
    """Returns True if the chunks of an earlier run are kept, and the writer must not delete or refuse them. An array
    has no `variables`."""
    folder, call = target.location, WriteCall(WriteMode.REPLACE, details={"layout": layout})
    is_repeated = target.call_count == 0 and target.earlier_calls and target.earlier_calls[0].mode is WriteMode.REPLACE
    files = {}
    if is_repeated:
        files = {name: stamp for name, stamp in folder.walk() if overwrites or not _is_stray(target, name, stamp)}
        context.job.files.refuse_replacing_input(target)
    if not overwrites and (foreign := _find_foreign(context, target, files, variables)):
        raise ResumeError(
            f"an earlier run has created {target.url}, and something else has added or changed "
            f"{enumerate_files(foreign)} since. to_zarr does not overwrite in this mode: "
            'move the store away, or pass mode="w"'
        )
    leftovers = target.leftovers
    leftovers.is_overwritten, target.is_protected = overwrites, not overwrites
    if target.can_keep_files and target.earlier_call == call and layout is not None and zarr_layout.is_supported():
        chunks = {name: stamp for name, stamp in files.items() if _is_finished_chunk(context, target, name, stamp)}
        _ignore_missing_metadata()
        leftovers.roll_back(files.keys() - chunks.keys())
        leftovers.reset(chunks)
        target.record_call(call)
        return True
    leftovers.reset({})
    if overwrites:
        # A record must not exist while the old chunks do, or a later run would keep them.
        target.forget_remaining_calls()
        target.pending_call = lambda: target.record_call(call)
        return False
    leftovers.roll_back(files)
    # Otherwise the writer refuses the store, and it is not this job's.
    if next(folder.walk(), None) is None:
        target.forget_remaining_calls()
        target.record_call(call)
    return False


def _is_finished_chunk(context: WriterContext, target: WriteTarget, name: str, stamp: Stamp) -> bool:
    file = target.location.join(name)
    is_of_task = name in target.earlier_files or file.url in context.job.effects.files
    return is_of_task and not zarr_layout.is_metadata(name) and context.job.files.ownership.has_finished(file, stamp)


def _remove_variables(target: WriteTarget, names: Collection[str]) -> None:
    target.leftovers.remove([file for file in target.leftovers.stamps if file.partition("/")[0] in names])


def _find_foreign(
    context: WriterContext, target: WriteTarget, files: Mapping[str, Stamp], variables: Collection[str] | None
) -> set[str]:
    """The members of a store that are not as this job has left them."""
    own = {flag.removeprefix(_VARIABLE) for flag in target.earlier_flags if flag.startswith(_VARIABLE)}
    # A journal of version 1 lacks the flags.
    own = own or {*(variables or ()), *(name for it in target.earlier_calls for name in it.details.get("new", ()))}
    foreign = set()
    lazy = {name.partition("/")[0] for name in target.earlier_files}
    own |= lazy
    # Without later calls, and without tasks that write by themselves, the names of all their chunks are known.
    knows_chunks = len(target.earlier_calls) == 1 and not context.job.contents.volatile
    for name, stamp in files.items():
        member, *rest = parts = name.split("/")
        if name.endswith(PARTIAL_SUFFIX):
            continue
        groups = (target.location.join("/".join(parts[:count])) for count in range(1, len(parts)))
        is_expected = member in own or (not rest and zarr_layout.is_metadata(name))
        if knows_chunks and member in lazy and _WRITTEN_BY_CLIENT + member not in target.earlier_flags:
            is_expected = name in target.earlier_files or zarr_layout.is_metadata(name)
        is_expected = is_expected or any(context.job.files.targets.open(group).earlier_calls for group in groups)
        if not context.job.files.ownership.owns(target.location.join(name), stamp, is_expected):
            foreign.add(member if variables is not None else name)
    return foreign


def _is_stray(target: WriteTarget, name: str, stamp: Stamp) -> bool:
    """True for a file that is no part of the store, such as `.DS_Store` or the unfinished chunk of another writer."""
    if name.endswith(PARTIAL_SUFFIX):
        return bool(target.find_foreign({name: stamp}))
    return posixpath.basename(name).startswith(".") and not zarr_layout.is_metadata(name)


def _begin_update(
    context: WriterContext, target: WriteTarget, layout: str | None, dataset: Any, append_dim: Any
) -> None:
    """For the modes that add variables to a store, or append to them."""
    folder, earlier = target.location, target.earlier_call
    names = list(map(str, dataset.variables))
    source = None
    if append_dim is not None and not target.is_recreated:
        context.job.files.refuse_unknown_append(target)
        variables = dataset.variables.values()
        eager = [(name, it.values) for name, it in dataset.variables.items() if it.chunks is None]
        source = context.fingerprint([it.data for it in variables if it.chunks is not None], eager)
    if earlier is not None and not target.is_recreated:
        if append_dim is not None:
            _undo_append(context, target, earlier, source, _read_shapes(folder, names))
        for name in set(earlier.details.get("new", ())) & set(names):
            _recreate_variable(target, name, keeps_chunks=earlier.details["layout"] == layout)
        if target.call_count == 0 and earlier.details.get("layout") == layout:
            _hide_later_variables(target, names)
    shapes = _read_shapes(folder, names)
    new = [name for name in names if name not in shapes]
    if target.is_recreated and (earlier is None or earlier.details["layout"] != layout):
        _remove_variables(target, new)
    details = {"layout": layout, "new": new, "shapes": shapes, "length": dataset.sizes.get(append_dim, 0)}
    target.record_call(WriteCall(WriteMode.UPDATE if append_dim is None else WriteMode.APPEND, source, details))


def _files_of_variable(target: WriteTarget, name: str) -> dict[str, Stamp]:
    files = {f"{name}/{file}": stamp for file, stamp in target.location.join(name).walk()}
    return {file: stamp for file, stamp in files.items() if not _is_stray(target, file, stamp)}


def _recreate_variable(target: WriteTarget, name: str, keeps_chunks: bool) -> None:
    """For one that the earlier call has added. If somebody else has touched it, the writer finds it as it is."""
    target.leftovers.claim([file for file in target.leftovers.stamps if file.startswith(f"{name}/")])
    files = _files_of_variable(target, name)
    partial = {file for file in files if file.endswith(PARTIAL_SUFFIX)}
    if not target.find_foreign(files):
        _ignore_missing_metadata()
        target.leftovers.roll_back({*filter(zarr_layout.is_metadata, files), *partial} if keeps_chunks else files)


def _hide_later_variables(target: WriteTarget, names: Iterable[str]) -> None:
    """Without its metadata, an array does not exist. The writer lists the arrays, so this cannot wait for a read."""
    metadata: dict[str, Stamp] = {}
    for call in target.remaining_calls[1:]:
        for name in set(call.details.get("new", ())).difference(names):
            files = _files_of_variable(target, name)
            if not target.find_foreign(files):
                metadata.update((file, files[file]) for file in files if zarr_layout.is_metadata(file))
    if metadata:
        target.leftovers.reset(metadata)
        target.leftovers.premature = set(metadata)
        target.leftovers.set_aside_premature()


def _ignore_missing_metadata() -> None:
    warnings.filterwarnings("ignore", "Object at .* is not recognized as a component of a Zarr hierarchy")


def _undo_append(
    context: WriterContext, target: WriteTarget, earlier: WriteCall, source: str | None, shapes: Mapping[str, list[int]]
) -> None:
    """Gives the arrays the shapes that they had before the earlier call."""
    if earlier.mode is not WriteMode.APPEND:
        if shapes and (earlier.mode is WriteMode.REPLACE or earlier.details["new"]):
            raise ResumeError(
                f"an earlier run was creating {target.url} where this run appends to it: make the same calls in each "
                f"run, whether or not the store exists, or remove the store, {START_OVER}"
            )
        return
    before = earlier.details["shapes"]
    now = _read_shapes(target.location, before)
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


def _check_appended_files(context: WriterContext, target: WriteTarget, variables: Iterable[str]) -> None:
    """Raises `ResumeError` if appending again would write over what somebody else has written since."""
    ownership, files = context.job.files.ownership, {}
    for variable in variables:
        files.update(_files_of_variable(target, variable))
    began = min(run.started for run in context.job.contents.runs.values())
    changed = []
    for name, stamp in files.items():
        file = target.location.join(name)
        is_affected = zarr_layout.is_metadata(name) or name in target.earlier_files or ownership.has_written(file)
        # The append may begin in a chunk that is older than the job.
        if is_affected and not ownership.owns(file, stamp) and (file.modification_time() or 0) > began:
            changed.append(file.url)
    if changed and not context.job.options.resume_anyway:
        raise repeated_effects(changed, OTHER_WRITER)
    target.leftovers.roll_back(name for name in files if name.endswith(PARTIAL_SUFFIX))


def _command_to_resize(target: WriteTarget, shapes: Mapping[str, list[int]]) -> str:
    url, shapes_text = (json.dumps(it, ensure_ascii=False) for it in (target.url, shapes))
    group = f'zarr.open_group({url}, mode="r+", use_consolidated=False)'
    resize = f"[group[name].resize(tuple(shape)) for name, shape in {shapes_text}.items()]"
    return "python -c " + shlex.quote(f"import zarr; group = {group}; {resize}; zarr.consolidate_metadata({url})")


def _read_shapes(group: Location, names: Iterable[str]) -> dict[str, list[int]]:
    shapes = {name: zarr_layout.read_shape(group.join(name)) for name in names}
    return {name: shape for name, shape in shapes.items() if shape is not None}


def _refuse_second_append(context: WriterContext, store: Any) -> None:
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
