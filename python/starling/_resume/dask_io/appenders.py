"""Guards the appends that cannot be undone: to CSV files, HDF5 files and SQL tables.

If an earlier run has finished the append, and has not appended again since, the call is skipped. If it has added
nothing, the call is repeated. In all other cases the run stops.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import glob
from collections.abc import Callable
from inspect import BoundArguments
from typing import Any, Final

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import JournaledTarget, WriteCall, WriteMode
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.effects.rollback import OTHER_WRITER
from starling._resume.summary import START_OVER, repeated_effects
from starling.errors import ResumeError

_CREATED: Final = "created"
"""The flag of a target whose files did not exist before the job."""
_EXISTED: Final = "existed"
_NO_OUTPUT: Final = -1
"""The size of a table that does not exist."""


def write_csv(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps `to_csv`. `write` is the original function, and `call` has its arguments."""
    arguments = call.arguments
    mode = arguments["mode"]
    filename = arguments["filename"]
    first_name = filename[0] if isinstance(filename, (list, tuple)) else filename
    first_file = Location.parse(first_name, arguments["storage_options"])
    target = context.job.files.targets.open(first_file)
    files = _list_csv_files(arguments, first_file)
    if "a" in mode:
        return _append_once(context, target, lambda: _total_bytes(files), "bytes", write, call)
    if "x" in mode:
        if _CREATED in target.earlier_flags and not target.is_truncated:
            # Only the job's own files may be overwritten. The writer refuses any other, as the mode asks.
            if all(_is_missing_or_own(context, file) for file in files):
                arguments["mode"] = mode.replace("x", "w")
        elif not any(file.stamp() for file in files):
            target.set_flags(_CREATED)
    target.is_truncated = True
    return write(*call.args, **call.kwargs)


def _list_csv_files(arguments: dict[str, Any], first_file: Location) -> list[Location]:
    """Returns the files that `to_csv` writes. For the mode `w`, which needs no checks, only the first is listed."""
    from fsspec.core import get_fs_token_paths

    mode = arguments["mode"]
    if "w" in mode or arguments["single_file"]:
        return [first_file]
    partition_count = arguments["df"].optimize().npartitions
    fs, _, paths = get_fs_token_paths(
        arguments["filename"], mode, partition_count, arguments["name_function"], arguments["storage_options"]
    )
    return [Location.of(path, fs) for path in paths]


def _total_bytes(files: list[Location]) -> int:
    total = 0
    for file in files:
        stamp = file.stamp()
        if stamp is not None:
            size, _ = stamp
            total += size
    return total


def _is_missing_or_own(context: WriterContext, file: Location) -> bool:
    stamp = file.stamp()
    return stamp is None or context.job.files.ownership.owns(file, stamp)


