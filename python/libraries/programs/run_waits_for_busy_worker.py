"""client.run answers while all threads of the worker are busy."""

import os
import pathlib
import tempfile
import time

from dask.distributed import Client, Event


def stay_busy(started, path):
    started.set()
    # Waiting for Dask's event might free the thread.
    while not os.path.exists(path):
        time.sleep(0.05)


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as folder,
        Client(n_workers=1, threads_per_worker=2, dashboard_address=None) as client,
    ):
        done = pathlib.Path(folder, "done")
        events = [Event(), Event()]
        busy = client.map(stay_busy, events, path=done)
        assert all(event.wait(120) for event in events)
        assert len(client.run(os.getpid)) == 1
        done.touch()
        client.gather(busy)
