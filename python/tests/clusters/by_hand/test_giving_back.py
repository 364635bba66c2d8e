"""`retire` leaves a leader, other ways to stop keep the voters, and a clean stop logs no warning."""

from __future__ import annotations

import pytest
from machines import FIRST, WITH_PYTHON, Lab, Machine, Process, eventually

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]


def retire(machine: Machine, *names: str, address: str = FIRST) -> Process:
    return machine.starling("retire", *names, "--join", address)


def voters(machine: Machine) -> set[str]:
    return {voter["name"] for voter in machine.status()["voters"]}


def warnings_of(node: Process) -> list[str]:
    return [line for line in node.output.splitlines() if " WARN " in line or " ERROR " in line or "warning:" in line]


def test_a_vote_is_handed_over_and_then_the_voters_shrink(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar", "elm")
    ash = lab.machines[0]
    for name, remaining in [("birch", {"ash", "cedar", "elm"}), ("elm", {"ash"}), ("cedar", {"ash"}), ("ash", None)]:
        assert retire(ash, name).succeeds().startswith(f"{name} left; ")
        nodes[name].succeeds()
        assert remaining is None or ash.live_voters() == remaining
    assert [warnings_of(node) for node in nodes.values()] == [[]] * 4


def test_the_leader_and_a_voter_are_retired_together_while_a_task_runs(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar", options=WITH_PYTHON)
    ash, _, cedar = lab.machines
    program = """
        import os, time
        def wait_for_file():
            print("the task runs")
            while not os.path.exists("go"):
                time.sleep(0.05)
            return "finished"
        print(client.submit(wait_for_file, workers="ash", allow_other_workers=True).result())
    """
    client = cedar.python(program)
    eventually(lambda: any("the task runs" in node.output for node in nodes.values()), client)
    command = retire(cedar, "ash", "birch")
    eventually(lambda: cedar.status().get("leader") == "cedar" and voters(cedar) == {"cedar"}, command)
    for machine in lab.machines:
        machine.write("go", "")
    command.succeeds()
    assert "finished" in client.succeeds()
    assert [nodes["ash"].exit_code(), nodes["birch"].exit_code(), cedar.live_voters()] == [0, 0, {"cedar"}]
    # The retired nodes may come back.
    again = lab.usual_command(ash).ready()
    eventually(lambda: ash.live_voters() == {"cedar"}, again)


def test_a_voter_is_retired_while_another_is_dead(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    ash = lab.machines[0]
    nodes["cedar"].kill()
    retire(ash, "birch").succeeds()
    assert (nodes["birch"].exit_code(), ash.live_voters()) == (0, {"ash"})


def test_the_only_node_that_may_lead_is_retired_only_with_all_others(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    first, worker = lab.usual_command(ash).ready(), birch.join("--role", "worker", "--death-timeout", "2min").ready()
    assert "no other leader-eligible node" in retire(birch, "ash").fails()
    assert ash.live_voters() == {"ash"}
    retire(birch, "ash", "birch").succeeds()
    assert [first.exit_code(), worker.exit_code()] == [0, 0]


def test_the_last_worker_leaves_together_with_its_scheduler(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    nodes = [ash.starling("--role", "scheduler").ready(), ash.join().ready(), birch.join().ready()]
    retire(birch, "birch").succeeds()
    nodes[2].succeeds()
    # The name is that of the scheduler too.
    _, scheduler_id = retire(birch, "ash").fails().split("together with each scheduler: ")
    retire(birch, "ash", scheduler_id.strip()).succeeds()
    assert [(node.exit_code(), warnings_of(node)) for node in nodes] == [(0, [])] * 3


def test_retiring_all_nodes_keeps_the_votes(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar")
    _, birch, cedar = lab.machines
    retire(birch, *nodes).succeeds()
    assert [(node.exit_code(), warnings_of(node)) for node in nodes.values()] == [(0, [])] * 3
    again = [birch.join(), cedar.join()]
    eventually(lambda: birch.live_voters() == {"birch", "cedar"}, *again)


def test_a_signal_and_a_lifetime_keep_the_voters(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar", options=WITH_PYTHON)
    ash, birch, _ = lab.machines
    nodes["birch"].stop()
    assert voters(ash) == set(nodes)
    assert "lifetime" in birch.join("--lifetime", "5s").succeeds()
    assert voters(ash) == set(nodes)
    nodes["cedar"].stop()
    assert voters(ash) == set(nodes)
    nodes["ash"].stop()
    assert [warnings_of(node) for node in nodes.values()] == [[]] * 3


def test_a_scheduler_and_its_workers_stop_without_warnings(lab: Lab) -> None:
    ash, birch, cedar = lab.add("ash", "birch", "cedar")
    scheduler = ash.starling("--role", "scheduler").ready()
    early, late = birch.join(*WITH_PYTHON).ready(), cedar.join(*WITH_PYTHON).ready()
    ash.python("client.publish_dataset(parts=client.map(abs, range(9))); starling.Lock('a').acquire()").succeeds()
    early.stop()
    scheduler.says("worker left").stop()
    late.says("the link to the scheduler is closed").stop()
    assert [warnings_of(node) for node in (scheduler, early, late)] == [[]] * 3


def test_a_leader_stops_without_warnings(lab: Lab) -> None:
    nodes = lab.start_voters("ash", "birch", "cedar", options=WITH_PYTHON)
    birch = lab.machines[1]
    birch.python("client.gather(client.map(abs, range(9)))").succeeds()
    nodes["ash"].stop()
    eventually(lambda: birch.live_voters() == {"birch", "cedar"}, *nodes.values())
    assert [warnings_of(node) for node in nodes.values()] == [[]] * 3


def test_a_killed_worker_is_a_warning(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    scheduler = ash.starling("--role", "scheduler").ready()
    birch.join().ready().kill()
    assert " WARN " in scheduler.line_with("worker lost")
