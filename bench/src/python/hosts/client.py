"""The client of a trial. It prints a line when the cluster is ready, and another with the outcome of its job."""

from __future__ import annotations

import importlib
import json
import sys

from . import jobs
from .trial import ADDRESS, Trial


def main() -> None:
    trial = Trial(**json.loads(sys.argv[1]))
    client = importlib.import_module("distributed" if trial.system == "dask" else "starling").Client(
        ADDRESS, timeout=60
    )
    client.wait_for_workers(trial.workers, timeout=60)
    client.run(exec, f"import {jobs.__name__}")
    if trial.system == "dask":
        client.run_on_scheduler(exec, f"import {jobs.__name__}")
    print(flush=True)
    try:
        outcome = {"wrong": not jobs.JOBS[trial.job].function(jobs.Context(client, trial.count, trial.files))}
        print(json.dumps(outcome), flush=True)
    except Exception as error:
        print(json.dumps({"error": repr(error)[:300]}), flush=True)
    # The trial reads the counters of this process, and then kills it.
    sys.stdin.read()


if __name__ == "__main__":
    main()
