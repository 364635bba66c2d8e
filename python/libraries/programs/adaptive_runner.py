"""The runners of `adaptive`, which sample a function through a client."""

import adaptive
from dask.distributed import Client


def square(x):
    return x * x


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        learner = adaptive.Learner1D(square, bounds=(-1, 1))
        adaptive.BlockingRunner(learner, npoints_goal=20, executor=client)
        assert learner.npoints >= 20 and all(y == x * x for x, y in learner.data.items())

        learner = adaptive.Learner1D(square, bounds=(-1, 1))
        runner = adaptive.AsyncRunner(learner, npoints_goal=20, executor=client)
        runner.block_until_done()
        assert learner.npoints >= 20
