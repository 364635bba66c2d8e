"""Shuffle writes split a partition into pieces, and shuffle reads combine pieces into partitions. They run on workers.

A *slot* is the position of a target among those that are needed. A *piece* has the rows of one source for one bundle,
sorted by slot. It is None if there are no rows, and otherwise a tuple `(counts, records, *extras)`:

- `counts` has the number of rows for each target of the bundle, as little-endian integers of 4 bytes.
- `records` has all values of fixed width, row by row. Integers are as narrow as the source allows.
- `extras` has one item for each array that does not fit into the records.

A frame is sent as the arrays of its pandas blocks and of its index levels. Each array has one of three *encodings*:

- "fixed": its NumPy buffers are fields of the records.
- "text": for Arrow strings. The records have the lengths, and the extra has the characters.
- "opaque": the extra is a slice of the array itself, and is pickled.

What all pieces of a source share is its *layout*: names, dtypes and categories. It is sent once, in the source's
summary, and reads find it in the shuffle's plan. `_take_apart` describes its fields, and `summaries.py` the plan's.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

import numpy as np
import pandas as pd
import pyarrow as pa
from dask.tokenize import tokenize

from starling._dask_compat.frames import (
    TARGETS,
    array_from_buffers,
    blocks_of,
    buffers_of,
    concat_block_arrays,
    concat_partitions,
    frame_from_blocks,
)
from starling._protocol import fingerprints
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.sizes import summarize_sizes
from starling._shuffle.frames.suspects import check_attempts

_EncodedPiece: TypeAlias = tuple[Any, ...]
_PiecesBySource: TypeAlias = dict[int, _EncodedPiece]
_CutExtra: TypeAlias = Callable[[int, int], Any]
"""Returns an array's extra for a range of the sorted rows."""
_Shard: TypeAlias = tuple[pd.DataFrame, np.ndarray]
"""Some rows of one target, and the source of each row."""

# The positions of the items in a piece.
_COUNTS: Final = 0
_RECORDS: Final = 1
_FIRST_EXTRA: Final = 2

_BATCH_BYTES: Final = 256 * 1024
"""Columns are transposed to records and back in batches that fit the CPU's cache."""
_WIDE_BLOCK_COLUMNS: Final = 16
"""A block with fewer columns is copied column by column. NumPy's inner loop would otherwise run over those few."""
_OUT_OF_BAND_BYTES: Final = 64 * 1024
"""The size from which an array pickles faster than `bytes`, which are copied."""


@PortableFunction
def shuffle_write(frame: pd.DataFrame, settings: SimpleNamespace) -> list[Any]:
    # Returns one piece for each bundle, and then the summary. `FrameShuffle.exchange_layer` describes the settings.
    targets = frame[TARGETS].to_numpy().astype(np.intp)
    # Dask takes the numbers in this column modulo the count. If that changes none, a read can restore the column.
    has_exact_targets = targets.min(initial=0) >= 0 and targets.max(initial=0) < settings.count
    slots = targets if has_exact_targets else targets % settings.count
    slot_count = settings.count
    if settings.needed is not None:
        is_needed = np.unpackbits(np.frombuffer(settings.needed, "u1"), count=slot_count).astype(bool)
        slot_count = int(is_needed.sum())
        # The rows of the other targets get one more slot after the last, and are cut off below.
        slots = np.where(is_needed, is_needed.cumsum() - 1, slot_count)[slots]
    counts = np.bincount(slots, minlength=slot_count)[:slot_count]
    # NumPy uses its fast radix sort for integers of up to 16 bits.
    order = slots.astype(np.min_scalar_type(slot_count)).argsort(kind="stable")
    order = order[: counts.sum()]

    layout, arrays = _take_apart(frame, has_exact_targets, settings.drops_labels)
    fields = []
    extras = []
    for array in arrays:
        encoding, template, buffers, cut_extra = _encode(array, order, settings.known_categories)
        layout.encodings.append(encoding)
        layout.templates.append(template)
        fields += buffers
        if cut_extra is not None:
            extras.append(cut_extra)
    record, packed = _pack(fields, len(order))
    pieces = _cut_pieces(counts, settings.width, packed, record.itemsize, extras)

    sizes = summarize_sizes(frame, order, counts, record.itemsize, settings)
    summary = {"layout": vars(layout), "record": record, "has_rows": len(order) > 0, "sizes": sizes}
    # The fingerprint detects a write that gives other pieces when it is repeated. It samples the first slot with rows.
    # It also covers the record, since reads decode a repeated write's pieces with the record of its first run.
    first_slot = (counts > 0).argmax()
    sample = frame.take(order[: counts[first_slot]])
    summary[fingerprints.SUPPLIED_KEY] = fingerprints.of_sample(counts.tolist(), (sample, str(record)))
    return [*pieces, summary]


