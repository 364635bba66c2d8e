"""An input that many tasks take is loaded once in each process, and no task sees what another has changed in it."""

from __future__ import annotations

import copy
import os
import sys
import threading
import time
import warnings
from collections import Counter

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from waiting import until

from starling import Client, get_worker, read_only
from starling._protocol import serialization

pytestmark = pytest.mark.slow

CALLS = 24


@pytest.fixture(scope="module", params=["processes", "threads"])
def client(request):
    with Client(n_workers=1, threads_per_worker=1, processes=request.param == "processes") as client:
        # A load that imports this module is not timed. And Dask may keep an import error, with the frames of that load.
        client.submit(lambda: Model.__name__).result()
        yield client


def is_in_task():
    try:
        return get_worker() is not None
    except ValueError:
        return False


class Model:
    """Small, but slow to load."""

    def __init__(self, log, seconds=0.02):
        self.log, self.seconds, self.layers = log, seconds, {"first": [np.zeros(50_000, "u1")[:100]]}

    def __setstate__(self, state):
        vars(self).update(state)
        # Dask's client loads a value to compute its token.
        if is_in_task():
            time.sleep(self.seconds)
            with open(self.log, "a") as file:
                file.write(f"{os.getpid()}\n")

    def change(self, _):
        """Returns what it has found."""
        layer = self.layers["first"]
        found = len(layer), int(layer[0].sum())
        layer[0] += 1
        layer.append(None)
        return found


class Handle(Model):
    """Cannot be copied."""

    def __del__(self):
        with open(f"{self.log}.dropped", "a") as file:
            file.write(f"{getattr(self, 'is_used', False)}\n")

    def use(self, _):
        self.is_used = True


def change(number, model):
    return model.change(number)


def loads_in(log):
    return max(Counter(log.read_text().split()).values())


