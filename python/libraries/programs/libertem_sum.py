"""LiberTEM's executor: a `SpecCluster` whose workers have resources and preloads."""

import libertem.api
import numpy as np
from libertem.executor.dask import DaskJobExecutor, cluster_spec
from libertem.udf.sum import SumUDF

if __name__ == "__main__":
    spec = cluster_spec(cpus=[0], cudas=[], has_cupy=False, num_service=0)
    with libertem.api.Context(executor=DaskJobExecutor.make_local(spec=spec)) as context:
        frames = context.load("memory", data=np.ones((2, 2, 4, 4), dtype="float32"), num_partitions=2)
        assert (context.run_udf(frames, SumUDF())["intensity"].data == 4).all()