@PortableFunction
def _cut_pieces(
    counts: np.ndarray, width: int, packed: np.ndarray, record_bytes: int, extras: list[_CutExtra]
) -> list[_EncodedPiece | None]:
    # Cuts the sorted rows into a piece for each bundle of `width` slots. `counts` has the number of rows in each slot.
    bundle_rows = np.add.reduceat(counts, np.arange(0, len(counts), width)).tolist()
    count_bytes = counts.astype("<u4").tobytes()
    pieces: list[_EncodedPiece | None] = [None] * len(bundle_rows)
    begin = 0
    for bundle, rows in enumerate(bundle_rows):
        if rows:
            end = begin + rows
            pieces[bundle] = (
                count_bytes[4 * width * bundle : 4 * width * (bundle + 1)],
                _as_buffer(packed[begin * record_bytes : end * record_bytes]),
                *[cut_extra(begin, end) for cut_extra in extras],
            )
            begin = end
    return pieces


@PortableFunction
def _take_apart(frame: pd.DataFrame, has_exact_targets: bool, drops_labels: bool) -> tuple[SimpleNamespace, list[Any]]:
    # Returns the layout, and the arrays to send: first the blocks, and then the levels of the index. The caller adds
    # the encoding and the template of each array to the layout.
    layout = SimpleNamespace(columns=None, encodings=[], templates=[])
    levels = [] if drops_labels else _levels_of(frame.index)
    if levels is None or type(frame) is not pd.DataFrame or not frame.flags.allows_duplicate_labels:
        # Such a frame could not be rebuilt from its arrays. It is sent as one opaque array, and `columns` stays None.
        if drops_labels:
            frame = frame.reset_index(drop=True)
        return layout, [frame]

    layout.columns = frame.columns
    layout.attrs = frame.attrs
    # The positions of each block's columns.
    layout.positions = []
    # The position and the dtype of the column of targets, if that is not sent.
    layout.targets = None
    layout.level_names = [] if drops_labels else list(frame.index.names)
    layout.has_multi_index = type(frame.index) is pd.MultiIndex
    targets_position = frame.columns.get_loc(TARGETS)
    arrays = []
    for array, positions in blocks_of(frame):
        is_targets_block = isinstance(targets_position, int) and positions.tolist() == [targets_position]
        if is_targets_block and type(array) is np.ndarray and has_exact_targets:
            layout.targets = (targets_position, array.dtype.str)
        else:
            layout.positions.append(positions.tolist())
            arrays.append(array)
    return layout, arrays + levels


@PortableFunction
def _levels_of(index: pd.Index) -> list[Any] | None:
    # Returns the values of each level, or None if they do not suffice to restore the index.
    levels = [index]
    if type(index) is pd.MultiIndex:
        # Without names, pandas cannot mistake the number of one level for the name of another.
        unnamed = index.set_names([None] * index.nlevels)
        levels = list(map(unnamed.get_level_values, range(index.nlevels)))
        # Missing labels turn the integers of a level into floats, for example.
        for values, level in zip(levels, index.levels, strict=True):
            if values.dtype != level.dtype:
                return None
    return [level.to_numpy() if isinstance(level.dtype, np.dtype) else level.array for level in levels]


