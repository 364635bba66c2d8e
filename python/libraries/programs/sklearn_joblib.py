"""scikit-learn through joblib's backend 'dask'."""

import os

from dask.distributed import Client
from samples import classification


def main(client):
    import joblib
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV

    X, y, _, _ = classification()
    with joblib.parallel_config(backend="dask"):
        pids = joblib.Parallel()(joblib.delayed(os.getpid)() for _ in range(8))
        search = GridSearchCV(
            RandomForestClassifier(8, random_state=0, n_jobs=-1), {"max_depth": [1, 6]}, cv=3, n_jobs=-1
        ).fit(X, y)
    assert os.getpid() not in pids and search.best_score_ > 0.9
    with joblib.parallel_config(backend="dask", scatter=[X]):
        assert joblib.Parallel()(joblib.delayed(len)(X) for _ in range(4)) == [len(X)] * 4


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
