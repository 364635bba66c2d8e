"""Copies a loaded input much faster than it can be unpickled again.

A copy shares with the original only what cannot change, and what another load would share as well. `planner` decides
how each object is copied, or declines. `kinds` lists the types that are known to be safe, `buffers` handles
arrays, and `indexes` the hash tables of pandas.
"""
