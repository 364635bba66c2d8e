"""Brings the user's modules and environment to workers.

In the client, `references.py` finds the modules that a pickle names, `catalog.py` knows which are the user's own,
`requirements.py` describes the environment, and `sender.py` attaches both to calls. On a worker, `importer.py` provides
the modules, and `uv.py` builds the environment.
"""
