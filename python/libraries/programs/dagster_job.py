"""A Dagster job whose executor starts a local cluster."""

import os

import dagster
from dagster_dask import dask_executor


@dagster.op
def two():
    return 2


@dagster.op
def cube(x):
    return x**3


@dagster.job(executor_def=dask_executor)
def cubes():
    cube(two())


if __name__ == "__main__":
    config = {"execution": {"config": {"cluster": {"local": {"n_workers": 1, "threads_per_worker": 1}}}}}
    instance = dagster.DagsterInstance.local_temp(os.getcwd(), overrides={"telemetry": {"enabled": False}})
    with dagster.execute_job(
        dagster.reconstructable(cubes), instance, run_config=config, raise_on_error=True
    ) as result:
        assert result.output_for_node("cube") == 8
