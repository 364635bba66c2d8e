"""client.run answers while all threads of the worker are busy."""

import os

from dask.distributed import Client, Event


def stay_busy(started):
    import threading

    started.set()
    threading.Event().wait()


if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=2, dashboard_address=None) as client:
        events = [Event(), Event()]
        busy = client.map(stay_busy, events)
        assert all(event.wait(120) for event in events)
        assert len(client.run(os.getpid)) == 1
