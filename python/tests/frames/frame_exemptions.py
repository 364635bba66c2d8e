"""The differences that the differential test accepts. Each is counted, so that a run shows how much they hide."""

import enum


class Exemption(enum.Enum):
    DASK_DIFFERS = "only the engine has pandas' values"
    BOTH_RAISE = "both raise the same class of exception"
    OTHER_EXCEPTION = "both raise, but different classes of exception"
    ONLY_TASKS_RAISE = "only the tasks raise"
    TASKS_TOOK_OVER = "tasks have taken over, and differ from pandas"
    PARTLY_TASKS = "a plan with tasks differs from pandas"
    LARGE_INTEGERS = "a mean of large integers differs from pandas, as in the tasks"
    SINGLE_PRECISION = "doubles agree only in single precision"
    DOUBLE_MEAN = "doubles for pandas' float32"
    EMPTY_META = "an empty partition of the tasks has integers for floats"
    RANGE_INDEX = "only one result is a RangeIndex"
    NAN_FOR_NA = "NaN for pandas' NA"
    COLUMN_ORDER = "the columns have another order than in pandas"
    OBJECT_LABELS = "pandas keeps labels as objects"
    EMPTY_NARROW_KEYS = "an empty result has wider integers than in pandas"
    EMPTY_INDEX_NAME = "pandas names the index of an empty result after a column"
    EMPTY_LATE_BLANKS = "an empty result has the dtypes of a CSV file's sample"
    LATE_BLANKS = "integers for floats, where a filter drops the late blanks of a CSV file"


applied: set[Exemption] = set()
"""Those without which a comparison of the current program would have failed."""
