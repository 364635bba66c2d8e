"""Shuffles of data frames, arrays and bags by Python tasks. See `docs/internals/exchange.md`.

`hooks` attaches the patches, and imports the modules that need Dask on demand. `passes` lists the graph passes.
"""
