"""Data directories: which persisted state a restarted scheduler resumes."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, Event

pytestmark = pytest.mark.full_program


@pytest.fixture(params=["fixed port", "any port"])
def jobs(request: pytest.FixtureRequest, nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Jobs:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    nodes.kill("scheduler")
    return Jobs(nodes, nodes.address if request.param == "fixed port" else "/ip4/127.0.0.1/tcp/0")


class Jobs:
    """Runs schedulers one after the other, as successive batch jobs with one home directory would."""

    def __init__(self, nodes: Nodes, listen: str) -> None:
        self.nodes, self.listen = nodes, listen
        self.log = nodes.folder / "scheduler.log"

    @contextmanager
    def run(self, scheduler_file: str | None, *options: str) -> Iterator[Client]:
        if scheduler_file:
            options += ("--scheduler-file", str(self.nodes.folder / scheduler_file))
        self.nodes.start("scheduler", ["--role", "scheduler", "--no-dashboard", "--listen", self.listen, *options])
        until(lambda: " is ready" in self.log.read_text())
        self.nodes.address = self.log.read_text().split("listening on ")[1].split()[0]
        with self.nodes.client() as client:
            yield client
        for name in list(self.nodes.processes):
            self.nodes.kill(name)

    def resumes_state(self, scheduler_file: str | None, *options: str) -> bool:
        """Sets an event in the cluster, and returns whether it was already set, meaning that the state was resumed."""
        with self.run(scheduler_file, *options) as client:
            event = Event("mark", client=client)
            was_set = event.is_set()
            event.set()
        assert ("resumed the cluster" in self.log.read_text()) == was_set
        return was_set

    def directories(self) -> list[Path]:
        return [path.parent for path in (self.nodes.folder / ".local/state/starling").rglob("quorum")]


def test_each_scheduler_file_has_a_cluster_that_survives_the_others(jobs: Jobs) -> None:
    for folder in "ab":
        (jobs.nodes.folder / folder).mkdir()
    (jobs.nodes.folder / "link").symlink_to("a")
    assert [jobs.resumes_state(file) for file in ("a/s.json", "b/s.json", None)] == [False] * 3
    assert [jobs.resumes_state(file) for file in ("link/s.json", None, "a/../b/s.json")] == [True] * 3


def test_an_explicit_directory_always_resumes(jobs: Jobs) -> None:
    assert not jobs.resumes_state("first.json")
    [directory] = jobs.directories()
    assert jobs.resumes_state("second.json", "--data-dir", str(directory))


@pytest.mark.parametrize(("own", "other"), [("own.json", "other.json"), ("own.json", None), (None, "other.json")])
def test_a_directory_of_an_earlier_release_is_resumed_by_the_next_cluster_alone(
    jobs: Jobs, own: str | None, other: str | None
) -> None:
    jobs.resumes_state(None)
    # Earlier releases did not write this file.
    (jobs.directories()[0] / "cluster").unlink()
    assert [jobs.resumes_state(file) for file in (own, other, own)] == [True, False, True]


def test_the_next_job_runs_the_current_code_and_a_restart_says_what_it_restores(jobs: Jobs, tmp_path: Path) -> None:
    def rate(client: Client) -> int:
        jobs.nodes.start_worker("worker", tmp_path / "code", options=["--python", sys.executable])
        return int(client.submit(lambda: __import__("tariff").RATE).result())

    (tmp_path / "code").mkdir()
    (module := tmp_path / "code/tariff.py").write_text("RATE = 1\n")
    with jobs.run("first.json") as client:
        assert rate(client) == 1
        client.upload_file(str(module))
        client.publish_dataset(prices=client.submit(abs, -1))
    module.write_text("RATE = 200\n")
    with jobs.run("second.json") as client:
        assert (rate(client), list(client.list_datasets())) == (200, [])
    with jobs.run("first.json") as client:
        assert (rate(client), list(client.list_datasets())) == (1, ["prices"])
    [output] = [line for line in jobs.log.read_text().splitlines() if line.startswith("resumed the cluster in ")]
    assert "tariff.py" in output
    assert 'datasets ("prices")' in output


@pytest.mark.parametrize("next_file", ["first.json", "second.json"])
def test_a_worker_that_outlives_its_scheduler_works_only_for_one_with_the_same_file(
    nodes: Nodes, tmp_path: Path, next_file: str
) -> None:
    def restart_scheduler(file: str) -> None:
        nodes.kill("scheduler")
        options = ["--role", "scheduler", "--no-data-dir", "--listen", nodes.address]
        nodes.start("scheduler", [*options, "--scheduler-file", str(tmp_path / file)])
        until(lambda: " is ready" in (tmp_path / "scheduler.log").read_text())

    restart_scheduler("first.json")
    role = ["--role", "worker", "--no-listen", "--python", sys.executable]
    log = nodes.start("worker", [*role, "--scheduler-file", str(tmp_path / "first.json")])
    until(lambda: " is ready" in log.read_text())
    # Clusters are identified by their creation time, in seconds.
    time.sleep(1)
    restart_scheduler(next_file)
    with nodes.client() as client:
        future = client.submit(abs, -1)
        if next_file == "first.json":
            assert future.result(timeout=TIMEOUT_SECONDS) == 1
        else:
            assert nodes.processes["worker"].wait(TIMEOUT_SECONDS) == 1
            assert "belongs to another cluster" in log.read_text()
            assert not future.done()


@pytest.mark.parametrize("has_fixed_ports", [False, True])
def test_standbys_follow_the_cluster_that_they_join(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, has_fixed_ports: bool
) -> None:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    nodes.kill("scheduler")
    first = nodes.address
    listen = {"a": "/ip4/127.0.0.1/tcp/0", "b": "/ip4/127.0.0.1/tcp/0"}

    def has_three_voters() -> bool:
        output = nodes.run("status", "--output", "json")
        return output.startswith("{") and len(json.loads(output.splitlines()[0])["voters"]) == 3

    def resumes_state(file: str | None) -> bool:
        """Runs two standbys, and with a file the first scheduler. Returns whether the cluster had left a mark."""
        role = ["--role", "scheduler", "--no-dashboard", "--listen"]
        logs = {}
        if file:
            logs["first"] = nodes.start("first", [*role, first, "--scheduler-file", str(nodes.folder / file)])
        for name, address in listen.items():
            options = [*role, address, "--join", first]
            logs[name] = nodes.start(name, [*options, "--death-timeout", f"{TIMEOUT_SECONDS}s"])
        until(lambda: all(" is ready" in log.read_text() for log in logs.values()))
        addresses = {name: logs[name].read_text().split("listening on ")[1].split()[0] for name in listen}
        if has_fixed_ports:
            listen.update(addresses)
        nodes.address = addresses["a"]
        until(has_three_voters)
        with nodes.client() as client:
            event = Event("mark", client=client)
            was_set = event.is_set()
            event.set()
        for name, log in logs.items():
            nodes.kill(name)
            assert "belongs to another cluster" not in log.read_text()
        return was_set

    if has_fixed_ports:
        # This run finds free ports.
        resumes_state("ports.json")
    assert [resumes_state(file) for file in ("1.json", "2.json", "1.json", "2.json")] == [False, False, True, True]
    directories = set(nodes.folder.rglob("quorum"))
    assert not resumes_state("3.json")
    assert directories < set(nodes.folder.rglob("quorum"))
    directories = set(nodes.folder.rglob("quorum"))
    # Without fixed ports, the standbys would not find each other.
    if has_fixed_ports:
        assert resumes_state(None)
    assert resumes_state("3.json")
    assert directories == set(nodes.folder.rglob("quorum"))
