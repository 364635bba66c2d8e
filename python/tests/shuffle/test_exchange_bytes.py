"""The bytes that an exchange sends and spills, between real workers on separate hosts."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from exchange_hosts import BUNDLES, LABEL, MEMORY_BYTES, SOURCES, WORKERS
from nodes import PYTHON_PATH

from starling import wait

pytestmark = [pytest.mark.linux_only, pytest.mark.full_program]

ISOLATED = ["unshare", "--map-root-user", "--net", "--mount"]
SCRIPT = Path(__file__).with_name("exchange_hosts.py")


def run_on_hosts(program: str, folder: Path, *disk_size: str) -> dict:
    environment = os.environ | {"PYTHONPATH": PYTHON_PATH, "PATH": f"{os.environ['PATH']}:/usr/sbin"}
    probe = [*ISOLATED, "sh", "-ec", "ip link add a0 type veth peer name b0; ip link add br0 type bridge"]
    if not shutil.which("unshare") or subprocess.run(probe, env=environment, capture_output=True).returncode:
        pytest.skip("network-namespaces: unshare or ip cannot make a network")
    command = [*ISOLATED, sys.executable, str(SCRIPT), program, str(folder), *disk_size]
    return json.loads(subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE).stdout)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("hosts")


@pytest.fixture(scope="module")
def figures(program, folder):
    return run_on_hosts(program, folder)


def test_each_byte_is_sent_once_and_spilled_at_most_once(figures):
    large, counters = figures["large"], figures["counters"][1]
    nbytes = large["nbytes"]
    remote_bytes = nbytes * (WORKERS - 1) / WORKERS
    assert large["outcome"] is True
    assert 0.8 * remote_bytes < counters["sent_bytes"] <= 1.1 * remote_bytes
    # The links also carry headers, and a few results that idle workers take. Their number depends on timing.
    assert counters["sent_bytes"] <= large["sent"] <= 1.02 * counters["sent_bytes"] + 4 * WORKERS * nbytes / BUNDLES
    assert 0 < nbytes - WORKERS * MEMORY_BYTES < counters["spilled_bytes"] <= 1.1 * nbytes
    assert large["written"] <= 1.1 * counters["spilled_bytes"]


def test_nothing_is_spilled_if_the_data_fits(figures):
    assert figures["small"]["outcome"] is True
    assert figures["counters"][0]["spilled_bytes"] == 0
    assert figures["small"]["written"] < 1_000_000


def test_the_dashboard_and_the_report_show_each_exchange(figures, folder):
    small, large = figures["dashboard"]
    assert (large["sources"], large["partitions"], large["partitions_loaded"]) == (SOURCES, BUNDLES, BUNDLES)
    assert large["nbytes"] == pytest.approx(figures["large"]["nbytes"], rel=0.01)
    assert large["median"] <= large["largest"] == pytest.approx(large["nbytes"] / BUNDLES, rel=0.01)
    page = (folder / "small.html").read_text()
    assert LABEL in small["name"]
    assert LABEL not in page
    assert json.loads(re.findall('<script id="data"[^>]*>(.*?)</script>', page)[0])["exchanges"] == [small]


def test_a_full_disk_is_a_clear_error_and_the_cluster_goes_on(program, tmp_path):
    figures = run_on_hosts(program, tmp_path, "10m")
    assert re.search("spilling to .* failed: .*space.*--spill-directory", figures["large"]["outcome"])
    assert (figures["small"]["outcome"], figures["workers"]) == (True, WORKERS)


def test_a_task_that_is_killed_because_nothing_can_be_spilled_says_so(nodes):
    nodes.start_worker("alpha", options=["--python", sys.executable, "--memory-limit", "400MB", "--spill-limit", "1MB"])
    with nodes.client() as client:
        outputs = client.map(lambda number: bytes([number]) * 20_000_000, range(9))
        wait(outputs)
        with pytest.raises(Exception, match=r"was killed.*spilling to disk failed: no storage space.*--spill-limit"):
            client.submit(lambda: (b"x" * 220_000_000, time.sleep(60))).result()
        assert client.submit(len, outputs[0]).result() == 20_000_000
