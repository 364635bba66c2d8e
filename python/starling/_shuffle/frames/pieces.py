"""Shuffle writes split a partition into pieces, and shuffle reads combine pieces into partitions. They run on workers.

A piece has the rows of one source for one bundle, sorted by target. It is None if there are none, and otherwise
`(counts, records, *others)`:

- `counts` has the number of rows for each target of the bundle.
- `records` has all values of fixed width, row by row. Integers are as narrow as the source allows.
- `others` has the characters of each column of Arrow strings, and a slice of any other array.

What all pieces of a source share is its *layout*: names, dtypes and categories. It travels once, in the source's
summary, and reads find it in the shuffle's plan. A *slot* is the position of a target among those that are needed.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any, Final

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

_BATCH_BYTES: Final = 256 * 1024
"""Columns are transposed to records and back in batches that fit the CPU's cache."""
_WIDE_BLOCK_COLUMNS: Final = 16
_OUT_OF_BAND_BYTES: Final = 64 * 1024
"""The size from which an array pickles faster than `bytes`, which are copied."""


@PortableFunction
def shuffle_write(frame: pd.DataFrame, settings: SimpleNamespace) -> list[Any]:
    """One piece for each bundle, and then the summary. `Shuffle.exchange_layer` describes the settings."""
    targets = frame[TARGETS].to_numpy().astype(np.intp)
    has_exact_targets = targets.min(initial=0) >= 0 and targets.max(initial=0) < settings.count
    slots, slot_count = targets if has_exact_targets else targets % settings.count, settings.count
    if settings.needed is not None:
        is_needed = np.unpackbits(np.frombuffer(settings.needed, "u1"), count=settings.count).astype(bool)
        slot_count = int(is_needed.sum())
        slots = np.where(is_needed, is_needed.cumsum() - 1, slot_count)[slots]
    counts = np.bincount(slots, minlength=slot_count)[:slot_count]
    # NumPy sorts integers of up to 16 bits by radix.
    order = slots.astype(np.min_scalar_type(slot_count)).argsort(kind="stable")[: counts.sum()]

    layout, arrays = _take_apart(frame, has_exact_targets, settings.drops_labels)
    fixed, others = [], []
    for array in arrays:
        encoding, template, buffers, slice_rows = _encode(array, order, settings.known_categories)
        layout.encodings.append(encoding)
        layout.templates.append(template)
        fixed += buffers
        others += [slice_rows] if slice_rows else []
    record, packed = _pack(fixed, len(order))

    width, size = settings.width, record.itemsize
    ends = np.add.reduceat(counts, np.arange(0, slot_count, width)).cumsum().tolist()
    count_bytes = counts.astype("<u4").tobytes()
    pieces: list[Any] = [
        (
            count_bytes[4 * width * bundle : 4 * width * (bundle + 1)],
            _as_buffer(packed[begin * size : end * size]),
            *[slice_rows(begin, end) for slice_rows in others],
        )
        if end > begin
        else None
        for bundle, (begin, end) in enumerate(itertools.pairwise([0, *ends]))
    ]
    sizes = summarize_sizes(frame, order, counts, size, settings)
    summary = {"layout": vars(layout), "record": record, "has_rows": len(order) > 0, "sizes": sizes}
    rows = frame.take(order[: counts[(counts > 0).argmax()]])
    # Reads decode a recomputed piece with the record of the first run.
    summary[fingerprints.SUPPLIED_KEY] = fingerprints.of_sample(counts.tolist(), (rows, str(record)))
    return [*pieces, summary]


@PortableFunction
def _take_apart(frame: pd.DataFrame, has_exact_targets: bool, drops_labels: bool) -> tuple[SimpleNamespace, list[Any]]:
    """The layout, and the arrays to send: the blocks, and then the levels of the index."""
    layout = SimpleNamespace(columns=None, encodings=[], templates=[])
    levels = [] if drops_labels else _levels_of(frame.index)
    if levels is None or type(frame) is not pd.DataFrame or not frame.flags.allows_duplicate_labels:
        return layout, [frame.reset_index(drop=True) if drops_labels else frame]
    layout.columns, layout.attrs, layout.positions, layout.targets = frame.columns, frame.attrs, [], None
    layout.level_names = [] if drops_labels else list(frame.index.names)
    layout.has_multi_index = type(frame.index) is pd.MultiIndex
    location, arrays = frame.columns.get_loc(TARGETS), []
    for array, positions in blocks_of(frame):
        is_targets = isinstance(location, int) and positions.tolist() == [location] and type(array) is np.ndarray
        if is_targets and has_exact_targets:
            layout.targets = location, array.dtype.str
        else:
            layout.positions.append(positions.tolist())
            arrays.append(array)
    return layout, arrays + levels


