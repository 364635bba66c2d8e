"""Reads a block of CSV from the end of one record to the end of another, where Dask cuts at any line break.

Whether a line break is inside quotes depends on all text before it. A task instead reads ever larger windows before the
line break, once as if the window began inside quotes, and once as if it began outside. The answer is certain if both
readings end in the same state, or if the window reaches the start of the file. Otherwise the reading whose records look
like the table's wins, and without one Dask's cut stays.

Both tasks at a boundary decide alike, since they look at the same bytes. So a wrong guess is an error, and no wrong
result: the first block that it affects ends inside quotes, which pandas refuses, or ends before it begins.
"""

from __future__ import annotations

import codecs
import copy
import re
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypedDict

from dask.bytes.core import read_block_from_file

from starling._dask_compat import file_copies
from starling._protocol.portable_functions import PortableFunction


class CsvFormat(TypedDict):
    """How to find the records of a file. A character that the format lacks is empty. This is a plain dict, since older
    workers lack our classes."""

    quote: bytes
    escape: bytes
    comment: bytes
    delimiter: bytes
    """Empty if any whitespace separates the fields."""
    newline: bytes
    line_ends: bytes
    """The characters that end a record. Blocks end only at `newline`."""
    doubles_quotes: bool
    skips_spaces: bool
    """True if a quote also opens a field after spaces."""
    field_counts: list[int]
    """The numbers of fields that a record is expected to have. Empty if only the file can tell."""
    trust_bytes: int
    """If so many bytes look like the table's records, they are not taken for the text of one field."""
    cut_header: bytes
    """The first line of a header that has several. Dask puts only that line before each later block."""
    is_local: bool


ReadRange: TypeAlias = Callable[[int, int], bytes]
"""Returns the bytes between two offsets, which may lie beyond the end of the file."""

# The states after a line break.
_RECORD_END: Final = 0
QUOTED: Final = 1
_ESCAPED: Final = 2

# The bytes with which `mask_fields` replaces text.
_HIDDEN: Final = b"\x00"
_CLOSED: Final = b"\x01"
"""Marks a closing quote at the end of its field."""
_MISPLACED: Final = b"\x02"
"""Marks a closing quote after which the field goes on."""

_KIB: Final = 2**10
_MIB: Final = 2**20
_WINDOWS: Final = (512, 4 * _KIB, 32 * _KIB, 256 * _KIB, _MIB, 8 * _MIB, 32 * _MIB)
"""The first is too small for anything but a certain answer."""
_COUNTING_WINDOW: Final = 32 * _KIB
"""If no smaller window has looked like the table, the fields in so much of the start of the file are counted."""
_COMPARED_LINES: Final = 1000
_TRUSTED_FIELDS: Final = 100
"""So many well-formed quoted fields do not appear by chance."""
_READ_AHEAD_BYTES: Final = 256 * _KIB
_RECORD_BYTES_MAX: Final = 128 * _MIB
"""Keeps a quote that is never closed from drawing the whole file into memory."""


@PortableFunction
def read_records(file: Any, offset: int, length: int, csv_format: CsvFormat, is_last: bool) -> bytes:
    """Takes the place of Dask's `read_block_from_file`, and returns the same bytes if its cuts are ends of records."""
    if csv_format["is_local"]:
        file_copies.check_range(file, offset + length)
        with copy.copy(file) as stream:

            def read_local(start: int, stop: int) -> bytes:
                stream.seek(start)
                return bytes(stream.read(stop - start))

            return _read_between_records(read_local, file.path, offset, length, csv_format, is_last)

    # One request usually has all that is needed. Dask's function has the worker's hooks for a wait on a store.
    first = max(offset - csv_format["trust_bytes"], 0)
    last = offset + length + _READ_AHEAD_BYTES
    fetched: bytes = read_block_from_file(file, first, last - first, None)
    has_end_of_file = len(fetched) < last - first

    def read_remote(start: int, stop: int) -> bytes:
        if first <= start and (stop <= last or has_end_of_file):
            return fetched[start - first : stop - first]
        return bytes(read_block_from_file(file, start, stop - start, None))

    return _read_between_records(read_remote, file.path, offset, length, csv_format, is_last)