@PortableFunction
def _encode(
    array: Any, order: np.ndarray, known_categories: Sequence[str]
) -> tuple[str, Any, list[np.ndarray], _CutExtra | None]:
    # Sorts the rows of an array, which are along its last axis. Returns four values:
    # - the name of its encoding
    # - a template from which a read restores the dtype: mostly the array without rows
    # - the buffers that become fields of the records
    # - the function that cuts its extras, or None if it has none
    buffers = buffers_of(array)
    if buffers is not None:
        template = array[:, :0] if array.ndim == 2 else array[:0]
        if known_categories and type(array) is pd.Categorical:
            # The plan has the known categories already, so their token is enough.
            token = categories_token(array.dtype)
            if token in known_categories:
                template = token
        # All positions in `order` are valid, so "clip" changes none.
        fields = [_narrow(buffer).take(order, axis=-1, mode="clip") for buffer in buffers]
        return "fixed", template, fields, None

    if type(array) is np.ndarray:
        objects = array.take(order, axis=-1)
        return "opaque", objects[..., :0], [], lambda begin, end: objects[..., begin:end]

    is_arrow = isinstance(array, pd.arrays.ArrowExtensionArray)
    if is_arrow and array.__arrow_array__().type in (pa.string(), pa.large_string()):
        lengths, cut_text = _encode_strings(array, order)
        return "text", array.dtype, [_narrow(lengths)], cut_text

    rows = array.take(order)
    # The extras are copied by `take`, since the pickle of a slice may contain the whole array.
    return "opaque", array.take(order[:0]), [], lambda begin, end: rows.take(np.arange(begin, end))


@PortableFunction
def _encode_strings(array: pd.arrays.ArrowExtensionArray, order: np.ndarray) -> tuple[np.ndarray, _CutExtra]:
    # Sorts Arrow strings. Returns their lengths, with -1 for a missing value, and the function that cuts their bytes.
    strings = array.__arrow_array__().cast(pa.large_string()).take(order)
    strings = strings.chunk(0) if strings.num_chunks == 1 else strings.combine_chunks()
    _, offset_buffer, text_buffer = strings.buffers()
    # An array without rows or without characters may lack a buffer.
    offsets = np.zeros(1, "i8")
    if len(order):
        offsets = np.frombuffer(offset_buffer, "i8")[strings.offset :][: len(order) + 1]
    text = np.frombuffer(text_buffer or b"", "u1")
    lengths = np.diff(offsets)
    if strings.null_count:
        lengths[strings.is_null().to_numpy(zero_copy_only=False)] = -1
    return lengths, lambda begin, end: _as_buffer(text[offsets[begin] : offsets[end]])


@PortableFunction
def categories_token(dtype: pd.CategoricalDtype) -> str:
    # Identifies a categorical dtype, both in the client and on workers.
    return str(tokenize(dtype.categories, str(dtype.categories.dtype), dtype.ordered))


@PortableFunction
def _narrow(values: np.ndarray) -> np.ndarray:
    # Converts integers to the smallest signed dtype that holds them all. Other values stay as they are.
    if values.dtype.kind in "iu" and values.size:
        # A signed dtype has one more negative value than positive ones.
        magnitude = max(int(values.max()), -1 - int(values.min()))
        for nbytes in (1, 2, 4):
            if nbytes < values.itemsize and magnitude < 2 ** (8 * nbytes - 1):
                return values.astype(f"i{nbytes}")
    return values


@PortableFunction
def _pack(buffers: list[np.ndarray], rows: int) -> tuple[np.dtype[Any], np.ndarray]:
    # Transposes the buffers, whose rows are along their last axes, into records with one field for each buffer. Returns
    # the dtype of a record, and the bytes of all records.
    record = np.dtype([(f"f{number}", buffer.dtype, buffer.shape[:-1]) for number, buffer in enumerate(buffers)])
    packed = np.empty(rows * record.itemsize, "u1")
    if not len(packed):
        return record, packed
    records = packed.view(record)
    # Each pair has a view of the records, and the values that are copied into it.
    copies: list[tuple[np.ndarray, np.ndarray]] = []
    for name, buffer in zip(record.names or (), buffers, strict=True):
        if buffer.ndim == 2 and len(buffer) < _WIDE_BLOCK_COLUMNS:
            copies += zip(records[name].T, buffer, strict=True)
        else:
            copies.append((records[name], buffer.T))
    step = 1 + _BATCH_BYTES // record.itemsize
    for begin in range(0, rows, step):
        for field, values in copies:
            field[begin : begin + step] = values[begin : begin + step]
    return record, packed


