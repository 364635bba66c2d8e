"""The module names in the loading tasks of protocol 11, which a cluster may have stored."""

import importlib
import sys

for _name in ("loading", "records"):
    sys.modules[f"{__name__}.{_name}"] = importlib.import_module(f"starling._resume.journal.{_name}")
