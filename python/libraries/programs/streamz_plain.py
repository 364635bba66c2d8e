"""A local streamz pipeline, which does not use Dask, works while a client is open."""

from dask.distributed import Client


def main(client):
    import time

    from streamz import Stream

    source = Stream()
    seen = source.rate_limit(0.01).sink_to_list()
    source.emit(1)
    time.sleep(0.5)
    assert seen == [1]


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
