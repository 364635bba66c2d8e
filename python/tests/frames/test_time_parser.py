"""The parser for times of a fixed width gives pandas' result, or declines."""

import locale
import random

import numpy as np
import pandas as pd
import pytest

from starling._frames.tasks import time_parser
from starling._frames.tasks.time_parser import parse_times

LOG_FORMAT = "%d/%b/%Y:%H:%M:%S %z"
OFFSETS = ["+0000", "-0000", "+0530", "-0800", "+2359", "+01:00", "-03:30"]
DTYPES = ["string[pyarrow]", "string[python]", *(["str"] if pd.Series(["a"]).dtype != object else [])]


@pytest.fixture(autouse=True)
def any_length(monkeypatch):
    monkeypatch.setattr(time_parser, "_ROWS_MIN", 0)


def random_format(rng):
    date = [rng.choice(["%Y", "%Y", "%y"]), rng.choice(["%m", "%b"]), "%d"]
    rng.shuffle(date)
    clock = rng.choice([[], ["%H"], ["%H", "%M"], ["%H", "%M", "%S"], ["%I", "%M", "%S", "%p"], ["%p", "%I"]])
    pattern = rng.choice(["", "-", "/", ".", ", "]).join(date)
    if clock:
        pattern += rng.choice(["", " ", "T", ":", "_"]) + rng.choice(["", ":"]).join(clock)
    return pattern + rng.choice(["", "", "%z", " %z"])


def random_strings(rng, pattern, offsets):
    seconds = [rng.randrange(-9 * 10**9, 9 * 10**9) for _ in range(rng.choice([1, 20, 60]))]
    times = np.array(seconds, "M8[s]").tolist()
    strings = [time.strftime(pattern.replace("%z", rng.choice(offsets))) for time in times]
    return strings * rng.choice([1, 1, 5])


def damage(rng, text):
    position = rng.randrange(len(text))
    inserted = rng.choice([*"0123456789" * 4, *" +-:/ZaMé\0\n@[`", "", "", "00", "٣"])
    return text[:position] + inserted + text[position + 1 :]


def assert_as_pandas(found, strings, **options):
    expected = pd.to_datetime(strings, **options)
    pd.testing.assert_series_equal(found, expected, check_exact=True)
    assert repr(found.dt.tz) == repr(expected.dt.tz)


@pytest.mark.parametrize("seed", range(4))
def test_valid_strings_are_parsed_as_by_pandas(seed):
    rng = random.Random(seed)
    for _ in range(50):
        pattern, is_utc = random_format(rng), rng.random() < 0.5
        offsets = OFFSETS[:5] if is_utc and rng.random() < 0.7 else [rng.choice(OFFSETS)]
        values = random_strings(rng, pattern, offsets) + [None] * rng.choice([0, 3])
        rng.shuffle(values)
        strings = pd.Series(["cut off", *values], dtype=rng.choice(DTYPES), name="time").iloc[1:]
        strings = pd.concat([strings] * rng.choice([1, 2]))
        found = parse_times(strings, format=pattern, utc=is_utc)
        assert found is not None, pattern
        assert_as_pandas(found, strings, format=pattern, utc=is_utc)


@pytest.mark.parametrize("seed", range(4))
def test_damaged_strings_are_declined_or_parsed_as_by_pandas(seed, monkeypatch):
    # The comparison with pandas then sees only the first row, which is intact.
    monkeypatch.setattr(time_parser, "_SAMPLE_ROWS", 1)
    rng, parsed = random.Random(seed), 0
    for _ in range(300):
        pattern = random_format(rng)
        first = random_strings(rng, pattern, OFFSETS)[0]
        strings = pd.Series([first, damage(rng, first)], dtype=rng.choice(DTYPES))
        options = {"format": pattern, "utc": rng.random() < 0.5, "errors": rng.choice(["raise", "coerce"])}
        if (found := parse_times(strings, **options)) is not None:
            parsed += 1
            assert_as_pandas(found, strings, **options)
    assert 30 < parsed < 200


@pytest.mark.parametrize(
    "text",
    [
        "29/Feb/1900:00:00:00 +0000",
        "31/Apr/2024:00:00:00 +0000",
        "00/May/2024:00:00:00 +0000",
        "01/Mai/2024:00:00:00 +0000",
        "01/May/1500:00:00:00 +0000",
        "01/May/2024:24:00:00 +0000",
        "01/May/2024:00:00:60 +0000",
        "01/May/2024:00:00:00 +2400",
        "01/May/2024:00:00:00 +0100",
        " 1/May/2024:00:00:00 +0000",
        "NaT",
        "",
    ],
)
def test_one_irregular_string_declines_all(text, monkeypatch):
    monkeypatch.setattr(time_parser, "_SAMPLE_ROWS", 1)
    strings = pd.Series(["29/FEB/2000:23:59:59 +0000", text], dtype="string[pyarrow]")
    assert parse_times(strings[:1], format=LOG_FORMAT) is not None
    assert parse_times(strings, format=LOG_FORMAT) is None


@pytest.mark.parametrize(
    ("text", "options"),
    [
        (None, {"format": "%d/%m/%Y"}),
        ("01/02/2024", {"format": "mixed"}),
        ("01/02/2024", {"format": "%d/%m/%Y", "exact": False}),
        ("01/02/2024", {"format": "%d/%m/%Y", "errors": "ignore"}),
        ("01/02/2024", {"format": "%d/%d/%Y"}),
        ("01/02/2024%", {"format": "%d/%m/%Y%"}),
        ("02/2024", {"format": "%m/%Y"}),
        ("01/02/2024 03", {"format": "%d/%m/%Y %I"}),
        ("01/02/2024 03 PM", {"format": "%d/%m/%Y %H %p"}),
        ("+010001/02/2024", {"format": "%z%d/%m/%Y"}),
    ],
)
def test_other_calls_are_declined(text, options):
    assert parse_times(pd.Series([text], dtype="string[pyarrow]"), **options) is None


def test_names_are_declined_in_another_locale(monkeypatch):
    monkeypatch.setattr(locale, "setlocale", lambda category: "de_DE.UTF-8")
    assert parse_times(pd.Series(["01 Jan 2024"], dtype="string[pyarrow]"), format="%d %b %Y") is None
