"""Without the stand-in, tasks can import a library that needs the real `distributed`."""

import starling


def load():
    import dask_ml.model_selection  # noqa: F401
    import distributed

    return distributed.Client.__module__


if __name__ == "__main__":
    with starling.Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
        assert client.submit(load).result() == "distributed.client"
