"""Guards the appends that cannot be undone: to CSV files, HDF5 files and SQL tables.

A finished append is skipped if it was the last, one that has added nothing is repeated, and any other is refused.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import glob
from collections.abc import Callable
from inspect import BoundArguments
from typing import Any

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import WriteCall, WriteMode, WriteTarget
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.effects.rollback import OTHER_WRITER
from starling._resume.summary import START_OVER, repeated_effects
from starling.errors import ResumeError


def write_csv(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    from fsspec.core import get_fs_token_paths

    arguments = call.arguments
    mode, filename = arguments["mode"], arguments["filename"]
    options = arguments["storage_options"]
    first = Location.parse(filename[0] if isinstance(filename, (list, tuple)) else filename, options)
    target = context.job.files.targets.open(first)
    if "w" in mode or arguments["single_file"]:
        files = [first]
    else:
        count = arguments["df"].optimize().npartitions
        fs, _, paths = get_fs_token_paths(filename, mode, count, arguments["name_function"], options)
        files = [Location.of(path, fs) for path in paths]
    if "a" in mode:
        return _append_once(context, target, lambda: sum((it.stamp() or (0,))[0] for it in files), "bytes", write, call)
    if "x" in mode and "created" in target.earlier_flags and not target.is_truncated:
        # Otherwise the writer refuses the file, as the call asks.
        if all((stamp := file.stamp()) is None or context.job.files.ownership.owns(file, stamp) for file in files):
            arguments["mode"] = mode.replace("x", "w")
    elif "x" in mode and not any(file.stamp() for file in files):
        target.set_flags("created")
    target.is_truncated = True
    return write(*call.args, **call.kwargs)


def write_hdf(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    arguments = call.arguments
    file = Location.of(str(getattr(arguments["path"], "filename", arguments["path"])))
    target = context.job.files.targets.open(file.join(str(arguments["key"])))

    def count_rows() -> int:
        import pandas as pd

        counts, pattern = [], "/" + glob.escape(arguments["key"].strip("/")).replace("[*]", "*")
        for path in _expand(file):
            # PyTables refuses a second mode for a file that the program has open.
            with pd.HDFStore(path, "a" if isinstance(arguments["path"], pd.HDFStore) else "r") as store:
                counts += [store.get_storer(key).nrows or 0 for key in fnmatch.filter(store.keys(), pattern)]
        return int(sum(counts)) if counts else -1

    if arguments["append"] and arguments["mode"] != "w":
        return _append_once(context, target, count_rows, "rows", write, call)
    # With one key in several files, Dask appends to all but the first, even without `append`.
    if "*" in file.path and "*" not in arguments["key"] and arguments["mode"] != "w" and not target.is_truncated:
        _prepare_hdf_files(context, target, _expand(file), count_rows)
    target.is_truncated = True
    return write(*call.args, **call.kwargs)


def _expand(pattern: Location) -> list[str]:
    return glob.glob(glob.escape(pattern.path).replace("[*]", "*"))


def _prepare_hdf_files(
    context: WriterContext, target: WriteTarget, paths: list[str], count_rows: Callable[[], int]
) -> None:
    """Rolls back the files that an earlier run has created. What it has added to older ones stays."""
    job = context.job
    if not target.earlier_flags:
        target.set_flags("existed" if paths else "created")
        return
    ownership = job.files.ownership
    written = {}
    for file in map(Location, paths):
        stamp = file.stamp()
        if stamp is not None and ownership.has_written(file):
            written[file.path] = ownership.owns(file, stamp) and not target.may_be_of_original
    if "created" not in target.earlier_flags:
        if written and count_rows() > 0:
            job.policy.warn_of_repetition(written)
        return
    foreign = [path for path, is_own in written.items() if not is_own]
    if foreign and not job.options.resume_anyway:
        raise repeated_effects(foreign, OTHER_WRITER)
    for path in written.keys() - foreign:
        job.copies.take(path)
    job.copies.report()


def write_sql(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    arguments = call.arguments
    if not isinstance(uri := arguments["uri"], str):
        return write(*call.args, **call.kwargs)
    import sqlalchemy

    name, schema = arguments["name"], arguments["schema"]

    def count_rows() -> int:
        engine = sqlalchemy.create_engine(uri, **(arguments["engine_kwargs"] or {}))
        try:
            with engine.connect() as connection:
                if not sqlalchemy.inspect(connection).has_table(name, schema=schema):
                    return -1
                query = sqlalchemy.select(sqlalchemy.func.count()).select_from(sqlalchemy.table(name, schema=schema))
                return int(connection.execute(query).scalar_one())
        finally:
            engine.dispose()

    # The password may be renewed, and this form leaves it out.
    target = context.job.files.targets.open(Location(f"{sqlalchemy.make_url(uri)!r} {schema} {name}"))
    target.label = f"the table {name!r}"
    if arguments["if_exists"] == "replace":
        target.is_truncated = True
        return write(*call.args, **call.kwargs)
    return _append_once(context, target, count_rows, "rows", write, call)


def _append_once(
    context: WriterContext,
    target: WriteTarget,
    measure: Callable[[], int],
    unit: str,
    write: Callable[..., Any],
    call: BoundArguments,
) -> Any:
    """`measure` returns a size that grows with each append, or -1 if there is no output."""
    if target.is_truncated:
        return write(*call.args, **call.kwargs)
    context.job.files.refuse_unknown_append(target)
    earlier, size = target.earlier_call, measure()
    source = context.fingerprint([call.arguments["df"]], with_stamps=True)
    if earlier is not None and size > earlier.details["size"]:
        is_finished = "result" in earlier.details and size >= earlier.details["final_size"]
        is_repeated = is_finished and earlier.has_source(source)
        # The program may read the output before its next append, and must not find the rows of that.
        if is_repeated and (len(target.remaining_calls) == 1 or size == earlier.details["final_size"]):
            target.record_call(earlier)
            return earlier.details["result"]
        before = earlier.details["size"]
        state = " (it did not exist)" if before < 0 else f" (it had {before:,} {unit})"
        data = "several times" if is_repeated else "other data" if is_finished else "a part of the data"
        raise ResumeError(
            f"an earlier run has appended {data} to {target.label}, "
            f"and appending again would repeat rows: restore its state before that{state}, {START_OVER}"
        )
    record = WriteCall(WriteMode.APPEND, source, {"size": size})
    target.forget_remaining_calls()
    target.record_call(record)
    result = write(*call.args, **call.kwargs)
    if call.arguments["compute"]:
        details = {**record.details, "final_size": measure(), "result": result}
        target.amend_call(dataclasses.replace(record, details=details))
    return result
