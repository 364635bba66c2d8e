"""Results of SQL that the release d2c66ee2 has published. It is called as the earlier programs are, and after them.

A restarted cluster has lost the results, so it computes them again from the stored plans.
"""

import sys

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
from starling import Client, wait

ROWS = 400_000
GROUPS = 100_003
QUERY = f"""
    SELECT value % {GROUPS} AS key, count(*) AS members, sum(value) AS total
    FROM generate_series(0, {ROWS - 1})
    GROUP BY 1
"""


def make_sales(number: int) -> pd.DataFrame:
    values = np.arange(1000 * number, 1000 * number + 1000)
    return pd.DataFrame({"shop": values % 13, "amount": values})


def write(client: Client) -> None:
    client.publish_dataset(sql_groups=client.sql(QUERY).to_dask())
    sales = dd.from_map(make_sales, range(4)).persist()
    with dask.config.set({"starling.native": "require", "starling.native-min-size": 0}):
        totals = sales.groupby("shop").amount.sum().persist()
        wait(totals)
    client.publish_dataset(engine_totals=totals)


def check(client: Client) -> None:
    assert {"sql_groups", "engine_totals"} <= set(client.list_datasets())
    # The tasks around the plans are pickles of that version.
    if sys.version_info[:2] != (3, 11):
        return
    groups = client.get_dataset("sql_groups").compute().sort_values("key")
    values = np.arange(ROWS)
    assert groups.key.tolist() == list(range(GROUPS))
    assert groups.members.tolist() == np.bincount(values % GROUPS).tolist()
    assert groups.total.tolist() == np.bincount(values % GROUPS, weights=values).tolist()
    expected = pd.concat(map(make_sales, range(4))).groupby("shop").amount.sum()
    pd.testing.assert_series_equal(client.get_dataset("engine_totals").compute().sort_index(), expected)


if __name__ == "__main__":
    with Client(sys.argv[2]) as connected:
        connected.wait_for_workers(1, timeout=60)
        {"write": write, "check": check}[sys.argv[1]](connected)
