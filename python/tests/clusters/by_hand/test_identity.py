"""A cluster comes back as itself: after it has replaced another one, a new host name, a rollback or a leader's stop."""

from __future__ import annotations

import shutil
import sys

import pytest
from machines import FIRST, WITH_PYTHON, Lab, Machine, Process, eventually

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

PUBLISH = "client.publish_dataset(answer=client.submit(abs, -42))"
LIST = "print('data sets:', list(client.list_datasets()))"
STORE = "[starling.Variable('counter').set(number) for number in range(20)]"
WAITING = ("--death-timeout", "5min")


def id_of(node: Process) -> str:
    return node.line_with(" is ready").split()[1]


def marks_on(machine: Machine) -> list[str]:
    state = machine.files / ".local/state/starling"
    return [str(mark.parent.relative_to(state)) for mark in state.rglob("superseded")]


def replace_cluster(lab: Lab, *worker_options: str) -> dict[str, str]:
    """Runs three voters, and then a new cluster at the same address, until a power cut. Returns the old voters' ids."""
    voters = lab.start_voters("ash", "birch", "cedar")
    ash, *others = lab.machines
    eventually(lambda: all(len(machine.live_voters()) == 3 for machine in others), *voters.values())
    for node in voters.values():
        node.kill()
    nodes = [ash.starling("--role", "scheduler", "--data-dir", "new").ready()]
    nodes += [machine.join(*worker_options).ready() for machine in others]
    for node in nodes:
        node.kill()
    assert [marks_on(machine) for machine in lab.machines] == [[], ["joined/1"], ["joined/1"]]
    return {name: id_of(node) for name, node in voters.items()}


@pytest.mark.parametrize("options", [(), ("--role", "worker")])
def test_former_voters_wait_for_the_cluster_that_has_replaced_theirs(lab: Lab, options: tuple[str, ...]) -> None:
    old_ids = replace_cluster(lab, *options)
    ash, *others = lab.machines
    assert "joined/1 resumes it" in others[0].join().fails()
    workers = [machine.join(*WAITING).says("was superseded") for machine in others]
    scheduler = ash.starling("--role", "scheduler", "--data-dir", "new").ready()
    assert {id_of(worker) for worker in workers}.isdisjoint(old_ids.values())
    eventually(lambda: len(ash.status().get("members", [])) == 3, scheduler, *workers)
    assert ash.live_voters() == {"ash"}


def test_a_superseded_vote_is_resumed_by_its_own_cluster_or_by_the_option(lab: Lab) -> None:
    old_ids = replace_cluster(lab)
    ash, birch, cedar = lab.machines
    waiting = birch.join(*WAITING).says("was superseded")
    first = lab.usual_command(ash)
    assert id_of(waiting) == old_ids["birch"]
    assert marks_on(birch) == []
    explicit = cedar.join("--data-dir", ".local/state/starling/joined/1")
    assert id_of(explicit) == old_ids["cedar"]
    eventually(lambda: len(ash.live_voters()) == 3, first, waiting, explicit)


def test_a_superseded_directory_with_a_data_set_is_not_resumed_without_join_either(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    first = lab.usual_command(ash, *WITH_PYTHON).ready()
    ash.python(PUBLISH).succeeds()
    second = birch.join("--role", "scheduler").ready()
    eventually(lambda: len(ash.status().get("members", [])) == 2, first, second)
    second.stop()
    first.stop()
    birch.starling("--role", "scheduler", "--data-dir", "new").ready()
    ash.starling("--join", birch.address, "--role", "worker", "--threads", "1").ready().stop()
    assert marks_on(ash) == ["node-8786"]
    assert "another cluster has superseded it" in lab.usual_command(ash).fails()


def test_a_directory_that_cannot_be_marked_does_not_stop_the_node(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    first = lab.usual_command(ash).ready()
    second = birch.join("--role", "auto").ready()
    second.stop()
    first.stop()
    old = f"{lab.home}/.local/state/starling/joined/1"
    birch.sh(f"mount --bind {old} {old} && mount -o remount,bind,ro {old}")
    ash.starling("--role", "scheduler", "--data-dir", "new").ready()
    assert "could not be marked as superseded" in birch.join("--role", "worker").ready().output


def test_a_renamed_host_with_a_data_set_exits_and_prints_two_commands_that_work(lab: Lab) -> None:
    ash = lab.machine("ash")
    first = lab.usual_command(ash, *WITH_PYTHON).ready()
    ash.python(PUBLISH).succeeds()
    first.stop()
    for name in ("ash.example", "oak"):
        ash.sh(f"hostname {name}")
        output = lab.usual_command(ash, *WITH_PYTHON).fails()
    launched = ash.start(sys.executable, "-m", "starling.launch", "scheduler")
    launched.ready().stop()
    resume, start_anew = (line for line in output.splitlines() if line.startswith("    "))
    assert sys.executable in resume

    resumed = ash.start("sh", "-c", f"exec {resume}").ready()
    assert "data sets: ['answer']" in ash.python(LIST).succeeds()
    resumed.stop()
    new = ash.start("sh", "-c", f"exec {start_anew}").ready()
    assert "data sets: []" in ash.python(LIST).succeeds()
    new.stop()
    assert id_of(lab.usual_command(ash)) == id_of(new)


def test_status_counts_a_voter_that_was_rolled_back_as_lost(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    ash, birch, cedar = lab.machines
    state, copy = cedar.files / ".local/state", cedar.files / "copy"
    nodes["cedar"].kill()
    shutil.copytree(state, copy)
    restarted = cedar.join().ready()
    eventually(lambda: len(ash.live_voters()) == 3, restarted)
    nodes["birch"].kill()
    # Each of these changes needs the acknowledgement of cedar.
    ash.python(STORE).succeeds()
    returned = birch.join().ready()
    restarted.kill()
    shutil.rmtree(state)
    copy.rename(state)
    rolled_back = cedar.join().says("was rolled back")
    for machine in (ash, birch):
        eventually(lambda: machine.live_voters() == {"ash", "birch"}, nodes["ash"], returned)  # noqa: B023
        assert "start it again with an empty --data-dir" in " ".join(machine.status()["problems"])
    ash.python(STORE).succeeds()
    rolled_back.stop()
    replacement = cedar.join("--data-dir", "new").ready()
    eventually(lambda: len(ash.live_voters()) == 3, nodes["ash"], replacement)


def test_a_leader_that_stops_is_followed_without_an_election_timeout(lab: Lab) -> None:
    ash, birch, cedar = lab.add("ash", "birch", "cedar")
    log = {"STARLING_LOG": "warn,openraft=off,starling_quorum=info,starling_actors=info"}
    leader = ash.starling("--threads", "1", **log).ready()
    followers = [machine.starling("--join", FIRST, "--threads", "1", **log).ready() for machine in (birch, cedar)]
    eventually(lambda: len(ash.live_voters()) == 3, leader)
    assert "handing over the leadership" in leader.stop()
    eventually(lambda: birch.live_voters() == {"birch", "cedar"}, *followers)
    assert not any("standing for election" in follower.output for follower in followers)
