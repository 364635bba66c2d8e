"""The helpers of `distributed.profile`."""

import pytest

from starling._diagnostics.profiles import create, merge, tree_of

OUTER, LEFT, RIGHT = ((name, "job.py", 1, 2, "pass") for name in ("outer", "left", "right"))


def test_merged_profiles_equal_the_profile_of_all_samples():
    first, second = [("a", 2, [OUTER, LEFT])], [("a", 3, [OUTER, RIGHT]), ("b", 1, [OUTER, LEFT])]
    assert merge(tree_of(first), create(), tree_of(second)) == tree_of(first + second)
    assert merge() == create()


def test_profiles_of_different_functions_are_refused():
    with pytest.raises(ValueError, match="different functions"):
        merge(*tree_of([("a", 1, [LEFT]), ("a", 1, [RIGHT])])["children"].values())
