"""URLs without their credentials."""

from __future__ import annotations

import pytest

from starling._protocol.urls import without_credentials


@pytest.mark.parametrize(
    ("text", "public"),
    [
        ("open 'https://ann:p@ss@host:8443/a.nc?sig=x&se=1' failed", "open 'https://host:8443/a.nc' failed"),
        ("s3://KEY:se/cr+et@bucket/a and gs://token@bucket/b", "s3://bucket/a and gs://bucket/b"),
        ("zip://a.csv::https://ann:pass@host/b.zip?token", "zip://a.csv::https://host/b.zip"),
        ("Max retries exceeded with url: /a.nc?sig=x (timeout)", "Max retries exceeded with url: /a.nc (timeout)"),
    ],
)
def test_user_password_and_query_are_dropped(text: str, public: str) -> None:
    assert without_credentials(text) == public


@pytest.mark.parametrize("text", ["http://host:80/ann@home/a.csv", "file:///c:/a@b", "Did you mean ann@host? Yes."])
def test_other_text_stays(text: str) -> None:
    assert without_credentials(text) == text
