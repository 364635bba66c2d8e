"""Finds the files that a computation of data frames parses, for the advice to persist them."""

from __future__ import annotations

import os
from collections.abc import Iterator

from starling._computations.repeated_reads import ParsedFiles
from starling._dask_compat.frames import csv_read
from starling._frames.expressions import Expr, is_expr, is_frame_expr, operation_of, options_of, walk


def find_parsed_files(roots: list[Expr]) -> ParsedFiles | None:
    """Returns the files of the `read_csv` or `read_parquet` call with the most partitions, which likely costs most."""
    reads = [(expr.npartitions, paths) for expr in _steps(roots) if (paths := _paths_of(expr))]
    if not reads:
        return None
    _, paths = max(reads)
    return ParsedFiles(hash(paths), paths[0], has_more=len(paths) > 1)


def _steps(roots: list[Expr]) -> Iterator[Expr]:
    """All expressions of data frames, also those within the fused ones of an optimized computation."""
    for expr in filter(is_frame_expr, walk(filter(is_expr, roots))):
        operation = operation_of(expr)
        if operation == "Fused":
            yield from _unfused(expr)
        elif operation.startswith("Fused"):
            yield options_of(expr)["_expr"]
        else:
            yield expr


def _unfused(fused: Expr) -> Iterator[Expr]:
    for step in options_of(fused)["exprs"]:
        if operation_of(step) == "Fused":
            yield from _unfused(step)
        else:
            yield options_of(step).get("_expr", step)


def _paths_of(expr: Expr) -> tuple[str, ...]:
    operation = operation_of(expr)
    if operation.startswith("FromMap") and (read := csv_read(expr)) is not None:
        return tuple(sorted({block.file.path for block in read.blocks}))
    if operation.startswith("ReadParquet"):
        path = options_of(expr)["path"]
        return tuple(sorted(map(os.fspath, path if isinstance(path, (list, tuple)) else [path])))
    return ()