@PortableFunction
def _read_between_records(
    read: ReadRange, path: str, offset: int, length: int, csv_format: CsvFormat, is_last: bool
) -> bytes:
    start = _find_record_end(read, offset, csv_format) if offset else 0
    stop: int | None
    if is_last:
        stop = _find_line_end(read, offset + length, csv_format["newline"])
    else:
        stop = _find_record_end(read, offset + length, csv_format)
    if start is None or stop is None or stop < start:
        raise ValueError(
            f"{path} has a quote before byte {offset + length} that is never closed, or a field of many megabytes: "
            "correct the file, or pass blocksize=None to read it as one partition"
        )
    if offset and csv_format["cut_header"]:
        return _read_rest_of_header(read, path, csv_format) + read(start, stop)
    return read(start, stop)


@PortableFunction
def _read_rest_of_header(read: ReadRange, path: str, csv_format: CsvFormat) -> bytes:
    first_line = csv_format["cut_header"]
    before, found, _ = read(0, _READ_AHEAD_BYTES).partition(first_line)
    start = len(before) + len(first_line)
    stop = _find_record_end(read, start - 1, csv_format) if found else None
    if stop is None:
        raise ValueError(f"{path} lacks the header of the first file: pass blocksize=None to read it with its own")
    return read(start, stop)


@PortableFunction
def _find_line_end(read: ReadRange, offset: int, newline: bytes) -> int:
    """Dask's cut: the offset after the next line break, or the end of the file."""
    size = _WINDOWS[0]
    while text := read(offset, offset + size):
        if newline in text:
            return offset + text.index(newline) + 1
        offset += len(text)
        size = _READ_AHEAD_BYTES
    return offset


@PortableFunction
def _find_record_end(read: ReadRange, offset: int, csv_format: CsvFormat) -> int | None:
    """The first end of a record from Dask's cut on. None if it is too far away."""
    newline = csv_format["newline"]
    cut = _find_line_end(read, offset, newline)
    state = _find_state(read, cut, csv_format)
    if state == _RECORD_END:
        return cut
    start = cut if state == QUOTED else cut - len(csv_format["escape"] + newline)
    for size in (*_WINDOWS, _RECORD_BYTES_MAX):
        text = read(start, start + size)
        masked, _ = mask_fields(text, state == QUOTED, csv_format)
        if newline in masked:
            return start + masked.index(newline) + 1
        if len(text) < size:
            return start + len(text)
    return None


@PortableFunction
def _find_state(read: ReadRange, cut: int, csv_format: CsvFormat) -> int:
    """The state of pandas' parser after the line that ends at `cut`."""
    trust_bytes = csv_format["trust_bytes"]
    counting_window = _COUNTING_WINDOW if csv_format["field_counts"] else _WINDOWS[0]
    searched_from = cut
    has_quotes = False
    plain_state = _RECORD_END
    plain_share = None
    for size in sorted({*_WINDOWS, trust_bytes}):
        if size == counting_window and (plain_share or 0) <= 0.5:
            csv_format = _add_first_field_counts(read, csv_format)
            plain_share = None
        start = max(cut - size, 0)
        has_quotes = has_quotes or _has_quote(read, start, searched_from, csv_format["quote"])
        searched_from = start
        if has_quotes:
            state = _find_state_among_quotes(read, start, cut, size >= trust_bytes, csv_format)
            if state is not None:
                return state
            continue
        # Without quotes, the last lines stand for the whole window.
        if plain_share is None:
            masked, plain_state = mask_fields(_read_lines(read, start, cut, csv_format), False, csv_format)
            plain_share = _share_of_records(masked, csv_format)
        is_certain = start == 0 or not csv_format["quote"]
        if is_certain or (size >= trust_bytes and (plain_share or 0) > 0.5):
            break
    return plain_state


