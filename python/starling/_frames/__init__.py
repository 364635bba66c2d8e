"""Runs parts of dask.dataframe's expressions on the SQL engine. `docs/internals/native-frames.md` has the design.

Workers import `convert` alone, so this file imports nothing.
"""
