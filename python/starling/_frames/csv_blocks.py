"""Makes the blocks of `read_csv` end with a record, by giving its tasks the reader of `tasks/csv_records.py`.

This works on the graph, since a program may have turned its frame into a bag, an array or delayed objects before it had
a client. It reads no file, and changes no key, no dependency and no number of partitions.
"""

from __future__ import annotations

import codecs
import csv
import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

import pandas as pd

from starling._core.journal_hooks import PlanVersion, has_plan
from starling._dask_compat import file_copies
from starling._dask_compat.expressions import InternalsChanged
from starling._dask_compat.frames import CsvRead, csv_read_of, is_csv_function
from starling._dask_compat.fused_tasks import with_call
from starling._dask_compat.graphs import Lowered, Task
from starling._dask_compat.nested_calls import find_partials, replace_calls
from starling._declines import note_decline
from starling._frames.tasks.csv_records import QUOTED, CsvFormat, count_fields, mask_fields, read_records

_ASCII_SAFE_CODECS: Final = ("utf-8", "ascii", "iso8859", "cp125", "cp437", "cp85", "mac-", "koi8", "euc_", "gb2312")
"""The beginnings of the names of encodings in which a byte below 128 is always that character of ASCII."""
_PUNCTUATION_SAFE_CODECS: Final = ("shift_jis", "cp932", "cp949", "cp950", "gbk", "gb18030", "big5")
"""In these, that holds for the characters before `0` and for `;`, which are never a part of another character."""
_DIALECT_OPTIONS: Final = ("delimiter", "doublequote", "escapechar", "skipinitialspace", "quotechar", "quoting")
_DEFAULT_SAMPLE_BYTES: Final = 256_000
_SAMPLE_BYTES_MAX: Final = 2**27
_TRUST_BYTES_MIN: Final = 2**20
_TRUST_BYTES_MAX: Final = 2**23
"""Searching so many bytes for a quote takes about as long as pandas needs to parse 200 KB."""


def align_blocks(lowered: Lowered) -> Lowered:
    """Replaces the reads of all blocks of CSV in a graph. The given graph is unchanged."""
    calls_by_read: dict[int, list[Task]] = {}
    keys = []
    for key, call in find_partials(lowered.graph):
        if is_csv_function(call.func):
            calls_by_read.setdefault(id(call.func), []).append(call)
            keys.append(key)
    replacements: dict[int, Task] = {}
    for calls in calls_by_read.values():
        try:
            read = csv_read_of(calls[0].func, (call.args for call in calls))
        except InternalsChanged as change:
            note_decline(str(change), calls[0].key)
            continue
        for call, block, arguments in zip(calls, read.blocks, block_arguments(read), strict=True):
            if arguments is not block.arguments:
                replacements[id(call)] = with_call(call, call.func, *arguments)
    if not replacements:
        return lowered
    aligned = {key: replace_calls(lowered.graph[key], replacements) for key in keys}
    return lowered._replace(graph={**lowered.graph, **aligned})


def block_arguments(read: CsvRead) -> list[tuple[Any, ...]]:
    """For each block, the arguments with which `read.function` parses whole records."""
    has_cuts = not all(block.is_first and block.is_last for block in read.blocks)
    csv_format = _find_format(read) if has_cuts and has_plan(PlanVersion.V1) else None
    all_arguments = []
    for block in read.blocks:
        if csv_format is None or (block.is_first and block.is_last):
            all_arguments.append(block.arguments)
            continue
        by_dask, part = block.arguments
        task = Task(by_dask.key, read_records, block.file, block.offset, block.length, csv_format, block.is_last)
        all_arguments.append((task, part))
    return all_arguments


