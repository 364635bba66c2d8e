"""Runs shuffles whose tasks, writes and reads come from different releases of the package.

    mixed_shuffles.py build RELEASE           builds the graphs, as a client does
    mixed_shuffles.py write RELEASE ALL...    runs the shuffle writes of every release's graphs
    mixed_shuffles.py read RELEASE ALL...     runs the other tasks on every release's pieces, and checks the results

RELEASE is a label for the package on `PYTHONPATH`. The steps share files in the current folder, in which
`RELEASE.functions` must already have the output of `portable_pickles.py dump`. Any failure ends the process.

On a cluster, tasks bring their client's portable functions, and run with the worker's package. `write` and `read` do
that, and also run each graph with the portable functions of their own release.
"""

import dataclasses
import functools
import itertools
import operator
import pickle
import sys
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

import cloudpickle
import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
from dask._task_spec import DataNode, Task, TaskRef, convert_legacy_graph
from dask.core import flatten

from starling._core import open_clients
from starling._dask_compat.exchange import writes_of
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle import hooks
from starling._shuffle.frames import pieces, tasks

try:
    from starling._stored.fingerprint_names import released_name
except ImportError:
    # This script also runs with the package of 0.5.0.
    from starling._resume.fingerprints.released_names import released_name  # type: ignore[no-redef]

Graph = dict[Any, Any]


def make_sales(number: int) -> pd.DataFrame:
    """Returns a partition with a column of each encoding. Its categories and its narrowest integers are its own."""
    rows = np.arange(40) + 40 * number
    columns = {
        "item": rows * 7 % 23,
        "price": rows * 37 % 160 / 4,
        "stock": pd.array([None if row % 9 == 0 else row**number for row in rows], "Int64"),
        "city": pd.array([None if row % 7 == 0 else "é" * (row % 4) for row in rows], "string[pyarrow]"),
        "note": [(row, "x") for row in rows],
        "shop": pd.Categorical(rows % 3 + number),
        "time": pd.to_datetime(rows, unit="D", utc=True),
    }
    return pd.DataFrame(columns, index=rows)


def sales() -> Any:
    return dd.from_map(make_sales, range(4), meta=make_sales(0)[:0], enforce_metadata=False)


def items() -> Any:
    return dd.from_pandas(pd.DataFrame({"item": range(5, 30), "weight": np.arange(25) / 2}), npartitions=3)


def numbers() -> Any:
    return da.from_array(np.arange(24 * 60).reshape(24, 60), chunks=(3, 60))


def positions() -> list[int]:
    return [position * 7 % 24 for position in range(24)]


COLLECTIONS: dict[str, Callable[[], Any]] = {
    "frame shuffle": lambda: sales().shuffle("item", npartitions=5),
    "frame shuffle of some partitions": lambda: sales().shuffle("item").partitions[[3, 1]],
    "frame shuffle in bundles": lambda: sales().shuffle("item", ignore_index=True, max_branch=2),
    "sort": lambda: sales().sort_values("price"),
    "set_index": lambda: sales().set_index("price", divisions=[0, 5, 20, 40]),
    "merge": lambda: sales().drop(columns="shop").merge(items(), on="item", how="outer", broadcast=False),
    "bag groupby": lambda: db.from_sequence(enumerate("abracadabra" * 4), npartitions=4).groupby(
        operator.itemgetter(1), shuffle="tasks"
    ),
    "array shuffle": lambda: numbers().shuffle([positions()[start : start + 6] for start in range(0, 24, 6)], axis=0),
    "rechunk": lambda: numbers().rechunk((24, 10)),
    "rechunk in bundles": lambda: numbers().rechunk((1, 60)).rechunk((24, 1), threshold=10**6),
}


def find_graph_and_keys(collection: Any) -> tuple[Graph, list[Any]]:
    if isinstance(collection, dd.DataFrame):
        collection = collection.optimize(fuse=False)
    graph = convert_legacy_graph(dict(collection.__dask_graph__()))
    return graph, list(flatten(collection.__dask_keys__()))


def bundle_frame_shuffle(graph: Graph) -> Graph:
    """Does what the planner may do on a cluster: bundles the targets, and reads one bundle by ranges of sources."""
    (plan,) = [task.func for task in graph.values() if type(getattr(task, "func", None)) is tasks.PlanFunction]
    shuffle = dataclasses.replace(plan.shuffle, width=2)
    range_tasks, range_keys = shuffle.range_tasks(0, [0, 1, len(shuffle.sources)])
    bundled: Graph = graph | shuffle.exchange_layer() | tasks.read_layer([shuffle]) | range_tasks
    for key, target in shuffle.outputs.items():
        if target in range_keys:
            bundled[key] = Task(key, pieces.concat_ranges, True, *map(TaskRef, range_keys[target]))
    return bundled


