"""The same commands bring the same cluster back, and a node says which directories it passes over."""

from __future__ import annotations

import random
import re
import secrets
import shutil

import pytest
from machines import FIRST, WITH_PYTHON, Lab, Machine, Process, eventually

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

PUBLISH = "client.publish_dataset(answer=client.submit(abs, -42)); client.get_dataset('answer').result()"
READ = "print('the answer is', client.get_dataset('answer').result())"


def port_of(node: Process) -> str:
    return node.line_with("listening on /ip4/10.").rpartition("/")[2]


def id_of(node: Process) -> str:
    return node.line_with(" is ready").split()[1]


def advised_directory(node: Process) -> str:
    return re.findall(r"--data-dir (\S+) resumes it", node.line_with("skipped the data directory"))[0]


def has_one_leader(machines: list[Machine]) -> bool:
    leaders = {machine.status().get("leader") for machine in machines}
    return len(leaders) == 1 and None not in leaders


@pytest.mark.parametrize("seed", [1, 2])
def test_restarts_and_retirements_in_any_order_leave_one_leader_and_the_data(lab: Lab, seed: int) -> None:
    choices = random.Random(seed)
    nodes = lab.start_voters("ash", "birch", "cedar", "elm", options=WITH_PYTHON)
    machines = list(lab.machines)
    machines[0].python(PUBLISH).succeeds()
    voters = machines[0].live_voters()
    steps = ["power cut", "power cut", "retire", "retire", "retire"]
    choices.shuffle(steps)
    for step in steps:
        if step == "retire":
            # The first machine stays, since the commands of the others name it.
            retired = machines.pop(choices.randrange(1, len(machines)))
            machines[0].starling("retire", retired.name, "--join", FIRST).succeeds()
            nodes.pop(retired.name).succeeds()
        else:
            for node in nodes.values():
                node.kill()
            for machine in choices.sample(machines, len(machines)):
                # A node without a vote waits only if it is told to.
                waiting = () if machine is machines[0] or machine.name in voters else ("--death-timeout", "5min")
                nodes[machine.name] = lab.usual_command(machine, *WITH_PYTHON, *waiting)
        eventually(lambda: has_one_leader(machines), *nodes.values())
        eventually(lambda: len(machines[0].live_voters()) == (3 if len(machines) >= 3 else 1), *nodes.values())
        voters = machines[0].live_voters()
        assert all(node.is_running for node in nodes.values())
    assert "the answer is 42" in machines[0].python(READ).succeeds()


