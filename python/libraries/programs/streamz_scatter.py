"""streamz with steps on the cluster."""

import operator
import queue

from dask.distributed import Client


def main(client):
    from streamz import Stream

    source, sums = Stream(), queue.Queue()
    source.scatter().map(abs).accumulate(operator.add).buffer(4).gather().sink(sums.put)
    for number in (-1, -2, -3):
        source.emit(number)
    assert [sums.get(timeout=120) for _ in range(3)] == [1, 3, 6]


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
