"""Names of dask-jobqueue's modules that only its stand-in needs."""

from typing import Final

__version__: Final = "0.9.0"
"""The release whose interface the classes have. Sites' packages choose their arguments by it."""

job_parameters: Final = "**job_options\n        The options of a job, which `starling.batch.JobQueueCluster` describes."
cluster_parameters: Final = (
    "**options\n        The options of a cluster, which `starling.batch.JobQueueCluster` describes."
)