@PortableFunction
def _levels_of(index: pd.Index) -> list[Any] | None:
    """The values of each level, or None if they do not suffice to restore the index."""
    levels = [index]
    if type(index) is pd.MultiIndex:
        # pandas takes a number for the name of a level, if there is one.
        levels = list(map(index.set_names([None] * index.nlevels).get_level_values, range(index.nlevels)))
        if any(values.dtype != level.dtype for values, level in zip(levels, index.levels, strict=True)):
            return None
    return [level.to_numpy() if isinstance(level.dtype, np.dtype) else level.array for level in levels]


@PortableFunction
def _encode(array: Any, order: np.ndarray, known_categories: Sequence[str]) -> tuple[str, Any, list[np.ndarray], Any]:
    """Sorts an array. Returns the name of its encoding, an empty template, the buffers for the records, and perhaps a
    function that slices the remaining data."""
    if (buffers := buffers_of(array)) is not None:
        template = array[:, :0] if array.ndim == 2 else array[:0]
        if known_categories and type(array) is pd.Categorical:
            token = categories_token(array.dtype)
            template = token if token in known_categories else template
        return "fixed", template, [_narrow(buffer).take(order, axis=-1, mode="clip") for buffer in buffers], None
    if type(array) is np.ndarray:
        objects = array.take(order, axis=-1)
        return "opaque", objects[..., :0], [], lambda begin, end: objects[..., begin:end]
    is_arrow = isinstance(array, pd.arrays.ArrowExtensionArray)
    if not is_arrow or array.__arrow_array__().type not in (pa.string(), pa.large_string()):
        rows = array.take(order)
        # The pickle of a slice may contain the whole array.
        return "opaque", array.take(order[:0]), [], lambda begin, end: rows.take(np.arange(begin, end))
    strings = array.__arrow_array__().cast(pa.large_string()).take(order)
    strings = strings.chunk(0) if strings.num_chunks == 1 else strings.combine_chunks()
    _, offset_buffer, text_buffer = strings.buffers()
    offsets = (
        np.frombuffer(offset_buffer, "i8")[strings.offset :][: len(order) + 1] if len(order) else np.zeros(1, "i8")
    )
    text, lengths = np.frombuffer(text_buffer or b"", "u1"), np.diff(offsets)
    if strings.null_count:
        lengths[strings.is_null().to_numpy(zero_copy_only=False)] = -1
    return "text", array.dtype, [_narrow(lengths)], lambda begin, end: _as_buffer(text[offsets[begin] : offsets[end]])


@PortableFunction
def categories_token(dtype: pd.CategoricalDtype) -> str:
    return str(tokenize(dtype.categories, str(dtype.categories.dtype), dtype.ordered))


@PortableFunction
def _narrow(values: np.ndarray) -> np.ndarray:
    if values.dtype.kind in "iu" and values.size:
        magnitude = max(int(values.max()), -1 - int(values.min()))
        for nbytes in (1, 2, 4):
            if nbytes < values.itemsize and magnitude < 1 << (8 * nbytes - 1):
                return values.astype(f"i{nbytes}")
    return values


@PortableFunction
def _pack(buffers: list[np.ndarray], rows: int) -> tuple[np.dtype[Any], np.ndarray]:
    """The dtype of a record, and the bytes of all records. The last axis of each buffer has its rows."""
    record = np.dtype([(f"f{number}", buffer.dtype, buffer.shape[:-1]) for number, buffer in enumerate(buffers)])
    packed = np.empty(rows * record.itemsize, "u1")
    if len(packed):
        records, step = packed.view(record), 1 + _BATCH_BYTES // record.itemsize
        columns: list[tuple[np.ndarray, np.ndarray]] = []
        for name, buffer in zip(record.names or (), buffers, strict=True):
            # NumPy's inner loop would run over the few columns of a narrow block.
            is_narrow = buffer.ndim == 2 and len(buffer) < _WIDE_BLOCK_COLUMNS
            columns += zip(records[name].T, buffer, strict=True) if is_narrow else [(records[name], buffer.T)]
        for begin in range(0, rows, step):
            for field, column in columns:
                field[begin : begin + step] = column[begin : begin + step]
    return record, packed


@PortableFunction
def _as_buffer(data: np.ndarray) -> Any:
    return data if len(data) >= _OUT_OF_BAND_BYTES else data.tobytes()


