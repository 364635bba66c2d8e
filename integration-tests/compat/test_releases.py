"""Tests that each release's programs run on this tree's build, and that the data it stored is fully readable."""
# mypy: allow-untyped-decorators

import json
import os
import re
import sys
from pathlib import Path

import pytest

from replays import digest_decisions
from sandbox import NODE, RELEASES, Sandbox

RUST_PROGRAM = Path(os.environ["STARLING_RELEASED_PROGRAM"]).absolute()
ENTITIES_PROGRAM = RUST_PROGRAM.with_name("released-entities")
POSTS_PROGRAM = RUST_PROGRAM.with_name("released-posts")
VALUES_PROGRAM = RUST_PROGRAM.with_name("released-values")
RECORDINGS = {
    "77dde4c": (159, 1, (57, "9fd222c31d74df27")),
    "1affdf4": (2698, 1, (238, "4abf2e5132ee1e8d")),
    "c9d0f61": (912, 1, (306, "6f5c26d513b2a2ce")),
    "03682169": (1343, 1, (572, "b8b23b8cad040d5b")),
    "69cb59c6": (1476, 1, (673, "97846a593cb2d451")),
    "be054e7b": (1343, 1, (748, "963de4531e3f577b")),
    "00026bc9": (1368, 2, (808, "a223a3c08b26a939")),
    "d2c66ee2": (4848, 2, (933, "4a686d8420ffcf84")),
}
"""For each recording: the events, the failed tasks, and what `replays.py` prints with the program of 0.5.0."""
PYTHON_RELEASES = ["1affdf4", "c9d0f61", "03682169", "69cb59c6", "be054e7b", "00026bc9", "d2c66ee2"]
"""The oldest comes first. A release's program ran after those of all earlier releases, on the same cluster."""


def start_rust_cluster(sandbox: Sandbox, stored: Path | None) -> str:
    del sandbox.environment["STARLING_SECRET"]
    address = sandbox.start_scheduler(stored, RUST_PROGRAM, "--insecure")
    sandbox.start_worker(address, RUST_PROGRAM, "--insecure")
    return address


def start_python_cluster(sandbox: Sandbox, stored: Path | None) -> str:
    address = sandbox.start_scheduler(stored, NODE)
    sandbox.start_worker(address, NODE, "--python", sys.executable)
    return address


def start_voters(sandbox: Sandbox, program: Path = ENTITIES_PROGRAM) -> str:
    """Starts the nodes a, b and c, on data directories of these names."""
    join: list[str] = []
    for name in "abc":
        options = ["--role", "auto", "--no-dashboard", "--threads", "1", "--data-dir", name, *join]
        join += ["--join", sandbox.start(name, program, *options)]
    return join[1]


def test_the_rust_program_runs(sandbox: Sandbox) -> None:
    address = start_rust_cluster(sandbox, None)
    assert sandbox.run(RUST_PROGRAM, "write", address) == "written\n"
    assert sandbox.run(RUST_PROGRAM, "check", address) == "all is there\n"


def test_what_the_rust_program_stored_opens(sandbox: Sandbox) -> None:
    address = start_rust_cluster(sandbox, RELEASES / "77dde4c/data")
    assert sandbox.run(RUST_PROGRAM, "check", address) == "all is there\n"


@pytest.mark.parametrize("mode", ["flush", "callback", "burst"])
def test_actors_that_wait_for_each_other_finish(sandbox: Sandbox, mode: str) -> None:
    assert sandbox.run(RUST_PROGRAM.with_name("released-cycles"), mode) == "right\n"


def test_the_program_with_entities_runs(sandbox: Sandbox) -> None:
    address = start_voters(sandbox)
    assert sandbox.run(ENTITIES_PROGRAM, "write", address) == "written\n"
    assert sandbox.run(ENTITIES_PROGRAM, "check", address) == "all is there\n"


@pytest.mark.parametrize("release", ["03682169", "be054e7b"])
def test_stored_entities_reminders_and_snapshots_open(sandbox: Sandbox, release: str) -> None:
    sandbox.run("tar", "--extract", "--file", RELEASES / release / "entities-data.tar.xz")
    assert sandbox.run(ENTITIES_PROGRAM, "check", start_voters(sandbox)) == "all is there\n"


def test_an_operator_recovers_backs_up_and_restores_stored_entities(sandbox: Sandbox) -> None:
    def start(name: str) -> list[str]:
        return ["--join", sandbox.start(name, NODE, "--role", "scheduler", "--no-dashboard", "--data-dir", name)]

    def read(join: list[str]) -> tuple[list[str], str]:
        keys = [json.loads(line) for line in sandbox.run(NODE, "entities", "keys", "account", *join).splitlines()]
        return keys, sandbox.run(NODE, "entities", "show", "account", keys[0], *join)

    sandbox.run("tar", "--extract", "--file", RELEASES / "03682169/entities-data.tar.xz")
    sandbox.run(NODE, "entities", "recover", "--data-dir", "b")
    recovered = start("b")
    keys, shown = read(recovered)
    assert json.loads(shown)["version"] == 2
    sandbox.run(NODE, "entities", "backup", "file", *recovered)
    sandbox.run(NODE, "entities", "delete", "account", keys[0], *recovered)
    assert read(recovered)[0] == keys[1:]
    sandbox.run(NODE, "entities", "restore", "file", "--data-dir", "restored")
    assert read(start("restored")) == (keys, shown)