def _find_format(read: CsvRead) -> CsvFormat | None:
    """None if each line is a record, or if the records cannot be found without decoding the text."""
    if read.reader not in (pd.read_csv, pd.read_table):
        return None
    options = _apply_dialect(read.options)
    delimiter = options.get("delimiter") or options.get("sep", "," if read.reader is pd.read_csv else "\t")
    is_whitespace = delimiter == r"\s+" or options.get("delim_whitespace")
    # pandas takes a longer delimiter for a regular expression, and then ignores quotes. Only its C parser makes an
    # exception for whitespace.
    if is_whitespace and (options.get("engine") == "python" or options.get("skipfooter")):
        return None
    if not is_whitespace and not (isinstance(delimiter, str) and len(delimiter) == 1):
        return None
    delimiter = "" if is_whitespace else delimiter
    quote = "" if options.get("quoting") == csv.QUOTE_NONE else _as_text(options.get("quotechar", '"'))
    escape = _as_text(options.get("escapechar"))
    comment = _as_text(options.get("comment"))
    terminator = _as_text(options.get("lineterminator"))
    if not (quote or escape) or len(comment) > 1:
        return None
    if not _are_plain_bytes(delimiter + quote + escape + comment + terminator, options.get("encoding")):
        return None
    is_local = file_copies.is_local(read.blocks[0].file.fs)
    csv_format = CsvFormat(
        quote=quote.encode(),
        escape=escape.encode(),
        comment=comment.encode(),
        delimiter=delimiter.encode(),
        newline=terminator.encode() or b"\n",
        line_ends=terminator.encode() or b"\r\n",
        doubles_quotes=bool(options.get("doublequote", True)),
        skips_spaces=bool(options.get("skipinitialspace")),
        field_counts=[],
        trust_bytes=_choose_trust_bytes(read.blocksize) if is_local else _TRUST_BYTES_MIN,
        cut_header=b"",
        is_local=is_local,
    )
    header, state = mask_fields(read.header.removeprefix(codecs.BOM_UTF8), False, csv_format)
    if state == QUOTED and options.get("names") is None:
        csv_format["cut_header"] = read.header
    header_fields = count_fields(header, csv_format) if header and state != QUOTED else 0
    # The sample lacks the columns that `usecols` leaves out.
    if header_fields or options.get("usecols") is None:
        count = max(len(read.sample.columns) - bool(read.path_column), header_fields)
        # A further field may be the index, or follow a delimiter at the end of the line.
        csv_format["field_counts"] = [count, count + 1]
    return csv_format


def _choose_trust_bytes(blocksize: int | None) -> int:
    """Keeps the search before a boundary small beside the block. The blocks' own lengths would not do, since both tasks
    at a boundary must decide alike."""
    return min(max(int(blocksize or 0) // 4, _TRUST_BYTES_MIN), _TRUST_BYTES_MAX)


def _apply_dialect(options: Mapping[str, Any]) -> Mapping[str, Any]:
    dialect = options.get("dialect")
    if dialect is None:
        return options
    if isinstance(dialect, str):
        dialect = csv.get_dialect(dialect)
    return {**options, **{name: getattr(dialect, name) for name in _DIALECT_OPTIONS}}


def _as_text(character: str | bytes | None) -> str:
    return character.decode("latin-1") if isinstance(character, bytes) else character or ""


def _are_plain_bytes(characters: str, encoding: str | None) -> bool:
    """True if each of these characters is one byte in the encoding, and that byte means nothing else."""
    codec = codecs.lookup(encoding or "utf-8").name
    if codec.startswith(_PUNCTUATION_SAFE_CODECS):
        return all(character < "0" or character == ";" for character in characters)
    return codec.startswith(_ASCII_SAFE_CODECS) and characters.isascii()


def read_with_whole_sample(read_pandas: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    """Wraps Dask's `read_pandas`, whose sample for the dtypes may end within a quoted field of the first rows. Unless
    the program has chosen the size of the sample, it grows until it has those rows."""
    read = functools.partial(read_pandas, *args, **options)
    sample_bytes = options.get("sample")
    if sample_bytes != _DEFAULT_SAMPLE_BYTES:
        return read()
    while True:
        try:
            return read(sample=sample_bytes)
        except ValueError as error:
            sample_bytes *= 8
            is_cut = isinstance(error.__cause__, pd.errors.ParserError) and "EOF" in str(error.__cause__)
            if not is_cut or sample_bytes > _SAMPLE_BYTES_MAX:
                raise
