"""The code that runs inside Dask's scheduler and workers, where Starling may not be installed.

It travels as source. So it imports only the standard library, `distributed` and its dependencies, and its own modules
in the form `from starling._clusters.takeover.agents.MODULE import NAME`, which `loader.py` resolves. It does that
for `deploy/shared_imports.py` too.
"""