def write_hdf(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps `to_hdf`, whose path may also be an open `HDFStore`. The path and the key may have a `*`."""
    arguments = call.arguments
    path_or_store = arguments["path"]
    key = arguments["key"]
    file = Location.of(str(getattr(path_or_store, "filename", path_or_store)))
    target = context.job.files.targets.open(file.join(str(key)))

    def count_rows() -> int:
        import pandas as pd

        key_pattern = "/" + _escape_all_but_star(key.strip("/"))
        # PyTables refuses a second mode for a file that the program has open.
        store_mode = "a" if isinstance(path_or_store, pd.HDFStore) else "r"
        counts = []
        for path in _expand_star(file):
            with pd.HDFStore(path, store_mode) as store:
                for table_key in fnmatch.filter(store.keys(), key_pattern):
                    counts.append(store.get_storer(table_key).nrows or 0)
        return int(sum(counts)) if counts else _NO_OUTPUT

    if arguments["append"] and arguments["mode"] != "w":
        return _append_once(context, target, count_rows, "rows", write, call)
    # With one key in several files, Dask appends to all but the first, even without `append`.
    has_one_key_in_many_files = "*" in file.path and "*" not in key
    if has_one_key_in_many_files and arguments["mode"] != "w" and not target.is_truncated:
        _prepare_hdf_files(context, target, _expand_star(file), count_rows)
    target.is_truncated = True
    return write(*call.args, **call.kwargs)


def _escape_all_but_star(pattern: str) -> str:
    return glob.escape(pattern).replace("[*]", "*")


def _expand_star(pattern: Location) -> list[str]:
    return glob.glob(_escape_all_but_star(pattern.path))


def _prepare_hdf_files(
    context: WriterContext, target: JournaledTarget, paths: list[str], count_rows: Callable[[], int]
) -> None:
    """Rolls back the files that an earlier run has created. The rows that it has added to older files stay."""
    job = context.job
    if not target.earlier_flags:
        target.set_flags(_EXISTED if paths else _CREATED)
        return
    ownership = job.files.ownership
    is_own_by_path = {}
    for path in paths:
        file = Location(path)
        stamp = file.stamp()
        if stamp is not None and ownership.has_written(file):
            is_own_by_path[path] = ownership.owns(file, stamp) and not target.may_be_of_original
    if _CREATED not in target.earlier_flags:
        if is_own_by_path and count_rows() > 0:
            job.policy.warn_of_repetition(is_own_by_path)
        return
    foreign = [path for path, is_own in is_own_by_path.items() if not is_own]
    if foreign and not job.options.resume_anyway:
        raise repeated_effects(foreign, OTHER_WRITER)
    for path in is_own_by_path.keys() - foreign:
        job.copies.take(path)
    job.copies.report()


def write_sql(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps `to_sql`."""
    arguments = call.arguments
    uri = arguments["uri"]
    if not isinstance(uri, str):
        return write(*call.args, **call.kwargs)
    import sqlalchemy

    name = arguments["name"]
    schema = arguments["schema"]

    def count_rows() -> int:
        engine = sqlalchemy.create_engine(uri, **(arguments["engine_kwargs"] or {}))
        try:
            with engine.connect() as connection:
                if not sqlalchemy.inspect(connection).has_table(name, schema=schema):
                    return _NO_OUTPUT
                table = sqlalchemy.table(name, schema=schema)
                query = sqlalchemy.select(sqlalchemy.func.count()).select_from(table)
                return int(connection.execute(query).scalar_one())
        finally:
            engine.dispose()

    # The `repr` of a URL hides the password, which may be renewed between runs.
    database = repr(sqlalchemy.make_url(uri))
    target = context.job.files.targets.open(Location(f"{database} {schema} {name}"))
    target.label = f"the table {name!r}"
    if arguments["if_exists"] == "replace":
        target.is_truncated = True
        return write(*call.args, **call.kwargs)
    return _append_once(context, target, count_rows, "rows", write, call)


def _append_once(
    context: WriterContext,
    target: JournaledTarget,
    measure: Callable[[], int],
    unit: str,
    write: Callable[..., Any],
    call: BoundArguments,
) -> Any:
    """Runs, skips or refuses an append. `measure` returns a size in `unit` that grows with each append."""
    if target.is_truncated:
        # This run has replaced the target, so no rows of an earlier run are left.
        return write(*call.args, **call.kwargs)
    context.job.files.refuse_unknown_append(target)
    earlier = target.earlier_call
    size = measure()
    source = context.fingerprint([call.arguments["df"]], with_stamps=True)
    if earlier is not None and size > earlier.details["size"]:
        _refuse_unless_skippable(target, earlier, source, size, unit)
        target.record_call(earlier)
        return earlier.details["result"]
    record = WriteCall(WriteMode.APPEND, source, {"size": size})
    target.forget_remaining_calls()
    target.record_call(record)
    result = write(*call.args, **call.kwargs)
    if call.arguments["compute"]:
        details = {**record.details, "final_size": measure(), "result": result}
        target.amend_call(dataclasses.replace(record, details=details))
    return result


def _refuse_unless_skippable(
    target: JournaledTarget, earlier: WriteCall, source: str | None, size: int, unit: str
) -> None:
    """Raises `ResumeError` unless the earlier call, which has added rows, has done all that this call would do."""
    is_finished = "result" in earlier.details and size >= earlier.details["final_size"]
    if not is_finished:
        appended = "a part of the data"
    elif not earlier.has_source(source):
        appended = "other data"
    elif len(target.remaining_calls) == 1 or size == earlier.details["final_size"]:
        return
    else:
        # The program may read the output before its next append, and must not find the rows of that append.
        appended = "several times"
    size_before = earlier.details["size"]
    state = " (it did not exist)" if size_before < 0 else f" (it had {size_before:,} {unit})"
    raise ResumeError(
        f"an earlier run has appended {appended} to {target.label}, "
        f"and appending again would repeat rows: restore its state before that{state}, {START_OVER}"
    )