WAYS = {
    "scattered": lambda client, model: client.map(change, range(CALLS), model=client.scatter(model, hash=False)),
    "beside another": lambda client, model: client.map(
        change, client.map(str, range(CALLS)), [client.scatter(model, hash=False)] * CALLS
    ),
    "keyword": lambda client, model: client.map(change, range(CALLS), model=model),
    "method": lambda client, model: client.map(model.change, range(CALLS)),
    "closure": lambda client, model: client.map(lambda number: model.change(number), range(CALLS)),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_slow_input_is_not_loaded_for_each_task_and_stays_private(client, tmp_path, way):
    assert client.gather(WAYS[way](client, Model(tmp_path / "log"))) == [(1, 0)] * CALLS
    assert loads_in(tmp_path / "log") <= 3


def change_partition(partition, model):
    return pd.Series([model.change(0)])


def partitions(function, *args):
    frame = dd.from_pandas(pd.DataFrame({"x": range(CALLS)}), npartitions=CALLS)
    return frame.map_partitions(function, *args, meta=(None, object))


GRAPHS = {
    "delayed value": lambda model: list(map(dask.delayed(change), range(CALLS), [dask.delayed(model)] * CALLS)),
    "delayed argument": lambda model: [dask.delayed(change)(number, model) for number in range(CALLS)],
    "partitions": lambda model: partitions(change_partition, model),
    "closure": lambda model: partitions(lambda partition: change_partition(partition, model)),
}


@pytest.mark.parametrize("way", GRAPHS)
def test_a_slow_literal_of_a_graph_is_not_loaded_for_each_task_and_stays_private(client, tmp_path, way):
    collection = GRAPHS[way](Model(tmp_path / "log"))
    assert list(client.compute([collection], sync=True)[0]) == [(1, 0)] * CALLS
    assert loads_in(tmp_path / "log") <= 5


def test_a_very_slow_input_is_loaded_once(client, tmp_path):
    assert client.gather(WAYS["scattered"](client, Model(tmp_path / "log", 0.1))) == [(1, 0)] * CALLS
    assert loads_in(tmp_path / "log") == 1


def test_a_large_array_in_a_kept_input_stays_private(client, tmp_path):
    model = Model(tmp_path / "log")
    model.layers["first"] = [np.zeros(1_000_000)]
    assert client.gather(WAYS["scattered"](client, model)) == [(1, 0)] * CALLS
    assert loads_in(tmp_path / "log") <= 3


class Scaled(Model):
    def __setstate__(self, state):
        super().__setstate__(state)
        self.layers["first"][0] += 1


def test_what_loading_writes_to_an_array_is_not_lost(client, tmp_path):
    model = client.scatter(Scaled(tmp_path / "log", 0.005), hash=False)
    assert client.gather(client.map(change, range(6), model=model)) == [(1, 100)] * 6


class FromFile:
    def __init__(self, path):
        self.path = path

    def __setstate__(self, state):
        time.sleep(0.01)
        self.text = state["path"].read_text()


def test_an_equal_value_that_is_sent_again_is_loaded_again(client, tmp_path):
    for text in ("old", "new"):
        (tmp_path / "file").write_text(text)
        value = client.scatter(FromFile(tmp_path / "file"), hash=False)
        assert set(client.gather(client.map(lambda _, value: value.text, range(6), value=value))) == {text}


@pytest.mark.parametrize("way", ["scattered", "keyword", "result"])
def test_a_read_only_value_is_loaded_once_and_dropped_with_its_future(client, tmp_path, way):
    log = tmp_path / "log"
    value = {
        "scattered": lambda: client.scatter(read_only(Handle(log, 0)), hash=False),
        "keyword": lambda: read_only(Handle(log, 0)),
        "result": lambda: client.submit(lambda: read_only(Handle(log, 0))),
    }[way]()
    client.gather(client.map(lambda number, value: value.use(number), range(CALLS), value=value))
    assert loads_in(log) == 1
    del value
    dropped = tmp_path / "log.dropped"
    until(lambda: dropped.exists() and "True" in dropped.read_text())


def test_tasks_get_the_value_of_a_read_only_result_without_a_pickle(client):
    lock = client.submit(lambda: read_only(threading.Lock()))
    assert client.submit(lambda lock: lock.locked(), lock).result() is False


def test_read_only_in_a_call_warns_and_loads_as_its_value(client):
    with pytest.warns(UserWarning, match="read_only has no effect"):
        assert client.submit(len, read_only([1, 2])).result() == 2
    marked = read_only([1, 2])
    assert serialization.loads(serialization.dumps(marked)) == [1, 2]
    assert copy.copy(marked).value is marked.value
    assert copy.deepcopy(marked).value == [1, 2]


def test_tasks_share_the_hash_table_of_a_lookup_table(client):
    def look_up(number, table):
        found = table[number]
        table[number + 1] = -1
        engines = vars(sys).setdefault("engines_of_test", [])
        engines.append(table.index._engine)
        return found, len(set(map(id, engines)))

    labels = np.random.default_rng(0).permutation(50_000)
    table = client.scatter(pd.Series(labels * 2, labels))
    results = [client.submit(look_up, number, table).result() for number in range(12)]
    client.submit(lambda: delattr(sys, "engines_of_test")).result()
    assert [found for found, _ in results] == list(range(0, 24, 2))
    assert results[-1][1] <= 4


class Large(Model):
    def __setstate__(self, state):
        super().__setstate__(state)
        self.weights = bytes(60_000_000)


def kept_bytes():
    from starling._worker import input_cache

    return [entry.nbytes for entry in input_cache._entries.values() if entry.plan is not None]


@pytest.mark.full_program
def test_a_large_frame_is_kept_only_if_many_tasks_take_it():
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        client.run(exec, "from starling._worker import input_cache; input_cache._COMPARING_SECONDS_PER_BYTE = 1")
        labels = np.random.default_rng(0).permutation(50_000)
        frame, kept = client.scatter(pd.DataFrame(np.ones((len(labels), 250)), labels)), []
        for number in range(6):
            assert client.submit(lambda rows, label: rows.loc[label].sum(), frame, number).result() == 250
            kept.append(len(client.submit(kept_bytes, pure=False).result()))
        assert (kept[1], kept[-1]) == (0, 1)


def test_the_user_is_told_once_when_loading_dominates_and_what_is_kept_is_bounded(tmp_path):
    with (
        warnings.catch_warnings(record=True) as caught,
        Client(n_workers=2, threads_per_worker=1, memory_limit="600MB", set_as_default=False) as client,
    ):
        warnings.simplefilter("always")
        client.run(exec, "from starling._worker import input_cache; input_cache._WARNING_SECONDS = 0.1")
        handle = client.scatter(Handle(tmp_path / "log", 0.05), broadcast=True)
        count = 0
        while not caught:
            client.gather(client.map(lambda _, handle: None, range(count, count := count + 12), handle=handle))
            assert count < 2000
        worker = next(iter(client.scheduler_info()["workers"]))
        models = [client.scatter(Large(tmp_path / "log"), hash=False) for _ in range(4)]
        for model in models:
            client.gather(client.map(change, range(4), model=model, workers=worker))
        assert 60_000_000 <= sum(client.submit(kept_bytes, workers=worker).result()) <= 150_000_000
    (warning,) = caught
    assert "an input (a Handle)" in str(warning.message)
    assert "starling.read_only" in str(warning.message)