@PortableFunction
def shuffle_read(pieces: list[Any], plan: SimpleNamespace, target: int, first_source: int) -> pd.DataFrame:
    """The rows of a bundle that has one target. The pieces are those of consecutive sources."""
    return read_targets(pieces, plan, [target], first_source)[0]


@PortableFunction
def read_bundle(targets: Sequence[int], *inputs: Any) -> list[Any]:
    """The partition of each target, or for several shuffles a tuple of them. The inputs alternate pieces and plans."""
    sides = [read_targets(pieces, plan, targets, 0) for pieces, plan in zip(inputs[::2], inputs[1::2], strict=True)]
    return sides[0] if len(sides) == 1 else list(zip(*sides, strict=True))


@PortableFunction
def read_targets(pieces: list[Any], plan: SimpleNamespace, targets: Sequence[int], first_source: int) -> list[Any]:
    """The rows of each target. If the pieces are only those of some sources, :func:`concat_ranges` must follow."""
    for target in targets if plan.suspects and len(pieces) == len(plan.layout_numbers) else ():
        check_attempts(plan, target)
    by_layout: dict[int, dict[int, Any]] = {}
    for source, piece in enumerate(pieces, first_source):
        if piece is not None:
            by_layout.setdefault(plan.layout_numbers[source], {})[source] = piece
    shards: list[list[tuple[pd.DataFrame, np.ndarray]]] = [[] for _ in targets]
    for number, members in by_layout.items():
        for target_shards, shard in zip(shards, _split_by_target(members, plan, number, targets), strict=True):
            target_shards += [shard] if len(shard[1]) else []
    partitions = []
    for target_shards in shards:
        if target_shards:
            frame, sources = _interleave(target_shards)
        else:
            sources = np.empty(0, np.intp)
            frame = _decode({}, plan, plan.layout_numbers[first_source], sources)
        if plan.label_groups is not None:
            groups = plan.label_groups[sources]
            frame.index = _number_rows(groups) if len(pieces) == len(plan.layout_numbers) else pd.Index(groups)
        elif len(frame) and sources[0] != sources[-1] and frame.index.dtype == object and frame.index.nlevels == 1:
            # pandas infers the dtype of labels that it concatenates.
            frame.index = frame.index[:1].append(frame.index[1:])
        partitions.append(frame)
    return partitions


@PortableFunction
def concat_ranges(drops_labels: bool, *frames: pd.DataFrame) -> pd.DataFrame:
    """A partition, from its rows of each range of sources."""
    frame = concat_partitions(list(frames))
    return frame.set_axis(_number_rows(frame.index.to_numpy())) if drops_labels else frame


@PortableFunction
def _number_rows(groups: np.ndarray) -> pd.Index:
    """Labels that restart at 0 in each group."""
    if len(groups) == 0 or groups[0] == groups[-1]:
        return pd.RangeIndex(len(groups))
    counts = np.bincount(groups)
    return pd.Index(np.arange(len(groups)) - np.repeat(counts.cumsum() - counts, counts))


@PortableFunction
def _split_by_target(
    pieces: dict[int, Any], plan: SimpleNamespace, layout_number: int, targets: Sequence[int]
) -> Iterator[tuple[pd.DataFrame, np.ndarray]]:
    """For each target, its rows among pieces of one layout, and the source of each row."""
    counts = np.frombuffer(b"".join([piece[0] for piece in pieces.values()]), "<u4").reshape(len(pieces), len(targets))
    counts = counts.astype(np.intp)
    positions = np.arange(len(targets), dtype=np.min_scalar_type(len(targets)))
    row_positions = np.repeat(np.tile(positions, len(pieces)), counts.ravel())
    frame = _decode(pieces, plan, layout_number, _narrow(np.asarray(targets))[row_positions])
    sources = np.array(list(pieces), "i4")
    if len(targets) == 1:
        yield frame, np.repeat(sources, counts[:, 0])
        return
    order = row_positions.argsort(kind="stable")
    for rows, by_source in zip(np.split(order, counts.sum(axis=0).cumsum()[:-1]), counts.T, strict=True):
        yield frame.take(rows), np.repeat(sources, by_source)


@PortableFunction
def _interleave(shards: list[tuple[pd.DataFrame, np.ndarray]]) -> tuple[pd.DataFrame, np.ndarray]:
    """Concatenates rows of different layouts as Dask does, in the order of their sources."""
    if len(shards) == 1:
        return shards[0]
    frames, sources = zip(*sorted(shards, key=lambda shard: shard[1][0]), strict=True)
    frame, row_sources = concat_partitions(list(frames)), np.concatenate(sources)
    if (row_sources[:-1] <= row_sources[1:]).all():
        return frame, row_sources
    order = row_sources.argsort(kind="stable")
    return frame.take(order), row_sources[order]


