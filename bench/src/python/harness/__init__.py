"""The measurement harness of `compare.py`."""
