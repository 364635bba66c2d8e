"""Behaviours of older pandas that the rules imitate or decline. These are known limits, so they cause no warning.

For releases that have fixed a quirk, the self-checks verify that it has not returned.
"""

from __future__ import annotations

from typing import Final

from starling._dask_compat.releases import version_of

_RELEASE: Final = version_of("pandas")

REORDERS_INNER_JOINS: Final = _RELEASE < (3, 1)
"""If an inner join happens to have as many rows as its left side, pandas assumes one match per row, and reorders
them."""
HASHES_BITS_OF_FLOATS: Final = _RELEASE < (3, 1)
"""-0.0 and 0.0 have different hashes, and so have NaNs of different signs."""
HASHES_DATES_AS_DAYS: Final = _RELEASE < (3, 1)
"""Dates are hashed as day numbers. Later releases hash them as strings."""
RANKS_BY_QUICKSORT: Final = _RELEASE < (3, 0)
"""`value_counts` reorders ties, and so do `nlargest` and `nsmallest` of a partition with few rows."""
KEEPS_NAN_IN_NULLABLE_FLOATS: Final = _RELEASE < (3, 0)
"""Arithmetic on nullable floats may give NaN, which is not missing. Later releases replace it with NA."""
PARSES_CSV_SLOWLY: Final = _RELEASE < (3, 1)
"""`read_csv` makes a Python object for each string, also for a column that is parsed as bytes of a fixed width."""
ROUNDS_PARSED_FLOATS: Final = _RELEASE >= (3, 1)
"""`read_csv` gives the nearest float, as the engine does. Earlier releases may be off in the last digit."""
PARSED_TIME_DTYPE: Final = "datetime64[ns]" if _RELEASE < (3, 0) else "datetime64[us]"
"""The dtype that `read_csv` gives to timestamps without nanoseconds."""
