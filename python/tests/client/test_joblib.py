"""joblib's calls on a cluster."""

from __future__ import annotations

import operator

import pytest

from starling import Client

joblib = pytest.importorskip("joblib")


def test_calls_run_on_the_cluster(client: Client) -> None:
    import starling.joblib  # noqa: F401 - registers the backend

    with joblib.parallel_config(backend="starling", client=client):
        results = joblib.Parallel()(joblib.delayed(operator.mul)(x, x) for x in range(20))
    assert results == [x * x for x in range(20)]


def test_an_exception_keeps_its_type(client: Client) -> None:
    import starling.joblib  # noqa: F401 - registers the backend

    with joblib.parallel_config(backend="starling", client=client), pytest.raises(ZeroDivisionError):
        joblib.Parallel()(joblib.delayed(divmod)(1, x) for x in (1, 0))
