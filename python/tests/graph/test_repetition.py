"""The tasks that must not run twice, since they append."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask
import dask.dataframe as dd
import pandas as pd
import pytest

from starling._dask_compat import graphs
from starling._graph.repetition import appending_keys

PARTITIONS = 3


def to_sql(frame: pd.DataFrame) -> int:
    """A function of the user with the name of a writer."""
    return len(frame)


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        (lambda rows, folder: rows.to_csv(folder / "rows.csv", single_file=True, compute=False), PARTITIONS),
        (lambda rows, folder: rows.to_hdf(folder / "rows.h5", "/rows", lock=False, compute=False), PARTITIONS),
        # One more task creates the table.
        (lambda rows, folder: rows.to_sql("rows", f"sqlite:///{folder}/db", compute=False), PARTITIONS + 1),
        (lambda rows, folder: rows.to_json(folder / "rows-*.json", compute=False), 0),
        (lambda rows, folder: [dask.delayed(to_sql)(part) for part in rows.to_delayed()], 0),
    ],
    ids=["to_csv", "to_hdf", "to_sql", "to_json", "namesake"],
)
def test_appends_are_found_by_their_functions(write: Callable[..., Any], expected: int, tmp_path: Path) -> None:
    written = write(dd.from_pandas(pd.DataFrame({"v": range(6)}), PARTITIONS), tmp_path)
    collections = written if isinstance(written, list) else [written]
    lowered, _ = graphs.lower_collections(collections, optimize_graph=True, finalize=False)
    assert len(appending_keys(lowered.graph)) == expected
