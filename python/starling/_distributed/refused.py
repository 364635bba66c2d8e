"""What `distributed` has and Starling lacks on purpose, each with what to use. `docs/libraries.md` lists the same."""

from typing import Final

REFUSED: Final = {
    "distributed.NannyPlugin": "give its `setup` to `client.register_worker_callbacks`",
    "distributed.PipInstall": "install the packages where the workers run",
    "distributed.SchedulerPlugin": "the scheduler runs no Python: use `starling replay` to look into it",
    "distributed.SSHCluster": "start the nodes by `starling ssh`, and give `Client` the address",
    "distributed.WorkerPlugin": "give its `setup` to `client.register_worker_callbacks`",
    "distributed.get_task_stream": "use `with starling.performance_report():`",
}
"""By dotted name. A `*` stands for all names of a module that `names.py` does not have."""

REFUSED_METHODS: Final = {
    "upload_file": "start the workers where the module is installed, or import it in `__main__`",
}
"""Attributes of Dask's client."""