def find_write_keys(graph: Graph) -> list[Any]:
    keys = []
    for task in graph.values():
        keys += writes_of(task) or []
    return keys


class GraphPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles each portable function as its name, so that the reader can choose the release that supplies it."""

    def persistent_id(self, value: object) -> object:
        if type(value) is tasks.PlanFunction:
            return released_name("plan_reads", "starling._shuffle.frames.summaries")
        if type(value) is PortableFunction:
            return released_name(value.__name__, value.__module__)
        return None


class GraphUnpickler(pickle.Unpickler):
    def __init__(self, file: IO[bytes], function_pickles: dict[object, bytes]) -> None:
        super().__init__(file)
        self.function_pickles = function_pickles

    def persistent_load(self, name: object) -> object:
        return pickle.loads(self.function_pickles[name])


def read_function_pickles(release: str) -> dict[object, bytes]:
    """Returns a release's portable functions by the names that journals use, which stay the same if they move."""
    pickles: dict[object, bytes] = {}
    for full_name, pickled in pickle.loads(Path(f"{release}.functions").read_bytes()).items():
        module, _, name = full_name.partition(":")
        pickles[released_name(name, module)] = pickled
    return pickles


@functools.cache
def load_cases(client: str, supplier: str) -> Any:
    """Returns what `build` has stored for the release `client`, with the portable functions of `supplier`."""
    # A function that only the client has can come from nowhere else.
    function_pickles = read_function_pickles(client) | read_function_pickles(supplier)
    with open(f"{client}.graphs", "rb") as file:
        return GraphUnpickler(file, function_pickles).load()


def build(release: str) -> None:
    """Stores the graph and the output keys of each collection, and the partitions that Dask's own tasks give."""
    expected = {}
    for name, make_collection in COLLECTIONS.items():
        expected[name] = dask.get(*find_graph_and_keys(make_collection()))

    # The patches apply while a client is open. They need no cluster.
    hooks.install()
    open_clients.are_open = True
    cases = {}
    for name, make_collection in COLLECTIONS.items():
        graph, keys = find_graph_and_keys(make_collection())
        if name == "frame shuffle in bundles":
            graph = bundle_frame_shuffle(graph)
        assert find_write_keys(graph), f"{name} has no exchange"
        cases[name] = (graph, keys, expected[name])
    with open(f"{release}.graphs", "wb") as file:
        GraphPickler(file).dump(cases)


def write(release: str, *all_releases: str) -> None:
    outputs = {}
    for client in all_releases:
        for supplier in {client, release}:
            for name, (graph, _, _) in load_cases(client, supplier).items():
                keys = find_write_keys(graph)
                outputs[client, supplier, name] = dict(zip(keys, dask.get(graph, keys), strict=True))
    Path(f"{release}.pieces").write_bytes(pickle.dumps(outputs))


def read(release: str, *all_releases: str) -> None:
    for writer in all_releases:
        outputs = pickle.loads(Path(f"{writer}.pieces").read_bytes())
        for (client, write_supplier, name), written in outputs.items():
            for read_supplier in {client, release}:
                print(
                    f"{name}: tasks of {client}, {write_supplier} writes with the package {writer}, "
                    f"{read_supplier} reads with the package {release}"
                )
                graph, keys, expected = load_cases(client, read_supplier)[name]
                graph = graph | {key: DataNode(key, output) for key, output in written.items()}
                for partitions in itertools.zip_longest(dask.get(graph, keys), expected):
                    assert_same_partition(*partitions)


def assert_same_partition(actual: Any, expected: Any) -> None:
    if isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(actual, expected, check_exact=True)
    elif isinstance(expected, np.ndarray):
        np.testing.assert_array_equal(actual, expected, strict=True)
    else:
        assert dict(actual) == dict(expected), (actual, expected)


if __name__ == "__main__":
    STEPS: dict[str, Callable[..., None]] = {"build": build, "write": write, "read": read}
    CONFIG = {"scheduler": "sync", "dataframe.shuffle.method": "tasks", "dataframe.convert-string": False}
    with dask.config.set(CONFIG):
        STEPS[sys.argv[1]](*sys.argv[2:])
