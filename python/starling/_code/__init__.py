"""Brings the user's modules and environment to workers.

In the client, `imported_sources.py` records sources at their import, `references.py` finds the modules that a pickle
names, `catalog.py` knows which are the user's own, and `differences.py` where they differ from their sources.
`state_check.py` matches the variables that the program has changed (`variable_states.py`) with those that a call reads
(`variable_uses.py`, `name_uses.py`), and workers confirm their values (`variable_digests.py`). For a local cluster,
`folder_tracker.py` follows the working directory, and `kept_sources.py` guards against edits during a job.
`requirements.py` describes the environment, and `sender.py` attaches all this to calls.

On a worker, `worker_copies.py` chooses between its own files and the sent modules, `importer.py` provides the latter,
`set_up_modules.py` knows those with state from plugins and `run`, and `uv.py` builds the environment.
"""
