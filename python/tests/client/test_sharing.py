"""Fair sharing of workers between clients."""

import json
import time
from concurrent.futures import CancelledError

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

from starling import Client


def test_a_backlog_blocks_no_other_client_and_any_client_can_cancel_it(nodes: Nodes) -> None:
    nodes.start_worker("only")
    with nodes.client() as busy, nodes.client() as other:
        busy.set_weight(10)
        backlog = busy.map(time.sleep, [0.2] * 3000, pure=False)
        backlog[0].result(TIMEOUT_SECONDS)
        assert other.submit(abs, -1).result(TIMEOUT_SECONDS) == 1

        jobs = map(json.loads, nodes.run("jobs", "--output", "json").splitlines())
        [job] = [job["job"] for job in jobs if job["queued"]]
        assert nodes.run("cancel", str(job)).startswith("cancelled ")
        with pytest.raises(CancelledError):
            backlog[-1].result(TIMEOUT_SECONDS)
        assert busy.submit(abs, -2).result(TIMEOUT_SECONDS) == 2


def test_a_weight_is_a_small_positive_integer(client: Client) -> None:
    for weight in [0, -1, 1001, 0.5, "2", None]:
        with pytest.raises(ValueError, match="from 1 to 1000"):
            client.set_weight(weight)  # type: ignore[arg-type]
