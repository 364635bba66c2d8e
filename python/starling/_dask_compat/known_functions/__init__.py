"""One record for each function that Starling knows. What has no record may do anything.

Fusion, second copies, restarts, waits for stores, resuming and `explain` all read these records. That of a function
with a native rule stands beside the rule, in `_blocks/rules/`. Those of readers and writers are in `file_functions.py`,
since resuming needs them without NumPy, and those that frames share with arrays in `operators.py`.
This package imports neither Dask nor NumPy.
"""

from starling._dask_compat.known_functions import computing_functions, file_functions, operators
from starling._dask_compat.known_functions.record import (
    Access,
    CallRole,
    Check,
    Example,
    KnownFunction,
    ReaderSource,
    Rounding,
    Rule,
    Waiting,
    Writing,
)
from starling._dask_compat.known_functions.registry import (
    UFUNC,
    add_rule,
    all_records,
    find_function,
    known_name,
    record_by_name,
    record_of,
    register,
    register_with_numpy,
)
from starling._dask_compat.known_functions.wrappers import unwrap, unwrap_creation

__all__ = [
    "UFUNC",
    "Access",
    "CallRole",
    "Check",
    "Example",
    "KnownFunction",
    "ReaderSource",
    "Rounding",
    "Rule",
    "Waiting",
    "Writing",
    "add_rule",
    "all_records",
    "computing_functions",
    "file_functions",
    "find_function",
    "known_name",
    "operators",
    "record_by_name",
    "record_of",
    "register",
    "register_with_numpy",
    "unwrap",
    "unwrap_creation",
]
