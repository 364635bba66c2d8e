"""Resumes graphs from a journal. `_core/resume/` has the part that does not need Dask."""
