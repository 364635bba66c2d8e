"""dask-ml's GridSearchCV."""

from dask.distributed import Client
from samples import classification


def main(client):
    from dask_ml.model_selection import GridSearchCV
    from sklearn.linear_model import LogisticRegression

    X, y, _, _ = classification()
    search = GridSearchCV(LogisticRegression(), {"C": [1e-6, 1.0, 10.0]}, cv=3).fit(X, y)
    assert search.best_score_ > 0.9, search.best_score_


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
