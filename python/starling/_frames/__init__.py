"""Translates dask.dataframe expressions to SQL, and runs them on the SQL engine. See `docs/internals/native-frames.md`.

Workers import only `convert`, so this file imports nothing.
"""
