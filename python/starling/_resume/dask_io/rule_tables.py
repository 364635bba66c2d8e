"""Adds the rules for readers and writers to a job."""

from __future__ import annotations

from starling._resume.dask_io import read_rules, write_rules
from starling._resume.dask_io.tracker import FileTracker
from starling._resume.fingerprints import rules
from starling._resume.journal_run import JournalRun


def install(job: JournalRun) -> None:
    """Must be called before the job hashes anything."""
    rules.CALL_RULES.update({**read_rules.CALL_RULES, **write_rules.CALL_RULES})
    rules.OBJECT_RULES.update(read_rules.OBJECT_RULES)
    rules.OBSTACLES.update(read_rules.OBSTACLES)
    job.files = FileTracker(job)
