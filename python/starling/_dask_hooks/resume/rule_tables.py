"""Adds the rules for readers and writers to a job."""

from __future__ import annotations

import functools

from starling._core.resume import rules
from starling._core.resume.job import Job
from starling._dask_hooks.resume import read_rules, write_rules
from starling._dask_hooks.resume.tracker import FileTracker


def install(job: Job) -> None:
    """Must be called before the job hashes anything."""
    rules.CALL_RULES.update({**read_rules.CALL_RULES, **write_rules.CALL_RULES})
    rules.OBJECT_RULES.update(read_rules.OBJECT_RULES)
    rules.OBSTACLES.update(read_rules.OBSTACLES)
    job.files = FileTracker(job, job.has_lost_notes)
    job.finish_callbacks += [job.files.finish, functools.partial(job.files.warn_of_stale_files, job)]
