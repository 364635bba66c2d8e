"""A result that stays on its worker need not be picklable. LightGBM passes a socket this way."""

from dask.distributed import Client


def connect():
    import sqlite3

    return sqlite3.connect(":memory:", check_same_thread=False)


def main(client):
    assert client.submit(lambda db: db.execute("select 7").fetchone(), client.submit(connect)).result() == (7,)


if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=2, dashboard_address=None) as client:
        main(client)
