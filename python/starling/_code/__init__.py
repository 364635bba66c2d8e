"""Brings the user's modules and environment to workers.

In the client, `imported_sources.py` records sources at their import, `references.py` finds the modules that a pickle
names, `catalog.py` knows which are the user's own, and `differences.py` where they differ from their sources.
`requirements.py` describes the environment, and `sender.py` attaches both to calls. On a worker, `importer.py` provides
the modules, `set_up_modules.py` knows those with state from plugins and `run`, and `uv.py` builds the environment.
"""