@PortableFunction
def _decode(pieces: dict[int, Any], plan: SimpleNamespace, layout_number: int, row_targets: np.ndarray) -> pd.DataFrame:
    """One frame with all rows of the pieces, which are given by their sources."""
    layout, rows = plan.layouts[layout_number], len(row_targets)
    if layout.columns is None:
        return concat_partitions([piece[2] for piece in pieces.values()] or [layout.templates[0].copy()])
    buffers = []
    for encoding, template in zip(layout.encodings, layout.templates, strict=True):
        like = buffers_of(template) if encoding == "fixed" else [np.empty(0, "i8")] if encoding == "text" else []
        buffers.append([np.empty((*buffer.shape[:-1], rows), buffer.dtype) for buffer in like or ()])
    _unpack(pieces, plan, list(itertools.chain(*buffers)))
    if plan.new_codes:
        _translate_codes(pieces, plan, buffers)

    arrays, columns = [], itertools.count(2)
    for encoding, template, filled in zip(layout.encodings, layout.templates, buffers, strict=True):
        if encoding == "fixed":
            arrays.append(array_from_buffers(template, filled))
            continue
        column = next(columns)
        slices = [piece[column] for piece in pieces.values()]
        if encoding == "text":
            arrays.append(template.__from_arrow__(_strings_of(filled[0], slices)))
        else:
            arrays.append(concat_block_arrays(slices or [template]))

    blocks = [(array, np.array(positions, np.intp)) for array, positions in zip(arrays, layout.positions, strict=False)]
    levels = [pd.Index(array, dtype=array.dtype, copy=False, tupleize_cols=False) for array in arrays[len(blocks) :]]
    if not levels:
        index = pd.RangeIndex(rows)
    elif layout.has_multi_index:
        index = pd.MultiIndex.from_arrays(levels, names=layout.level_names)
    else:
        index = levels[0].set_names(layout.level_names)
    if layout.targets is not None:
        blocks.append((row_targets.astype(layout.targets[1])[None], np.array(layout.targets[:1], np.intp)))
    frame = frame_from_blocks(blocks, index, layout.columns.copy())
    frame.attrs = layout.attrs
    return frame


@PortableFunction
def _unpack(pieces: dict[int, Any], plan: SimpleNamespace, buffers: list[np.ndarray]) -> None:
    """Copies the fields of all records into the buffers."""
    end = 0
    for number, run in itertools.groupby(pieces if buffers else (), plan.record_numbers.__getitem__):
        record, parts = plan.records[number], [pieces[source][1] for source in run]
        step = 1 + _BATCH_BYTES // record.itemsize
        for _, batch in itertools.groupby(
            zip(itertools.accumulate(map(len, parts)), parts, strict=True), lambda item: item[0] // _BATCH_BYTES
        ):
            first, *others = (part for _, part in batch)
            records = np.frombuffer(b"".join([first, *others]) if others else first, record)
            for chunk in (records[begin : begin + step] for begin in range(0, len(records), step)):
                begin, end = end, end + len(chunk)
                for field, buffer in zip(record.names, buffers, strict=True):
                    buffer[..., begin:end] = chunk[field].T
    if buffers and end != buffers[0].shape[-1]:
        raise RuntimeError("a partition had other values when it was computed again: persist the input of the shuffle")


@PortableFunction
def _translate_codes(pieces: dict[int, Any], plan: SimpleNamespace, buffers: list[list[np.ndarray]]) -> None:
    """Replaces the codes of each source's categories by those of the shuffle's."""
    end = 0
    for source, piece in pieces.items():
        begin, end = end, end + int(np.frombuffer(piece[0], "<u4").sum())
        for number, new_codes in plan.new_codes.get(source, {}).items():
            codes = buffers[number][0]
            codes[begin:end] = new_codes[codes[begin:end]]


@PortableFunction
def _strings_of(lengths: np.ndarray, texts: list[Any]) -> pa.ChunkedArray:
    """A length of -1 is a missing value."""
    is_valid, offsets = lengths >= 0, np.zeros(len(lengths) + 1, "i8")
    np.maximum(lengths, 0).cumsum(out=offsets[1:])
    validity = None if is_valid.all() else pa.py_buffer(np.packbits(is_valid, bitorder="little"))
    buffers = [validity, pa.py_buffer(offsets), pa.py_buffer(b"".join(texts))]
    return pa.chunked_array([pa.Array.from_buffers(pa.large_string(), len(lengths), buffers)])
