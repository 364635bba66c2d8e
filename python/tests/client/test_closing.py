"""Running calls finish after their client has closed, and a local cluster waits for them."""

import os
import re
import signal
import subprocess
import sys
import threading

import pytest
from gated_calls import KILL_SECONDS, Call, touch, work
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS, until

from starling import Client, ClusterLost, LocalCluster, fire_and_forget

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

SCRIPT = """
import pathlib, sys
from gated_calls import Call, work
from starling import Client, LocalCluster
from waiting import until

call = Call(pathlib.Path(sys.argv[1]))
cluster = LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None)
client = Client(cluster.scheduler_address if sys.argv[2] == "address" else cluster)
future = client.submit(work, call)
until(call.has_begun)
raise ValueError("a bad row")
"""


@pytest.fixture
def call(tmp_path):
    call = Call(tmp_path)
    yield call
    call.let_end()


def one_slot(**options):
    return Client(n_workers=1, threads_per_worker=1, set_as_default=False, **options)


@pytest.mark.parametrize(("processes", "is_fired"), [(True, False), (True, True), (False, False)])
def test_a_local_cluster_waits_for_a_running_call(call, tmp_path, caplog, processes, is_fired):
    def announcement():
        return re.search("waiting up to 30 s for 1 call of work", caplog.text)

    with one_slot(processes=processes) as client:
        future = client.submit(touch, client.submit(work, call), tmp_path / "next")
        if is_fired:
            fire_and_forget(future)
        until(call.has_begun)
        threading.Thread(target=lambda: (until(announcement), call.let_end())).start()
    assert call.events() == ["begin", "end"]
    assert not (tmp_path / "next").exists()
    with pytest.raises(ClusterLost, match="was closed"):
        future.result()


@pytest.mark.parametrize("has_left", [False, True])
def test_a_local_cluster_waits_for_the_call_of_another_client(call, tmp_path, caplog, has_left):
    def announcement():
        return re.search("waiting up to 30 s for 1 call of work", caplog.text)

    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None) as cluster:
        client = Client(cluster.scheduler_address, set_as_default=False)
        future = client.submit(touch, client.submit(work, call), tmp_path / "next")
        until(call.has_begun)
        if has_left:
            fire_and_forget(future)
            client.close()
        threading.Thread(target=lambda: (until(announcement), call.let_end())).start()
    client.close()
    assert call.events() == ["begin", "end"]
    assert not (tmp_path / "next").exists()


def test_the_call_is_killed_after_the_timeout(call, caplog):
    client = one_slot()
    _future = client.submit(work, call)
    until(call.has_begun)
    client.close(timeout=KILL_SECONDS)
    assert "killing 1 call of work after 1.5 s" in caplog.text
    call.assert_killed()


@pytest.mark.parametrize(("connection", "is_interrupted"), [("address", False), ("cluster", True)])
def test_a_failed_script_waits_until_the_call_ends_or_the_user_interrupts(call, tmp_path, connection, is_interrupted):
    command = [sys.executable, "-c", SCRIPT, str(tmp_path), connection]
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment) as script:
        assert any("waiting up to" in line for line in script.stderr)
        if is_interrupted:
            script.send_signal(signal.SIGINT)
        else:
            call.let_end()
        assert script.communicate(timeout=TIMEOUT_SECONDS)[1] == ""
    assert call.events() == (["begin"] if is_interrupted else ["begin", "end"])
    assert not call.is_running()


@pytest.mark.parametrize("by_address", [False, True])
def test_a_call_finishes_after_its_client_has_closed(call, by_address):
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None) as cluster:
        with Client(cluster.scheduler_address if by_address else cluster, set_as_default=False) as client:
            _future = client.submit(work, call)
            until(call.has_begun)
        call.assert_finishes()


@pytest.mark.parametrize("has_left", [False, True])
def test_the_command_cancel_kills_a_call(nodes, call, has_left):
    nodes.start_worker("a")
    with nodes.client() as client:
        _future = client.submit(work, call)
        until(call.has_begun)
        job = str(client._session.rpc("publish_native_calls"))
        if has_left:
            client.close()
            command = [nodes.program, "jobs", "--join", nodes.address, "--secret-file", str(nodes.secret)]
            note = f"job {job} is finishing 1 unneeded call of work"
            until(lambda: note in subprocess.run(command, capture_output=True, text=True, check=True).stderr)
        assert ("killed 1 unneeded call" if has_left else "cancelled") in nodes.run("cancel", job)
        call.assert_killed()
