"""A Prefect flow with DaskTaskRunner, against a temporary Prefect server."""

import os
import sys
import tempfile


def main(folder):
    import subprocess
    import time
    import urllib.request

    from distributed.utils import open_port

    port = open_port("127.0.0.1")
    os.environ.update(
        PREFECT_HOME=folder,
        PREFECT_API_URL=f"http://127.0.0.1:{port}/api",
        PREFECT_SERVER_ANALYTICS_ENABLED="false",
        DO_NOT_TRACK="1",
        PREFECT_LOGGING_LEVEL="WARNING",
        PREFECT_SERVER_UI_ENABLED="false",
    )
    from prefect import flow, task
    from prefect_dask import DaskTaskRunner, get_dask_client

    @task
    def square(x):
        return x * x

    @task
    def total(xs):
        return sum(xs)

    @task
    def collection():
        import dask.array as da

        with get_dask_client() as client:
            return int(client.compute(da.arange(10, chunks=5).sum()).result())

    @flow(
        task_runner=DaskTaskRunner(cluster_kwargs={"n_workers": 2, "threads_per_worker": 1, "dashboard_address": None})
    )
    def work():
        assert total.submit(square.map(range(4))).result() == 14
        print("map and submit ok", flush=True)
        assert collection.submit().result() == 45

    command = [
        sys.executable,
        "-m",
        "prefect",
        "server",
        "start",
        "--host",
        "127.0.0.1",
        "--port",
        str(port),
        "--no-services",
    ]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    try:
        for _ in range(300):
            try:
                urllib.request.urlopen(f"http://127.0.0.1:{port}/api/health")
                break
            except OSError:
                time.sleep(1)
        work()
    finally:
        server.terminate()
        server.wait()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(folder)
