"""The dashboard shows where the steps of data frames ran, and what a run has resumed."""

import json
from urllib.parse import urljoin
from urllib.request import ProxyHandler, Request, build_opener

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from waiting import until

from starling import Client, LocalCluster

pytestmark = pytest.mark.full_program


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address="127.0.0.1:0") as cluster:
        yield cluster


def get(client, route):
    link, _, token = client.dashboard_link.partition("#token=")
    request = Request(urljoin(link, f"api/v1/{route}"), headers={"Authorization": f"Bearer {token}"})
    with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
        return json.load(response)


def test_a_computation_has_its_steps_on_the_engine(cluster, tmp_path):
    pd.DataFrame({"key": [1, 1, 2], "value": [1, 2, 3]}).to_parquet(tmp_path / "0.parquet")
    with Client(cluster) as client, dask.config.set({"starling.native-min-size": 0}):
        frame = dd.read_parquet(tmp_path)
        frame.groupby("key").value.sum().compute()
        until(lambda: len(get(client, "computations")) == 1)
        frame.cumsum().groupby("key").value.sum().compute()
        until(lambda: len(get(client, "computations")) == 2)
        part, whole = get(client, "computations")
        assert (whole["name"], whole["engine_steps"], whole["reason"]) == ("groupby(...).sum", whole["steps"], None)
        assert 0 < part["engine_steps"] < part["steps"]
        assert part["reason"].startswith(".cumsum")
        assert not [topic for topic in client.get_events() if "computations" in topic]


def test_a_run_has_its_resumed_tasks(cluster, tmp_path):
    journal = tmp_path / "journal"

    def run_tasks(client, count):
        assert client.gather(client.map(abs, range(count))) == list(range(count))
        until(lambda: [run["tasks"] for run in get(client, "resumed-runs")[:1]] == [count])

    with Client(cluster, resume=journal) as client:
        run_tasks(client, 3)
    with Client(cluster, resume=journal) as client:
        run_tasks(client, 5)
        second, first = get(client, "resumed-runs")
    assert (first["resumed_tasks"], second["resumed_tasks"], second["journal"]) == (0, 3, str(journal))
