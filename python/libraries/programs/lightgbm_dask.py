"""LightGBM's Dask estimator. LightGBM listens on all interfaces: run it where there is only loopback."""

from dask.distributed import Client
from samples import classification


def main(client):
    import dask.array as da
    import lightgbm

    X, y, _, _ = classification()
    # Half of the rows on each worker, so that both take part.
    workers = list(client.nthreads())

    def spread(a):
        halves = zip((a[:600], a[600:]), workers)
        return da.concatenate([da.from_delayed(client.scatter(h, workers=[w]), h.shape, h.dtype) for h, w in halves])

    dX, dy = spread(X), spread(y)
    model = lightgbm.DaskLGBMClassifier(n_estimators=8, verbose=-1, time_out=1).fit(dX, dy)
    assert (model.predict(dX).compute() == y).mean() > 0.9
    print("machines:", model.booster_.params.get("num_machines"))


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
