"""Warnings from threads that have no caller."""

from __future__ import annotations

import sys
import warnings


def show_warning(text: str) -> None:
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=1)
    except RuntimeWarning:
        # Warnings are configured as errors, but no caller could catch one on the reader thread.
        print(f"RuntimeWarning: {text}", file=sys.stderr)
