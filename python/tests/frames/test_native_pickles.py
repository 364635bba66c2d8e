"""The tasks of data frames run during an upgrade from c9d0f61, whichever side has that release."""

from __future__ import annotations

import io
import pickle
from functools import partial
from typing import Any

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from test_pickle_names import RELEASED, pickles_of

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._frames import compute, convert
from starling._frames.run.handover import ToEngine, ToEngineWithDtypes
from starling._frames.tasks import source_tasks, step_tasks
from starling._protocol import serialization

IN_TASKS_OF_FRAMES = {
    "_frames.convert": ("Field", "MetaMismatch", "Shape", "to_arrow", "to_pandas"),
    "_frames.dtypes": ("index_dtypes", "is_numpy"),
    "_frames.shuffle": ("_Part", "join", "split"),
    "_protocol.partitions": ("as_partition",),
}
"""What the tasks of data frames may name, since c9d0f61 has it. Other functions are pickled by value."""
LOADABLE = RELEASED | pickles_of(IN_TASKS_OF_FRAMES)


class ReleasedUnpickler(pickle.Unpickler):
    """Loads only those names of this package that c9d0f61 has."""

    def find_class(self, module: str, name: str) -> Any:
        assert not module.startswith("starling") or f"c{module}\n{name}\n.".encode() in LOADABLE, (module, name)
        return super().find_class(module, name)


ROWS = pd.DataFrame({"key": np.array([2, 1, 2, 0], "int8"), "x": [1.0, np.nan, 3.0, 1.0]})
FIELDS = [convert.Field("c0", "column", "x", np.dtype("float64"))]


@pytest.mark.slow
@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(
    "program",
    [
        lambda rows: rows.groupby("key").x.sum().expr,
        lambda rows: rows.groupby(["key", "x"]).size(split_out=2).expr,
        lambda rows: rows.groupby("x", dropna=False).key.nunique(split_out=1, split_every=2).expr,
        lambda rows: rows.astype({"key": object}).groupby("key").x.sum().expr,
        lambda rows: rows.sort_values("x", na_position="first").head(compute=False).expr,
        lambda rows: rows.set_index("key", divisions=[0, 1, 2]).expr,
        lambda rows: ToEngine(rows.expr, FIELDS, "token"),
        lambda rows: ToEngine(rows.x.expr, FIELDS, "token"),
        lambda rows: ToEngineWithDtypes(rows.expr, FIELDS, "token"),
    ],
)
def test_workers_of_protocol_10_can_run_the_tasks_of_frames(program: Any) -> None:
    expr = program(dd.from_pandas(ROWS, 4)).simplify().lower_completely()
    graph, keys = expr.__dask_graph__(), expr.__dask_keys__()
    # The client resolves these tasks, and does not send them.
    unsent = {key: node for key, node in graph.items() if writes_of(node) or bundle_of(node)}
    head, *buffers = serialization.dumps({key: node for key, node in graph.items() if key not in unsent})
    loaded = ReleasedUnpickler(io.BytesIO(head), buffers=buffers).load()
    assert serialized(dask.get(loaded | unsent, keys)) == serialized(dask.get(graph, keys))


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_workers_of_protocol_10_can_read_the_first_rows(tmp_path: Any, form: str) -> None:
    rows = pd.DataFrame({"n": range(30), "x": 0.5})
    getattr(rows, f"to_{form}")(tmp_path / f"rows.{form}", index=False)
    head = getattr(dd, f"read_{form}")(tmp_path / f"rows.{form}").head(20, compute=False)
    with dask.config.set({"starling.native-min-size": 0}):
        graph, _ = compute.optimize_for_tasks([head.expr])
    (read,) = (expr for expr in graph.walk() if not expr.dependencies())
    first, *buffers = serialization.dumps(read._task("read", 0))
    pd.testing.assert_frame_equal(ReleasedUnpickler(io.BytesIO(first), buffers=buffers).load()(), rows[:21])


def serialized(partitions: Any) -> list[Any]:
    return [
        it.to_csv() if isinstance(it, (pd.DataFrame, pd.Series)) else b"".join(serialization.dumps(it))
        for it in partitions
    ]


def test_workers_of_protocol_10_can_run_steps() -> None:
    call = partial(step_tasks.call_with_operands, np.negative, [None], {}, [0])
    shapes = {"x": convert.Shape(ROWS.x[:0], [ROWS.x.dtype], [])}
    compute = partial(step_tasks.compute_columns, [("y", call, ["x"], True)], shapes, ["x"], [], ["y"])
    others = step_tasks.describe_columns, step_tasks.cast_columns, step_tasks.call_on_frame, step_tasks.call_on_column
    others += source_tasks.categories_to_arrow, source_tasks.read_report, source_tasks.recode
    head, *buffers = serialization.dumps((partial(step_tasks.append_columns, compute), others))
    append, _ = ReleasedUnpickler(io.BytesIO(head), buffers=buffers).load()
    assert pickle.loads(pickle.dumps(append(pa.table({"x": [2.0, 1.0]})), 5)).to_pydict() == {"y": [-1.0, -2.0]}


def test_tasks_of_protocol_10_can_hand_partitions_to_the_engine() -> None:
    from_frame, from_series = convert.to_arrow(ROWS, 0, FIELDS, 2), convert.to_arrow(ROWS.x, 0, FIELDS, 1)
    assert serialized([from_frame]) == serialized([from_series])


def test_tasks_of_protocol_10_can_convert_a_result_without_an_index() -> None:
    shape = convert.Shape(ROWS.x[:0], [ROWS.x.dtype], [])
    pd.testing.assert_series_equal(convert.to_pandas(pa.table({"c0": ROWS.x.to_numpy()}), shape), ROWS.x)


def test_the_released_names_load() -> None:
    assert {pickled: pickle.loads(pickled).__name__ for pickled in LOADABLE} == LOADABLE