@PortableFunction
def _add_first_field_counts(read: ReadRange, csv_format: CsvFormat) -> CsvFormat:
    """A format that also expects records like the first ones of the file, which may have fewer fields than there are
    columns. That costs a remote file another request."""
    masked, _ = mask_fields(_read_lines(read, 0, _COUNTING_WINDOW, csv_format), False, csv_format)
    lines = [line for line in masked.split(csv_format["newline"])[:-1] if line.strip()]
    # The earlier lines may be a title.
    counts = {count_fields(line, csv_format) for line in lines[len(lines) // 2 :]}
    return {**csv_format, "field_counts": [*csv_format["field_counts"], *counts]}


@PortableFunction
def count_fields(masked_line: bytearray, csv_format: CsvFormat) -> int:
    """Takes a line of the result of `mask_fields`."""
    return len(masked_line.split(csv_format["delimiter"] or None))


@PortableFunction
def _has_quote(read: ReadRange, start: int, stop: int, quote: bytes) -> bool:
    # The allocator reuses the memory of small pieces, which makes this several times faster than one read.
    pieces = range(start, stop, _MIB) if quote else ()
    return any(quote in read(piece, min(piece + _MIB, stop)) for piece in pieces)


@PortableFunction
def _find_state_among_quotes(read: ReadRange, start: int, cut: int, is_long: bool, csv_format: CsvFormat) -> int | None:
    """The state at `cut`, or None if a larger window must decide."""
    text = _read_lines(read, start, cut, csv_format)
    outside, outside_state = mask_fields(text, False, csv_format)
    if start == 0:
        return outside_state
    inside, inside_state = mask_fields(text, True, csv_format)
    if outside_state == inside_state:
        return outside_state
    if cut - start == _WINDOWS[0]:
        return None
    if _is_more_plausible(outside, inside, is_long, csv_format):
        return outside_state
    if _is_more_plausible(inside, outside, is_long, csv_format):
        return inside_state
    return None


@PortableFunction
def _is_more_plausible(masked: bytearray, rival: bytearray, is_long: bool, csv_format: CsvFormat) -> bool:
    """Compares the two readings of a window. They stay apart if each field's text ends with a line break, for
    example, since its closing quote then looks like an opening one."""
    newline = csv_format["newline"]
    has_many_fields = masked.count(_CLOSED) >= _TRUSTED_FIELDS
    if newline not in masked and not has_many_fields:
        return False
    rival_share = _share_of_records(rival, csv_format) if newline in rival else None
    if rival_share is not None:
        return (_share_of_records(masked, csv_format) or 0) > max(rival_share, 0.5)
    # The rival takes the window for one record, which only much evidence rules out.
    if _MISPLACED in masked:
        return False
    return has_many_fields or (is_long and (_share_of_records(masked, csv_format) or 0) > 0.5)


@PortableFunction
def _share_of_records(masked: bytearray, csv_format: CsvFormat) -> float | None:
    """The share of the last complete lines that look like records of the table. None if there are no such lines."""
    earlier, *last_lines = masked.rsplit(csv_format["newline"], _COMPARED_LINES + 1)
    lines = [line for line in last_lines[:-1] if line.strip()]
    if not lines:
        return None
    regular = 0
    for line in lines:
        regular += count_fields(line, csv_format) in csv_format["field_counts"] and _MISPLACED not in line
    # A misplaced quote in the earlier lines decides between two readings whose last lines are equally good.
    has_earlier_fault = _MISPLACED in earlier.partition(csv_format["newline"])[2]
    return regular / (len(lines) + has_earlier_fault)


@PortableFunction
def _read_lines(read: ReadRange, start: int, stop: int, csv_format: CsvFormat) -> bytes:
    """The text from the first line that certainly begins either a record, or inside quotes."""
    text = read(start, stop)
    if start == 0:
        return text.removeprefix(codecs.BOM_UTF8)
    newline, escape = csv_format["newline"], csv_format["escape"]
    position = text.find(newline, 1)
    while position > 0 and text[position - 1 : position] == escape:
        position = text.find(newline, position + 1)
    return text[position + 1 :]


@PortableFunction
def mask_fields(text: bytes, is_quoted: bool, csv_format: CsvFormat) -> tuple[bytearray, int]:
    """Follows the rules of pandas' parser through a text that begins with a record, or else inside quotes.

    Returns a copy in which quoted fields, escaped characters and comments are overwritten, and the state at its end.
    """
    quote, escape, comment = csv_format["quote"], csv_format["escape"], csv_format["comment"]
    separators = csv_format["line_ends"] + (csv_format["delimiter"] or b" \t")
    special = re.compile(b"[%b]" % re.escape(quote + escape + comment))
    rest_of_line = re.compile(b"[^%b]*" % re.escape(csv_format["line_ends"]))
    quoted_text = _compile_quoted_text(csv_format)
    masked = bytearray(text)
    position = _mask_quoted(text, masked, 0, quoted_text, separators, csv_format) if is_quoted else 0
    while position <= len(text):
        if not (escape or comment):
            # This skips plain text many times faster than the pattern.
            next_quote = text.find(quote, position)
            position = next_quote if next_quote >= 0 else len(text)
        if not (found := special.search(text, position)):
            break
        start = found.start()
        if found[0] == escape:
            position = min(start + 2, len(text))
            masked[start:position] = _HIDDEN * (position - start)
        elif found[0] == comment:
            position = _match_end(rest_of_line, text, start)
            masked[start:position] = b" " * (position - start)
        elif _begins_field(masked, start, separators, csv_format["skips_spaces"]):
            position = _mask_quoted(text, masked, start + 1, quoted_text, separators, csv_format)
        else:
            # Within a field, as in `12" pipe`, a quote is an ordinary character.
            position = start + 1
    if position > len(text):
        return masked, QUOTED
    is_escaped = text.endswith(csv_format["newline"]) and not masked.endswith(csv_format["newline"])
    return masked, _ESCAPED if is_escaped else _RECORD_END


@PortableFunction
def _compile_quoted_text(csv_format: CsvFormat) -> re.Pattern[bytes]:
    """A pattern for the text of a quoted field, up to its closing quote."""
    quote, escape = re.escape(csv_format["quote"]), re.escape(csv_format["escape"])
    plain = b"[^%b]*" % (quote + escape)
    pairs = []
    if quote and csv_format["doubles_quotes"]:
        pairs.append(quote + quote)
    if escape:
        pairs.append(escape + b".")
    return re.compile(b"%b(?:(?:%b)%b)*" % (plain, b"|".join(pairs), plain) if pairs else plain, re.DOTALL)


@PortableFunction
def _mask_quoted(
    text: bytes, masked: bytearray, start: int, quoted_text: re.Pattern[bytes], separators: bytes, csv_format: CsvFormat
) -> int:
    """Overwrites a field from after its opening quote. Returns the position after it, which lies beyond the text if the
    field does not end."""
    end = _find_end_of_quoted(text, start, quoted_text, csv_format)
    if text[end : end + 1] != csv_format["quote"]:
        masked[start:] = _HIDDEN * (len(text) - start)
        return len(text) + 1
    following = text[end + 1 : end + 2]
    if following in separators:
        masked[start : end + 1] = _HIDDEN * (end - start) + _CLOSED
        return end + 1
    masked[start : end + 1] = _HIDDEN * (end - start) + _MISPLACED
    # While pandas looks for a second quote, it takes even an escape or a comment character for an ordinary one.
    return end + 2 if csv_format["doubles_quotes"] else end + 1


@PortableFunction
def _find_end_of_quoted(text: bytes, start: int, quoted_text: re.Pattern[bytes], csv_format: CsvFormat) -> int:
    """The position of the closing quote of a field, or the end of the text."""
    if csv_format["escape"]:
        return _match_end(quoted_text, text, start)
    # This skips long text many times faster than the pattern.
    quote = csv_format["quote"]
    end = text.find(quote, start)
    while end >= 0 and csv_format["doubles_quotes"] and text.startswith(quote, end + 1):
        end = text.find(quote, end + 2)
    return end if end >= 0 else len(text)


@PortableFunction
def _begins_field(masked: bytearray, position: int, separators: bytes, skips_spaces: bool) -> bool:
    while position and masked[position - 1] not in separators:
        if not skips_spaces or masked[position - 1] != ord(" "):
            return False
        position -= 1
    return True


@PortableFunction
def _match_end(pattern: re.Pattern[bytes], text: bytes, start: int) -> int:
    """For a pattern that also matches an empty text."""
    found = pattern.match(text, start)
    return found.end() if found else start
