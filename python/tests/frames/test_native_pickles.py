"""The tasks of data frames that a cluster of c9d0f61 has stored still run."""

from __future__ import annotations

import pickle
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
from test_pickle_names import pickles_of

from starling._frames import convert
from starling._protocol import serialization

IN_TASKS_OF_FRAMES = {
    "_frames.convert": ("Field", "MetaMismatch", "Shape", "to_arrow", "to_pandas"),
    "_frames.dtypes": ("index_dtypes", "is_numpy"),
    "_frames.shuffle": ("_Part", "join", "split"),
    "_protocol.partitions": ("as_partition",),
}
"""What those tasks name. Other functions are pickled by value."""
LOADABLE = pickles_of(IN_TASKS_OF_FRAMES)


ROWS = pd.DataFrame({"key": np.array([2, 1, 2, 0], "int8"), "x": [1.0, np.nan, 3.0, 1.0]})
FIELDS = [convert.Field("c0", "column", "x", np.dtype("float64"))]


def serialized(partitions: Any) -> list[Any]:
    return [
        it.to_csv() if isinstance(it, (pd.DataFrame, pd.Series)) else b"".join(serialization.dumps(it))
        for it in partitions
    ]


def test_tasks_of_protocol_10_can_hand_partitions_to_the_engine() -> None:
    from_frame, from_series = convert.to_arrow(ROWS, 0, FIELDS, 2), convert.to_arrow(ROWS.x, 0, FIELDS, 1)
    assert serialized([from_frame]) == serialized([from_series])


def test_tasks_of_protocol_10_can_convert_a_result_without_an_index() -> None:
    shape = convert.Shape(ROWS.x[:0], [ROWS.x.dtype], [])
    pd.testing.assert_series_equal(convert.to_pandas(pa.table({"c0": ROWS.x.to_numpy()}), shape), ROWS.x)


def test_the_released_names_load() -> None:
    assert {pickled: pickle.loads(pickled).__name__ for pickled in LOADABLE} == LOADABLE
