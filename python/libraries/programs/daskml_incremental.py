"""dask-ml's Hyperband, which runs on the client's loop, and its own estimators."""

from dask.distributed import Client
from samples import classification


def main(client):
    from dask_ml.cluster import KMeans
    from dask_ml.linear_model import LogisticRegression
    from dask_ml.model_selection import HyperbandSearchCV
    from dask_ml.wrappers import Incremental
    from sklearn.linear_model import SGDClassifier

    _, _, X, y = classification()
    model = SGDClassifier(random_state=0)
    search = HyperbandSearchCV(model, {"alpha": [10.0**-n for n in range(9)]}, max_iter=9, random_state=0)
    assert search.fit(X, y, classes=[0, 1]).best_score_ > 0.9
    assert Incremental(model, random_state=0).fit(X, y, classes=[0, 1]).score(X, y) > 0.9
    assert LogisticRegression(solver="lbfgs", max_iter=10).fit(X, y).score(X, y) > 0.9
    assert KMeans(2, init_max_iter=1, max_iter=3, random_state=0).fit(X).cluster_centers_.shape == (2, 8)


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
