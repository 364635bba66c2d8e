"""A client whose workers cannot run its Python says so, with the remedy."""

import sys

import pytest
from waiting import TIMEOUT_SECONDS, until


@pytest.mark.parametrize("had_python", [False, True])
def test_the_warning_and_the_timeout_name_a_remedy_that_works(nodes, recwarn, had_python):
    nodes.start_worker("bare", options=())
    with nodes.client() as client:
        if had_python:
            nodes.start_worker("first")
            client.wait_for_workers(2, timeout=TIMEOUT_SECONDS)
            assert client.submit(abs, -1).result(TIMEOUT_SECONDS) == 1
            nodes.kill("first")
        future = client.submit(abs, -42)

        remedy = "the worker bare runs no Python: start it with `--python PATH`"
        until(lambda: any(remedy in str(warning.message) for warning in recwarn))
        with pytest.raises(TimeoutError, match=remedy) as raised:
            future.result(timeout=0.01)
        assert sys.executable in str(raised.value)

        nodes.start_worker("second", options=("--python", sys.executable))
        assert future.result(TIMEOUT_SECONDS) == 42
