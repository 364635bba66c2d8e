"""Narrows the calls that precede a selection, so that they read and compute only the selected elements."""
