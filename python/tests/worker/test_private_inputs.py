"""Whatever a task changes in place in an input of any kind, the next task gets what a new load would give."""

from __future__ import annotations

import array
import collections
import contextlib
import dataclasses
import datetime
import decimal
import fractions
import io
import math
import pathlib
import pickle
import random
import types
import uuid
from typing import NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import scipy.interpolate
import scipy.sparse
import scipy.spatial
import xarray as xr

from starling._protocol import serialization, wire
from starling._worker.cloning.kinds import NotClonableError
from starling._worker.cloning.planner import plan_clones

pytestmark = pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")


class Field(np.ndarray):
    pass


class Settings(dict):
    pass


class Zone(datetime.tzinfo):
    hours = 0

    def utcoffset(self, _):
        return datetime.timedelta(hours=self.hours)


@dataclasses.dataclass
class Box:
    item: object


class Pair(NamedTuple):
    item: object
    label: str


def numbers(n):
    return np.arange(float(n))


def dates(n):
    return np.arange(n).astype("M8[s]")


def texts(n):
    return [f"row {number}" for number in range(n)]


def add_one(values):
    values += np.timedelta64(1, "s") if values.dtype.kind == "M" else 1


def set_first(value):
    return lambda items: items.__setitem__(0, value)


def mask_first(field):
    field -= 273
    field.mask[0] = True


def change_frame(frame):
    frame.iloc[0, 0] = frame.iloc[1, 0]
    frame.attrs["changed"] = True
    frame.index.name = "changed"
    frame["new"] = 1


def change_series(series):
    series.iloc[0] = series.iloc[1]
    series.name = series.index.name = "changed"


def change_labelled(data):
    data.attrs["units"].append("changed")
    data["x"].attrs["changed"] = True
    add_one((data["t"] if isinstance(data, xr.Dataset) else data).data)


def overwrite_buffer(column):
    np.frombuffer(column.buffers()[1], "u1")[:8] += 1


def labelled(values):
    return xr.DataArray(values, {"x": numbers(len(values))}, "x", attrs={"units": ["K"]})


def series_of(make):
    return lambda n: pd.Series(make(n)), change_series


