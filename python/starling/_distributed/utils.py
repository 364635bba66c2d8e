"""The helpers that libraries take from `distributed.utils`."""

import importlib
from typing import Any


def import_term(name: str) -> Any:
    module, _, attribute = name.rpartition(".")
    return getattr(importlib.import_module(module), attribute) if module else importlib.import_module(name)
