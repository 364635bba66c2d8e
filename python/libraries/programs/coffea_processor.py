"""coffea's executor, with its own progress bar, on a ROOT file."""

import os

import numpy as np
import uproot
from coffea import processor
from coffea.nanoevents import BaseSchema
from dask.distributed import Client


class SumEnergy(processor.ProcessorABC):
    def process(self, events):
        return {"events": len(events), "energy": float(np.sum(events.energy))}

    def postprocess(self, accumulator):
        return accumulator


if __name__ == "__main__":
    with uproot.recreate("events.root") as file:
        file.mktree("Events", {"energy": "float64"}).extend({"energy": np.arange(1000.0)})
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
        run = processor.Runner(processor.DaskExecutor(client=client), schema=BaseSchema, chunksize=250)
        totals = run({"sample": [os.path.abspath("events.root")]}, treename="Events", processor_instance=SumEnergy())
    assert totals == {"events": 1000, "energy": 499500.0}, totals
