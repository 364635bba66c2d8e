"""State that client.run sets on a worker is visible to all of its later tasks."""

import os

from dask.distributed import Client


def set_up():
    os.environ["ECO_TOKEN"] = "yes"


def read_token(i):
    import time

    time.sleep(0.3)
    return os.environ.get("ECO_TOKEN")


def main(client):
    client.run(set_up)
    seen = client.gather(client.map(read_token, range(20)))
    assert seen == ["yes"] * 20, f"{seen.count(None)} of 20 tasks miss what client.run has set"


if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=2, dashboard_address=None) as client:
        main(client)