def test_the_program_with_posts_runs(sandbox: Sandbox) -> None:
    address = start_voters(sandbox, POSTS_PROGRAM)
    assert sandbox.run(POSTS_PROGRAM, "write", address) == "written\n"
    assert sandbox.run(POSTS_PROGRAM, "check", address) == "all is there\n"


@pytest.mark.parametrize("release", ["69cb59c6", "be054e7b"])
def test_stored_posts_and_dead_letters_are_delivered(sandbox: Sandbox, release: str) -> None:
    sandbox.run("tar", "--extract", "--file", RELEASES / release / "posts-data.tar.xz")
    assert sandbox.run(POSTS_PROGRAM, "check", start_voters(sandbox, POSTS_PROGRAM)) == "all is there\n"


@pytest.mark.parametrize(("release", "directories"), [("69cb59c6", "a"), ("69cb59c6", "abc"), ("be054e7b", "abc")])
def test_a_stored_backup_is_restored(sandbox: Sandbox, release: str, directories: str) -> None:
    for name in directories:
        sandbox.run(NODE, "entities", "restore", RELEASES / release / "entities.backup", "--data-dir", name)
    assert sandbox.run(POSTS_PROGRAM, "check", start_voters(sandbox, POSTS_PROGRAM)) == "all is there\n"


def test_the_program_with_values_by_name_runs(sandbox: Sandbox) -> None:
    address = start_voters(sandbox, VALUES_PROGRAM)
    assert sandbox.run(VALUES_PROGRAM, "write", address) == "written\n"
    assert sandbox.run(VALUES_PROGRAM, "check", address) == "all is there\n"


def test_stored_values_by_name_open_and_a_permanently_failed_actor_is_restored(sandbox: Sandbox) -> None:
    sandbox.run("tar", "--extract", "--file", RELEASES / "d2c66ee2/values-data.tar.xz")
    assert sandbox.run(VALUES_PROGRAM, "check", start_voters(sandbox, VALUES_PROGRAM)) == "all is there\n"


def test_the_python_programs_run(sandbox: Sandbox) -> None:
    address = start_python_cluster(sandbox, None)
    for step in ("write", "check"):
        for release in PYTHON_RELEASES:
            sandbox.run(sys.executable, RELEASES / release / "program.py", step, address)


@pytest.mark.parametrize("release", PYTHON_RELEASES)
def test_what_the_python_programs_stored_opens(sandbox: Sandbox, release: str) -> None:
    address = start_python_cluster(sandbox, RELEASES / release / "python-data")
    for earlier in PYTHON_RELEASES[: PYTHON_RELEASES.index(release) + 1]:
        sandbox.run(sys.executable, RELEASES / earlier / "program.py", "check", address)
    if release != "1affdf4" and sys.version_info[:2] != (3, 11):
        pytest.skip("stored-pickles: only Python 3.11 can compute the stored data set again; all else has opened")


@pytest.mark.parametrize("release", ["69cb59c6", "be054e7b"])
def test_stored_programs_of_fast_blocks_run(sandbox: Sandbox, release: str) -> None:
    if sys.version_info[:2] != (3, 11):
        pytest.skip("stored-pickles: only Python 3.11 can compute the stored data sets again")
    address = start_python_cluster(sandbox, RELEASES / release / "blocks-data")
    sandbox.run(sys.executable, RELEASES / release / "blocks.py", "check", address)


@pytest.mark.parametrize("release", sorted(path.name for path in RELEASES.iterdir()))
def test_the_recording_replays_to_its_end_with_the_same_decisions(sandbox: Sandbox, release: str) -> None:
    events, failures, decisions = RECORDINGS[release]
    recording = RELEASES / release / "run.log"
    summary = sandbox.run(NODE, "replay", recording)
    assert f"recorded: {events} events" in summary
    assert f"failures: {failures} tasks" in summary
    assert digest_decisions(recording) == decisions


def test_a_node_finds_its_cluster_by_the_stored_file_of_peers(sandbox: Sandbox) -> None:
    address = sandbox.start_scheduler(RELEASES / "c9d0f61/python-data", NODE)
    data = sandbox.copy(RELEASES / "c9d0f61/member-data")
    # The file names this scheduler's identity. Only the port differs, since the stored one may be in use.
    peers = data / "peers"
    peers.write_text(re.sub(r"/tcp/\d+", f"/tcp/{address.split(':')[1]}", peers.read_text()))

    member = sandbox.start("member", NODE, "--role", "auto", "--no-dashboard", "--data-dir", data)

    # Without its peers, the node would lead a new cluster.
    status = sandbox.run(NODE, "status", "--wait", "1", "--output", "json", "--join", member)
    assert json.loads(status)["leader"] == "scheduler"


def test_stored_tickets_keep_their_roles(sandbox: Sandbox) -> None:
    address = sandbox.start_scheduler(None, NODE)
    del sandbox.environment["STARLING_SECRET"]
    worker, viewer = (sandbox.copy(RELEASES / f"c9d0f61/{role}.ticket") for role in ("worker", "viewer"))

    sandbox.start_worker(address, NODE, "--secret-file", worker)

    as_viewer: list[str | Path] = ["--join", address, "--secret-file", viewer]
    sandbox.run(NODE, "status", "--wait", "1", *as_viewer)
    with pytest.raises(AssertionError, match="a viewer"):
        sandbox.run(NODE, "retire", "worker", *as_viewer)
