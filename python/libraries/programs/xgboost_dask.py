"""xgboost.dask: train, predict, and the estimator. Its tracker listens on 127.0.0.1."""

from dask.distributed import Client
from samples import classification


def main(client):
    from xgboost import dask as dxgb
    from xgboost.collective import Config

    _, y, X, dy = classification()
    tracker_config = Config(tracker_host_ip="127.0.0.1")
    matrix = dxgb.DaskDMatrix(client, X, dy)
    output = dxgb.train(
        client,
        {"objective": "binary:logistic"},
        matrix,
        num_boost_round=5,
        evals=[(matrix, "train")],
        verbose_eval=False,
        coll_cfg=tracker_config,
    )
    assert ((dxgb.predict(client, output, X).compute() > 0.5) == y).mean() > 0.9
    assert ((dxgb.predict(client, output, matrix).compute() > 0.5) == y).mean() > 0.9
    model = dxgb.DaskXGBClassifier(n_estimators=5, coll_cfg=tracker_config)
    model.client = client
    assert (model.fit(X, dy).predict(X).compute() == y).mean() > 0.9


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
