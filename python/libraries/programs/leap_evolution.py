"""LEAP's asynchronous evolution, with its plugin that gives each worker a logger."""

from dask.distributed import Client
from leap_ec import ops
from leap_ec.binary_rep.initializers import create_binary_sequence
from leap_ec.binary_rep.ops import mutate_bitflip
from leap_ec.binary_rep.problems import MaxOnes
from leap_ec.distrib import DistributedIndividual, asynchronous
from leap_ec.distrib.logger import WorkerLoggerPlugin
from leap_ec.representation import Representation

if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        client.register_plugin(WorkerLoggerPlugin())
        population = asynchronous.steady_state(
            client,
            max_births=20,
            init_pop_size=4,
            pop_size=4,
            representation=Representation(initialize=create_binary_sequence(8), individual_cls=DistributedIndividual),
            problem=MaxOnes(),
            offspring_pipeline=[ops.random_selection, ops.clone, mutate_bitflip(probability=0.2), ops.pool(size=1)],
        )
    assert len(population) == 4 and all(each.fitness == sum(each.genome) for each in population)