@PortableFunction
def _as_buffer(data: np.ndarray) -> np.ndarray | bytes:
    # Returns an array of bytes in the form that pickles faster.
    return data if len(data) >= _OUT_OF_BAND_BYTES else data.tobytes()


@PortableFunction
def shuffle_read(pieces: list[Any], plan: SimpleNamespace, target: int, first_source: int) -> pd.DataFrame:
    # Returns the rows of a bundle that has one target. The pieces are those of consecutive sources.
    return read_targets(pieces, plan, [target], first_source)[0]


@PortableFunction
def read_bundle(targets: Sequence[int], *inputs: Any) -> list[Any]:
    # Reads the same bundle of one or more shuffles. The inputs are the pieces and the plan of each shuffle in turn.
    # Returns the partition of each target, or for several shuffles a tuple with one partition of each.
    sides = []
    for pieces, plan in zip(inputs[::2], inputs[1::2], strict=True):
        sides.append(read_targets(pieces, plan, targets, 0))
    if len(sides) == 1:
        return sides[0]
    return list(zip(*sides, strict=True))


@PortableFunction
def read_targets(pieces: list[Any], plan: SimpleNamespace, targets: Sequence[int], first_source: int) -> list[Any]:
    # Returns the rows of each target of a bundle. The pieces are those of the sources from `first_source` on. Unless
    # these are all sources, `concat_ranges` must follow.
    has_all_sources = len(pieces) == len(plan.layout_numbers)
    if plan.suspects and has_all_sources:
        for target in targets:
            check_attempts(plan, target)

    # The pieces of one layout are decoded together. Mostly all sources have the same.
    pieces_by_layout: dict[int, _PiecesBySource] = {}
    for source, piece in enumerate(pieces, first_source):
        if piece is not None:
            pieces_by_layout.setdefault(plan.layout_numbers[source], {})[source] = piece
    shards_by_target: list[list[_Shard]] = [[] for _ in targets]
    for layout_number, members in pieces_by_layout.items():
        new_shards = _split_by_target(members, plan, layout_number, targets)
        for shards, (frame, sources) in zip(shards_by_target, new_shards, strict=True):
            if len(sources):
                shards.append((frame, sources))

    partitions = []
    for shards in shards_by_target:
        if shards:
            frame, sources = _interleave(shards)
        else:
            sources = np.empty(0, np.intp)
            frame = _decode({}, plan, plan.layout_numbers[first_source], sources)
        if plan.label_groups is not None:
            # With only some sources, the index carries each row's group to `concat_ranges`, which numbers the rows.
            groups = plan.label_groups[sources]
            frame.index = _number_rows(groups) if has_all_sources else pd.Index(groups)
        elif len(frame) and sources[0] != sources[-1] and frame.index.dtype == object and frame.index.nlevels == 1:
            # Dask would concatenate the rows of several sources, and pandas then infers the dtype of such labels.
            frame.index = frame.index[:1].append(frame.index[1:])
        partitions.append(frame)
    return partitions


@PortableFunction
def concat_ranges(drops_labels: bool, *frames: pd.DataFrame) -> pd.DataFrame:
    # Returns a whole partition, from what `read_targets` has returned for each range of sources.
    frame = concat_partitions(list(frames))
    if not drops_labels:
        return frame
    groups = frame.index.to_numpy()
    return frame.set_axis(_number_rows(groups))


