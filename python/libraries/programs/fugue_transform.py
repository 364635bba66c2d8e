"""Fugue with a client as its engine."""

from dask.distributed import Client


def main(client):
    import fugue
    import fugue_dask  # noqa: F401
    import pandas as pd

    def largest(rows: pd.DataFrame) -> pd.DataFrame:
        return rows.nlargest(1, "value")

    rows = pd.DataFrame({"group": [0, 1] * 5, "value": range(10)})
    found = fugue.transform(rows, largest, schema="*", partition={"by": "group"}, engine=client)
    assert sorted(found.compute().value) == [8, 9]


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
