"""Rechunks, shuffles and groupings of arrays as exchanges of a single pass."""