@PortableFunction
def _number_rows(groups: np.ndarray) -> pd.Index:
    # Returns labels that restart at 0 in each group. `groups` has the group of each row, in ascending order.
    if len(groups) == 0 or groups[0] == groups[-1]:
        return pd.RangeIndex(len(groups))
    counts = np.bincount(groups)
    starts = counts.cumsum() - counts
    return pd.Index(np.arange(len(groups)) - np.repeat(starts, counts))


@PortableFunction
def _split_by_target(
    pieces: _PiecesBySource, plan: SimpleNamespace, layout_number: int, targets: Sequence[int]
) -> Iterator[_Shard]:
    # Decodes pieces of one layout, and yields a shard for each target. `counts` has a row for each piece, and a column
    # for each target.
    count_bytes = b"".join([piece[_COUNTS] for piece in pieces.values()])
    counts = np.frombuffer(count_bytes, "<u4").reshape(len(pieces), len(targets)).astype(np.intp)
    # For each decoded row, this finds the position of its target in the bundle.
    positions = np.arange(len(targets), dtype=np.min_scalar_type(len(targets)))
    row_positions = np.repeat(np.tile(positions, len(pieces)), counts.ravel())
    frame = _decode(pieces, plan, layout_number, _narrow(np.asarray(targets))[row_positions])
    sources = np.array(list(pieces), "i4")
    if len(targets) == 1:
        yield frame, np.repeat(sources, counts[:, 0])
        return
    order = row_positions.argsort(kind="stable")
    ends = counts.sum(axis=0).cumsum()
    for rows, counts_by_source in zip(np.split(order, ends[:-1]), counts.T, strict=True):
        yield frame.take(rows), np.repeat(sources, counts_by_source)


@PortableFunction
def _interleave(shards: list[_Shard]) -> _Shard:
    # Combines shards of different layouts into one, whose rows are in the order of their sources.
    if len(shards) == 1:
        return shards[0]
    # The shards are sorted by their first source, so that their dtypes and categories are combined in Dask's order.
    shards = sorted(shards, key=lambda shard: shard[1][0])
    frames, sources = zip(*shards, strict=True)
    frame = concat_partitions(list(frames))
    row_sources = np.concatenate(sources)
    is_sorted = (row_sources[:-1] <= row_sources[1:]).all()
    if is_sorted:
        return frame, row_sources
    order = row_sources.argsort(kind="stable")
    return frame.take(order), row_sources[order]


@PortableFunction
def _decode(
    pieces: _PiecesBySource, plan: SimpleNamespace, layout_number: int, row_targets: np.ndarray
) -> pd.DataFrame:
    # Returns one frame with all rows of these pieces, which have the same layout. It reverses `_take_apart`.
    layout = plan.layouts[layout_number]
    rows = len(row_targets)
    if layout.columns is None:
        # The frame was sent as one opaque array.
        frames = [piece[_FIRST_EXTRA] for piece in pieces.values()]
        return concat_partitions(frames or [layout.templates[0].copy()])

    arrays = _decode_arrays(pieces, plan, layout, rows)
    # The arrays of the blocks come first, and those of the index levels remain.
    blocks = [(array, np.array(positions, np.intp)) for array, positions in zip(arrays, layout.positions, strict=False)]
    levels = [pd.Index(array, dtype=array.dtype, copy=False, tupleize_cols=False) for array in arrays[len(blocks) :]]
    if not levels:
        index = pd.RangeIndex(rows)
    elif layout.has_multi_index:
        index = pd.MultiIndex.from_arrays(levels, names=layout.level_names)
    else:
        index = levels[0].set_names(layout.level_names)
    if layout.targets is not None:
        position, dtype = layout.targets
        blocks.append((row_targets.astype(dtype)[np.newaxis], np.array([position], np.intp)))
    frame = frame_from_blocks(blocks, index, layout.columns.copy())
    frame.attrs = layout.attrs
    return frame


