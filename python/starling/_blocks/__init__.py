"""Fast blocks for dask.array and xarray. Dask plans; this package fuses its tasks, and replaces what runs inside them.

`graph/` runs in the client, and turns tasks into programs of calls. `interpreter.py` runs those on a worker, where
`dispatch.py` offers each call to its rule in `rules/`. The rules use `engine/` for passes over blocks, and `chunks/`
for stored chunks. docs/internals/blocks.md has the design.
"""
