"""Modin's dataframes with the Dask engine."""

import os
import tempfile

from dask.distributed import Client


def main(client):
    os.environ.update(MODIN_ENGINE="dask", MODIN_CPUS="2")
    import modin.pandas as mpd
    import pandas as pd

    expected = pd.DataFrame({"group": [i % 7 for i in range(1000)], "value": range(1000)})
    with tempfile.NamedTemporaryFile(suffix=".csv") as file:
        expected.to_csv(file.name, index=False)
        frame = mpd.read_csv(file.name)
        for query in (
            lambda df: df.groupby("group").sum(),
            lambda df: df.sort_values("value", ascending=False),
            lambda df: df.merge(df.head(7), on="group"),
        ):
            pd.testing.assert_frame_equal(query(frame).modin.to_pandas(), query(expected))
        assert any(client.has_what().values())


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