@PortableFunction
def _decode_arrays(pieces: _PiecesBySource, plan: SimpleNamespace, layout: SimpleNamespace, rows: int) -> list[Any]:
    # Reverses `_encode` for each array of the layout. Its fields of the records are first copied into new buffers.
    buffers_by_array = []
    for encoding, template in zip(layout.encodings, layout.templates, strict=True):
        buffers = []
        if encoding == "fixed":
            for empty in buffers_of(template) or ():
                buffers.append(np.empty((*empty.shape[:-1], rows), empty.dtype))
        elif encoding == "text":
            buffers.append(np.empty(rows, "i8"))
        buffers_by_array.append(buffers)
    _unpack(pieces, plan, list(itertools.chain(*buffers_by_array)))
    if plan.new_codes:
        _translate_codes(pieces, plan, buffers_by_array)

    arrays = []
    extra_position = _FIRST_EXTRA
    for encoding, template, buffers in zip(layout.encodings, layout.templates, buffers_by_array, strict=True):
        if encoding == "fixed":
            arrays.append(array_from_buffers(template, buffers))
            continue
        extras = [piece[extra_position] for piece in pieces.values()]
        extra_position += 1
        if encoding == "text":
            arrays.append(template.__from_arrow__(_strings_of(buffers[0], extras)))
        else:
            arrays.append(concat_block_arrays(extras or [template]))
    return arrays


@PortableFunction
def _unpack(pieces: _PiecesBySource, plan: SimpleNamespace, buffers: list[np.ndarray]) -> None:
    # Copies the fields of all records into the buffers. This reverses `_pack`, and widens the narrowed integers.
    if not buffers:
        return
    end = 0
    # Sources of one layout may have narrowed their integers differently, so each has its own dtype for records.
    for record_number, sources in itertools.groupby(pieces, plan.record_numbers.__getitem__):
        record = plan.records[record_number]
        step = 1 + _BATCH_BYTES // record.itemsize
        for batch in _join_small_buffers([pieces[source][_RECORDS] for source in sources]):
            records = np.frombuffer(batch, record)
            for start in range(0, len(records), step):
                chunk = records[start : start + step]
                begin = end
                end += len(chunk)
                for field, buffer in zip(record.names, buffers, strict=True):
                    buffer[..., begin:end] = chunk[field].T
    if end != buffers[0].shape[-1]:
        raise RuntimeError("a partition had other values when it was computed again: persist the input of the shuffle")


@PortableFunction
def _join_small_buffers(buffers: list[Any]) -> Iterator[Any]:
    # Joins the consecutive buffers that end within the same batch, so that small pieces need few calls of NumPy.
    ends = itertools.accumulate(map(len, buffers))
    for _, members in itertools.groupby(zip(ends, buffers, strict=True), lambda pair: pair[0] // _BATCH_BYTES):
        batch = [buffer for _, buffer in members]
        yield b"".join(batch) if len(batch) > 1 else batch[0]


@PortableFunction
def _translate_codes(pieces: _PiecesBySource, plan: SimpleNamespace, buffers: list[list[np.ndarray]]) -> None:
    # Replaces the codes of each source's own categories with those of the united ones. `buffers` is by array.
    end = 0
    for source, piece in pieces.items():
        begin = end
        end += int(np.frombuffer(piece[_COUNTS], "<u4").sum())
        for array_number, new_codes in plan.new_codes.get(source, {}).items():
            codes = buffers[array_number][0]
            codes[begin:end] = new_codes[codes[begin:end]]


@PortableFunction
def _strings_of(lengths: np.ndarray, texts: list[Any]) -> pa.ChunkedArray:
    # Reverses `_encode_strings`, for the concatenated `texts` of several pieces. A length of -1 is a missing value.
    offsets = np.zeros(len(lengths) + 1, "i8")
    np.maximum(lengths, 0).cumsum(out=offsets[1:])
    is_valid = lengths >= 0
    validity = None
    if not is_valid.all():
        validity = pa.py_buffer(np.packbits(is_valid, bitorder="little"))
    buffers = [validity, pa.py_buffer(offsets), pa.py_buffer(b"".join(texts))]
    strings = pa.Array.from_buffers(pa.large_string(), len(lengths), buffers)
    return pa.chunked_array([strings])
