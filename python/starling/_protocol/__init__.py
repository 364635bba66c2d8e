"""The wire protocol and serialization: frames, shared memory, and the pickles of values, calls and exceptions.

It imports neither `_client` nor `_worker`.
"""