# For each kind: what makes a value of a length, and what changes it in place.
COPIED = {
    "array": (numbers, add_one),
    "strided array": (lambda n: numbers(2 * n)[::2], add_one),
    "dates": (dates, add_one),
    "big-endian array": (lambda n: numbers(n).astype(">f8"), add_one),
    "strings": (lambda n: np.array(texts(n)), set_first("new")),
    "objects": (lambda n: np.array([{} for _ in range(n)]), lambda items: items[0].update(changed=True)),
    "frame": (lambda n: pd.DataFrame({"a": numbers(n), "b": dates(n), "c": texts(n)}), change_frame),
    "frame with levels": (lambda n: pd.DataFrame({"a": numbers(n)}, [texts(n), list(range(n))]), change_frame),
    "time series": (lambda n: pd.Series(numbers(n), pd.date_range("2020", periods=n, tz="UTC")), change_series),
    "categories": series_of(lambda n: pd.Categorical(texts(n))),
    "nullable integers": series_of(lambda n: pd.array(range(n), "Int64")),
    "periods": series_of(lambda n: pd.period_range("2020", periods=n, freq="D")),
    "intervals": series_of(lambda n: pd.interval_range(0, n)),
    "Arrow series": series_of(lambda n: pd.array(range(n), "int64[pyarrow]")),
    "Arrow array": (lambda n: pa.array(numbers(n)), overwrite_buffer),
    "Arrow table": (lambda n: pa.table({"a": numbers(n)}), lambda table: overwrite_buffer(table["a"].chunk(0))),
    "CSR matrix": (lambda n: scipy.sparse.csr_matrix(numbers(n)), lambda matrix: add_one(matrix.data)),
    "LIL matrix": (lambda n: scipy.sparse.lil_matrix(numbers(n)), lambda matrix: matrix.__setitem__((0, 0), 5)),
    "data array": (lambda n: labelled(numbers(n)), change_labelled),
    "data set": (lambda n: xr.Dataset({"t": labelled(dates(n))}, attrs={"units": []}), change_labelled),
    "array.array": (lambda n: array.array("d", range(n)), set_first(5)),
    "bytearray": (bytearray, set_first(5)),
    "counter": (lambda n: collections.Counter(texts(n)), lambda counter: counter.update(["row 0"])),
    "scalars": (
        lambda n: [decimal.Decimal(n), fractions.Fraction(n), uuid.UUID(int=n), pathlib.PurePath("a"), np.int8(1)],
        list.pop,
    ),
    "times": (lambda n: [datetime.datetime.fromtimestamp(n, datetime.timezone.utc), pd.Timestamp(n)], list.pop),
}
OTHERS = {
    "masked array": (lambda n: np.ma.masked_less(numbers(n), -1) + np.ma.array(numbers(n), mask=False), mask_first),
    "masked data array": (lambda n: Box(np.ma.array(labelled(numbers(n)), mask=False)), lambda it: mask_first(it.item)),
    "matrix": (lambda n: np.matrix(numbers(n)), add_one),
    "subclass of ndarray": (lambda n: numbers(n).view(Field), add_one),
    "recarray": (lambda n: np.rec.fromarrays([numbers(n)], names="a"), lambda records: add_one(records.a)),
    "records with dates": (lambda n: np.zeros(n, [("at", "M8[s]")]), lambda records: add_one(records["at"])),
    "names of fields": (lambda n: np.zeros(n, [("a", "f8")]), lambda records: setattr(records.dtype, "names", ["b"])),
    "record": (lambda n: np.zeros(1, [("a", "f8", n)])[0], lambda record: add_one(record["a"])),
    "metadata": (
        lambda n: np.zeros(n, np.dtype("f8", metadata={"a": []})),
        lambda it: it.dtype.metadata["a"].append(1),
    ),
    "sparse series": (lambda n: pd.Series(pd.arrays.SparseArray(numbers(n))), lambda it: add_one(it.array.sp_values)),
    "DOK matrix": (lambda n: scipy.sparse.dok_matrix(numbers(n)[None]), lambda it: it.__setitem__((0, 0), 5)),
    "spline": (lambda n: scipy.interpolate.CubicSpline(numbers(n), numbers(n)), lambda spline: add_one(spline.c)),
    "k-d tree": (lambda n: scipy.spatial.KDTree(numbers(n)[:, None]), lambda tree: add_one(tree.data)),
    "generator": (np.random.default_rng, lambda generator: generator.random()),
    "stream": (lambda n: io.BytesIO(bytes(n)), lambda stream: stream.write(b"changed")),
    "subclass of dict": (lambda n: Settings(a=numbers(n)), lambda settings: add_one(settings["a"])),
    "time zone": (lambda n: [datetime.time(tzinfo=Zone())], lambda times: setattr(times[0].tzinfo, "hours", 1)),
}
# For each container: what puts a value into it, and what finds it there.
CONTAINERS = [
    (lambda item: ["label", item], lambda outer: outer[1]),
    (lambda item: {"key": item}, lambda outer: outer["key"]),
    (lambda item: collections.OrderedDict(key=item), lambda outer: outer["key"]),
    (lambda item: collections.defaultdict(lambda: item), lambda outer: outer.default_factory()),
    (lambda item: collections.deque([item], 3), lambda outer: outer[0]),
    (lambda item: types.SimpleNamespace(item=item), lambda outer: outer.item),
    (lambda item: Pair(item, "label"), lambda outer: outer.item),
    (Box, lambda outer: outer.item),
    (lambda item: lambda: item, lambda outer: outer()),
    (lambda item: {"key": item}.get, lambda outer: outer("key")),
]


class Snapshot(pickle.Pickler):
    """Equal values have equal pickles if these do not record which parts are identical."""

    @classmethod
    def of(cls, value):
        pickler = cls(file := io.BytesIO(), 4)
        pickler.fast = True
        pickler.dump(value)
        return file.getvalue()


@pytest.mark.parametrize("kind", [*COPIED, *OTHERS])
def test_no_change_in_place_reaches_the_next_task(kind):
    make, change = (COPIED | OTHERS)[kind]
    for seed in range(6):
        rng = random.Random(f"{kind} {seed}")
        # NumPy copies at most 1,000 bytes out of a pickle, and results of 16 KiB have their own reducer.
        value, containers = make((4, 300, 2100)[seed % 3]), rng.choices(CONTAINERS, k=rng.randrange(4))
        for wrap, _ in containers:
            value = wrap(value)
        dumps = serialization.dumps if seed < 3 else serialization.dumps_result
        body, _ = wire.encode(dumps(value), lambda _: ([], -1))

        def unwrap(value, containers=containers):
            for _, find in reversed(containers):
                value = find(value)
            return value

        expected = Snapshot.of(unwrap(serialization.loads(wire.Value(body).pieces())))
        pieces = wire.Value(body).pieces()
        holder = [serialization.loads(pieces)]
        with contextlib.suppress(*[NotClonableError] if kind in OTHERS else []):
            plan = plan_clones(holder, pieces, [], math.inf)
            for _ in range(3):
                copy = unwrap(plan.clone(wire.Value(body).pieces()))
                assert Snapshot.of(copy) == expected, f"seed {seed}"
                change(copy)
                assert Snapshot.of(copy) != expected
