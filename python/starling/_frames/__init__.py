"""Translates dask.dataframe expressions to SQL, and runs them on the SQL engine. See `docs/internals/native-frames.md`.

Every process imports `hooks`, which loads the rest on demand. So this file imports nothing.
"""
