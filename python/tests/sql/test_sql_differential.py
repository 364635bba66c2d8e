"""A brief run of `sql_differential`."""

from __future__ import annotations

import pytest
from sql_differential import compare_seed, start_client

from starling import Client

pytestmark = pytest.mark.full_program


@pytest.mark.parametrize("seed", range(4))
def test_random_queries_have_the_answers_of_duckdb(client: Client, seed: int) -> None:
    outcomes = compare_seed(client, seed, queries=25, low_memory=False)
    assert [outcome.report for outcome in outcomes if not outcome.is_same] == []


def test_little_memory_does_not_change_the_answers() -> None:
    with start_client(low_memory=True) as client:
        outcomes = compare_seed(client, seed=2, queries=3, low_memory=True)
        assert [outcome.report for outcome in outcomes if not outcome.is_same] == []