def test_two_voters_come_back_on_their_ports_while_the_first_stays_dead(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar", options=WITH_PYTHON)
    _, birch, cedar = lab.machines
    birch.python(PUBLISH).succeeds()
    for node in nodes.values():
        node.kill()
    early = birch.join(*WITH_PYTHON)
    assert re.search("waiting for 1 of .*(ash.*cedar|cedar.*ash)", early.line_with("waiting for"))
    late = cedar.join(*WITH_PYTHON)
    assert [port_of(early), port_of(late)] == [port_of(nodes["birch"]), port_of(nodes["cedar"])]
    eventually(lambda: birch.live_voters() == {"birch", "cedar"}, early, late)
    assert "the answer is 42" in cedar.python(READ, f"{birch.address}:{port_of(early)}").succeeds()


def test_a_voter_keeps_its_vote_beside_a_scheduler_and_on_another_port(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    ash, birch, _ = lab.machines
    for node in nodes.values():
        node.kill()
    port = port_of(nodes["birch"])
    squatter = f"import socket, time; s = socket.create_server(('', {port})); print('bound'); time.sleep(600)"
    birch.start(WITH_PYTHON[1], "-uc", squatter).says("bound")
    scheduler = ash.starling("--role", "scheduler").says("waiting for")
    voter = birch.join().ready()
    assert (id_of(voter), port_of(voter) == port_of(nodes["birch"])) == (id_of(nodes["birch"]), False)
    eventually(lambda: ash.live_voters() == {"ash", "birch"}, scheduler, voter)


def test_a_waiting_voter_ends_with_its_death_timeout_or_a_refusal(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    ash, birch, cedar = lab.machines
    for node in nodes.values():
        node.kill()
    assert "--death-timeout" in birch.join("--death-timeout", "2s").fails()
    # Its directory has not recorded this address.
    assert "pass --death-timeout" in birch.starling("--join", f"{FIRST}:9").fails()
    wrong = {"STARLING_SECRET": secrets.token_hex(32)}
    waiting = birch.join(**wrong).says("waiting for")
    lab.usual_command(ash).says("waiting for")
    assert "secret" in waiting.fails().splitlines()[-1]
    assert "secret" in cedar.join(**wrong).fails().splitlines()[-1]


def test_a_renamed_host_names_the_directory_that_resumes_its_cluster(lab: Lab) -> None:
    ash = lab.machine("ash")
    first = ash.starling("--role", "scheduler").ready()
    first.stop()
    ash.sh("hostname ash.example")
    renamed = ash.starling("--role", "scheduler").ready()
    assert id_of(renamed) != id_of(first)
    renamed.stop()
    resumed = ash.starling("--role", "scheduler", "--data-dir", advised_directory(renamed)).ready()
    assert id_of(resumed) == id_of(first)
    resumed.stop()
    moved = ash.starling("--role", "scheduler", "--listen", "0.0.0.0:9000").ready()
    assert id_of(moved) not in (id_of(first), id_of(renamed))
    assert f"--data-dir {lab.home}/.local/state/starling/node-8786-ash.example resumes it" in moved.output


def test_a_clone_never_takes_the_identity_of_its_original(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    birch, (clone, namesake) = lab.machines[1], lab.add("clone", "birch")
    for machine in (clone, namesake):
        shutil.copytree(birch.files / ".local", machine.files / ".local")
    assert id_of(namesake.join("--listen", "0.0.0.0:9000").ready()) != id_of(nodes["birch"])
    nodes["birch"].kill()
    node = clone.join().ready()
    assert id_of(node) != id_of(nodes["birch"])
    assert advised_directory(node).endswith("joined/1")


def test_a_voter_with_a_new_listen_adopts_its_directory_once_the_cluster_lists_it(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    _, birch, cedar = lab.machines
    listen = ("--listen", "0.0.0.0:9000")
    nodes["cedar"].kill()
    moved = cedar.join(*listen).ready()
    assert id_of(moved) == id_of(nodes["cedar"])
    for node in (moved, nodes["ash"], nodes["birch"]):
        node.kill()
    waiting = birch.join(*listen).says("joined/1 resumes it")
    assert "listening on" not in waiting.output
    # This command has had the directory before, and needs nobody's word.
    assert id_of(cedar.join(*listen).ready()) == id_of(nodes["cedar"])
    assert id_of(waiting.ready()) == id_of(nodes["birch"])
    eventually(lambda: birch.live_voters() == {"birch", "cedar"}, waiting)


@pytest.mark.parametrize("fault", ["full", "read-only"])
def test_without_a_writable_home_a_node_is_a_worker_and_a_voter_does_not_run(lab: Lab, fault: str) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    birch, elm = lab.machines[1], lab.machine("elm")
    make_read_only = f"mount -o remount,bind,ro {lab.home}"
    fill = f"mount -t tmpfs -o size=32k home {lab.home}; cp -a {elm.files}/. {lab.home}; "
    fill += f"cat /dev/zero > {lab.home}/big || true"
    elm.sh(fill if fault == "full" else make_read_only)
    assert elm.join().says("only as a worker").line_with(" is ready").startswith("worker ")
    nodes["birch"].kill()
    birch.sh(make_read_only)
    assert "has a vote" in birch.join().fails()
