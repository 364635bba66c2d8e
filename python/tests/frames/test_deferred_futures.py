"""`client.compute` and `persist` return at once, and their futures behave like any other while the engine runs."""

import asyncio
import gc
import re
import threading

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from pandas.testing import assert_frame_equal, assert_series_equal
from waiting import TIMEOUT_SECONDS, until

import starling
from starling._core import deferral
from starling._frames.compute import outcomes
from starling._frames.run import deferred
from starling.errors import ClusterLost, FutureCancelledError

pytestmark = pytest.mark.full_program

SALES = pd.DataFrame({"item": np.arange(200) * 7 % 23, "price": np.arange(200) / 4})
TOTALS = SALES.groupby("item").price.sum()


@pytest.fixture(autouse=True)
def _on_for_small_inputs(client):
    outcomes.clear()
    with dask.config.set({"scheduler": client, "starling.native": "on", "starling.native-min-size": 0}):
        yield
    gc.collect()
    until(lambda: not client._session.deferrals.running)
    assert not client._session.deferrals.unsent


@pytest.fixture(scope="module")
def sales(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sales")
    dd.from_pandas(SALES, 4).to_parquet(folder, compute_kwargs={"scheduler": "sync"})
    return dd.read_parquet(folder)


@pytest.fixture
def totals(sales):
    return sales.groupby("item").price.sum()


class Engine:
    """Keeps each plan waiting, as a query does, until `start` is set."""

    def __init__(self):
        self.start, self.error, self.finished_plans = threading.Event(), None, 0

    def run_once(self, client, plan, run_once=deferred.run_once):
        assert client._session.wait_for(self.start, TIMEOUT_SECONDS)
        if self.error:
            raise self.error
        results = run_once(client, plan)
        self.finished_plans += 1
        return results


@pytest.fixture
def engine(monkeypatch):
    engine = Engine()
    monkeypatch.setattr(deferred, "run_once", engine.run_once)
    return engine


def test_futures_are_pending_and_usable_while_the_engine_runs(client, sales, totals, engine):
    future, persisted = client.compute(totals), sales.groupby("item").price.sum(split_out=3).persist()
    length, later = client.submit(len, future), client.compute(persisted.max())
    query = client.sql("SELECT count(*) AS n FROM t", t=persisted.to_frame())
    assert (future.status, length.status, persisted.npartitions) == ("pending", "pending", 3)
    assert client.compute(totals) == future
    assert client.who_has([future]) == {future.key: ()}
    client.processing()
    client.call_stack([future])
    with pytest.raises(TimeoutError):
        starling.wait(persisted, timeout=0.01)
    completed, members = starling.as_completed([future, length]), {future}
    engine.start.set()
    assert set(completed) == {future, length}
    assert future in members
    assert_series_equal(future.result(), TOTALS)
    assert (length.result(), later.result(), query.to_pandas().n[0]) == (23, TOTALS.max(), 23)
    assert_series_equal(persisted.compute().sort_index(), TOTALS)
    assert engine.finished_plans == 3


def test_functions_keep_the_values_that_their_variables_had_at_the_call(client, totals, engine):
    futures = []
    for factor in (1, 2):
        futures.append(client.compute(totals.map_partitions(lambda part: part * factor)))  # noqa: B023
    engine.start.set()
    assert [result.sum() for result in client.gather(futures)] == [TOTALS.sum(), 2 * TOTALS.sum()]
    assert engine.finished_plans


def test_dask_may_wait_for_the_futures_inside_a_cached_property(client, sales, engine):
    def start_once_the_program_waits():
        until(lambda: threading.main_thread().ident in client._session._awaited)
        engine.start.set()

    by_price = sales.groupby("item").price.sum(split_out=3).persist().reset_index().set_index("price")
    threading.Thread(target=start_once_the_program_waits).start()
    divisions = by_price.divisions
    assert (divisions[0], divisions[-1], engine.finished_plans) == (TOTALS.min(), TOTALS.max(), 1)


def test_cancel_reaches_dependents_and_can_be_retried(client, totals, engine):
    with dask.config.set({"starling.native": "require"}):
        future = client.compute(totals.map_partitions(lambda part: starling.Event("go").wait() and part, meta=TOTALS))
        dependent = client.submit(len, future)
        future.cancel()
    assert future.cancelled()
    with pytest.raises(FutureCancelledError):
        dependent.result(TIMEOUT_SECONDS)
    starling.Event("go", client).set()
    future.retry()
    assert_series_equal(future.result(TIMEOUT_SECONDS), TOTALS)


def test_cancelling_a_finished_input_reaches_a_buffered_call(client, totals, engine):
    starling.wait(factor := client.submit(abs, -2, pure=False))
    product = client.submit(np.multiply, client.compute(totals), factor)
    factor.cancel()
    engine.start.set()
    with pytest.raises(FutureCancelledError):
        product.result(TIMEOUT_SECONDS)


def test_a_pending_future_has_a_progress_bar(client, totals, engine, capsys):
    future = client.compute(totals)
    threading.Timer(0.1, engine.start.set).start()
    starling.progress(future)
    assert re.search(r" (\d+) of \1 tasks\n$", capsys.readouterr().err)


def test_closing_the_client_waits_until_a_write_has_removed_its_temporary_files(nodes, sales, tmp_path):
    with nodes.client() as client:
        future = client.compute(sales.to_parquet(tmp_path / "out", compute=False))
        until(lambda: list((tmp_path / "out").iterdir()))
    assert (future.status, list((tmp_path / "out").iterdir())) == ("lost", [])


def test_releasing_the_futures_ends_the_work(client, totals, engine):
    future = client.compute(totals.cumsum())
    assert client._session.deferrals.running
    future.release()
    gc.collect()
    until(lambda: not client._session.deferrals.running)
    assert not engine.finished_plans


def test_tasks_take_over_if_the_cluster_must_know_the_futures(client, sales, engine):
    expected = sales.groupby("item").price.sum(split_out=3)
    client.publish_dataset(totals=expected.persist())
    found = client.get_dataset("totals")
    assert not engine.finished_plans
    with dask.config.set({"starling.native": "off"}):
        assert_series_equal(found.compute(), expected.compute())
    client.unpublish_dataset("totals")


def test_tasks_that_take_over_fuse_files_as_dask_does(engine, tmp_path):
    # The minimum of integers is a float if a partition is empty, as the first file is without fusion.
    dd.from_pandas(SALES.assign(a=0, b=0, c=0), 4).to_parquet(tmp_path, compute_kwargs={"scheduler": "sync"})
    rows = dd.read_parquet(tmp_path)
    least = rows[rows.price > 15][["item"]].min()
    starling.fire_and_forget(stored := least.persist())
    assert not engine.finished_plans
    assert_series_equal(stored.compute(), least.compute(scheduler="sync"))


def test_a_future_of_a_set_index_whose_sample_gives_one_partition(client, sales):
    items = sales[["item"]].drop_duplicates(split_out=2)
    indexed = items.assign(key=items.item * 0).set_index("key")
    with dask.config.set({"starling.native": "require"}):
        assert len(client.compute(indexed).result(TIMEOUT_SECONDS)) == len(TOTALS)
    assert outcomes["native"]


@pytest.mark.parametrize("limit", ["_BUFFERED_CALLS_MAX", "_BUFFERED_BYTES_MAX", "DEFERRALS_MAX"])
def test_tasks_take_over_at_each_limit(client, totals, engine, monkeypatch, limit):
    monkeypatch.setattr(deferral, limit, 0)
    assert client.submit(len, client.compute(totals)).result(TIMEOUT_SECONDS) == 23
    assert not engine.finished_plans


@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_tasks_take_over_after_a_failure_unless_the_engine_is_required(client, sales, totals, engine):
    engine.error = starling.StarlingError("overflow")
    future = client.compute(totals)
    with dask.config.set({"starling.native": "require"}):
        dependent = client.submit(abs, client.compute(sales.price.max()))
    engine.start.set()
    assert_series_equal(future.result(), TOTALS)
    with pytest.raises(starling.NativeError, match="the engine failed: overflow"):
        dependent.result()


def test_a_write_is_deferred_with_the_file_names_of_the_call(client, sales, engine, tmp_path):
    futures = []
    for prefix in "ab":
        options = {"compute": False, "name_function": lambda i: f"{prefix}{i}.parquet"}  # noqa: B023
        futures.append(client.compute(sales.to_parquet(tmp_path, **options)))
    starling.fire_and_forget(futures[0])
    engine.start.set()
    assert client.gather(futures) == [None, None]
    assert engine.finished_plans == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == [f"{it}{i}.parquet" for it in "ab" for i in range(4)]


def test_several_writes_run_on_the_engine_unless_one_replaces_the_input_of_another(sales, tmp_path):
    dask.compute(*(sales.to_parquet(tmp_path / name, compute=False) for name in "ab"))
    assert outcomes == {"native": 2}
    rows = dd.read_parquet(tmp_path / "a")
    dask.compute(
        rows.assign(price=0.0).to_parquet(tmp_path / "a", compute=False), rows.to_parquet(tmp_path / "b", compute=False)
    )
    assert outcomes == {"native": 2, "declined": 1}


def test_an_asynchronous_client_uses_the_engine(client, totals, engine):
    async def run():
        async with starling.Client(client.cluster, asynchronous=True, set_as_default=False) as other:
            future = other.compute(totals)
            engine.start.set()
            return await future

    assert_series_equal(asyncio.run(run()), TOTALS)
    assert engine.finished_plans == 1


def test_without_workers_futures_wait_and_fired_ones_outlive_their_client(nodes, sales, totals, tmp_path):
    with nodes.client() as client:
        with nodes.client() as leaving:
            lost = leaving.compute(sales.price.max())
            starling.fire_and_forget(leaving.compute(sales.to_parquet(tmp_path / "out", compute=False)))
        with pytest.raises(ClusterLost):
            lost.result(TIMEOUT_SECONDS)
        future = client.compute(totals)
        assert future.status == "pending"
        nodes.start_worker("first")
        assert_series_equal(future.result(TIMEOUT_SECONDS), TOTALS)
        until(lambda: len(list((tmp_path / "out").iterdir())) == 4 and not any(client.processing().values()))
        until(lambda: client._session.rpc("is_idle"))
    assert outcomes == {"native": 3}
    assert_frame_equal(dd.read_parquet(tmp_path / "out").compute(scheduler="sync"), SALES)
