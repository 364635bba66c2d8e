"""Issues warnings from background threads.

If warnings are configured as errors, `warnings.warn` raises, which would end the thread. So the warning is printed
instead.
"""

from __future__ import annotations

import sys
import warnings


def show_warning(text: str, category: type[Warning] = RuntimeWarning) -> None:
    try:
        warnings.warn(text, category, stacklevel=1)
    except category:
        # Warnings are configured as errors, but no caller could catch one on this thread.
        print(f"{category.__name__}: {text}", file=sys.stderr)
