"""Brings the user's modules and environment to workers.

In the client, `imported_sources.py` records sources at their import, `references.py` finds the modules that a pickle
names, `catalog.py` knows which are the user's own, and `differences.py` where they differ from their sources.
`state_check.py` matches the variables that the program has changed (`variable_states.py`) with those that a call reads
(`variable_uses.py`, `name_uses.py`).
`requirements.py` describes the environment, and `sender.py` attaches both to calls. On a worker, `importer.py` provides
the modules, `set_up_modules.py` knows those with state from plugins and `run`, and `uv.py` builds the environment.
"""
