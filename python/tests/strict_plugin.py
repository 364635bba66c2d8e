"""Makes a failed optimization an error, and validates each graph, also in the programs and workers that tests start.

A test of a fallback removes the variable.
"""

import os


def pytest_configure():
    os.environ.setdefault("STARLING_STRICT_OPTIMIZATIONS", "1")
