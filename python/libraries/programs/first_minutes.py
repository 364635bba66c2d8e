"""Smoke test of the calls that a new user tries first."""

import collections

from dask.distributed import Client


def main(client):
    import dask.datasets
    import distributed
    from distributed.diagnostics.plugin import WorkerPlugin

    future = client.submit(abs, -1)
    assert (future.result(), future.type) == (1, int)
    assert all("<" in obj._repr_html_() for obj in (client, client.cluster, future))
    assert client.scheduler_info()["address"] == client.cluster.scheduler_address == client.scheduler.address
    assert len(client.cluster.workers) == 2
    assert distributed.__version__ == dask.__version__
    assert client.submit(lambda: distributed.get_worker().state.nthreads).result() == 1
    client.register_plugin(WorkerPlugin())
    client.submit(distributed.print, "from a task").result()
    assert client.submit(collections.Counter, "aab", actor=True).result().most_common(1).result() == [("a", 2)]
    with distributed.span("shuffle"):
        assert dask.datasets.timeseries(freq="6h").shuffle("name", shuffle_method="p2p").x.count().compute() == 120
    with Client(n_workers=1, host="127.0.0.1", protocol="tcp://", security=None, dashboard_address=None) as other:
        assert other.submit(abs, -2).result() == 2


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
