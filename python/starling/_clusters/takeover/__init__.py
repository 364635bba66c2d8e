"""Runs Starling inside a running Dask cluster. `docs/internals/takeover.md` draws the parts.

`connection.py` is the client's side. `agents/` runs inside Dask's scheduler and workers.
"""
