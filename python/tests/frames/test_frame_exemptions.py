"""The differential test counts an exemption only where a comparison needs it."""

import pandas as pd
import pytest
from frame_comparison import difference_from_pandas, single_precision
from frame_exemptions import Exemption, applied

DATA = pd.DataFrame({"a": [1.0, 2.0], "b": [0.5, 0.25]})


@pytest.mark.parametrize(
    ("actual", "needed"),
    [
        (DATA, set()),
        (DATA + 1e-6, {Exemption.SINGLE_PRECISION}),
        (DATA[["b", "a"]].astype({"a": "int64"}), {Exemption.COLUMN_ORDER, Exemption.LATE_BLANKS}),
    ],
)
def test_only_the_needed_exemptions_are_counted(actual, needed):
    applied.clear()
    with single_precision():
        assert difference_from_pandas(actual, DATA, has_column_order=False, has_late_blanks=True) is None
    assert applied == needed
