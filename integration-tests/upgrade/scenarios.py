"""Replaces the nodes of clusters one by one, while a client of each build stays connected and computes.

`check` runs this: `scenarios.py PROTOCOL OLD_PROGRAM OLD_PACKAGE OLD_SERVICE NEW_PROGRAM NEW_PACKAGE NEW_SERVICE`.
"""

import json
import re
import subprocess
import sys
import time
from dataclasses import replace

from processes import TIMEOUT_SECONDS, Build, Cluster, ServiceProcess, TaskProcess, wait_for


def upgrade(cluster, name, new):
    """Replaces a node, and has both clients use it together with each worker."""
    node = cluster.nodes[name]
    node.stop()
    node.start(new)
    wait_for("leader with all voters", lambda: is_whole(cluster, new))
    workers = sorted(cluster.workers(), key=lambda worker: worker != name)
    for client in cluster.clients:
        client.ask("exchange", *workers)
        client.ask("converted", workers[0])
    for each in cluster.nodes.values():
        each.check()


def is_whole(cluster, build, services=0):
    status = json.loads(cluster.command(build, "status", "--output", "json") or "{}")
    voters = sum(node.role != "worker" for node in cluster.nodes.values())
    live = sum(voter["is_live"] for voter in status.get("voters", ()))
    return status.get("leader") and live == voters and len(status["members"]) == len(cluster.nodes) + services


def assert_reports_arrive(cluster, build):
    """The shares of jobs and the demand for workers."""
    if build.has_command("top"):
        assert cluster.command(build, "top", "--lines", "1")
    scaled = cluster.home / f"scaled-{build.protocol}"
    options = ["--join", cluster.address, "--minimum", "1", "--up", f"touch {scaled}", "--down", "true"]
    process, _ = cluster.spawn("autoscale", build, [build.program, "autoscale", *options])
    wait_for("decision of the autoscaler", scaled.exists)
    process.kill()


def assert_doctor_names_protocols(cluster, old, new):
    findings = cluster.command(new, "doctor")
    for build, end in ((old, ";"), (new, ":")):
        names = sorted(name for name, node in cluster.nodes.items() if node.build == build)
        assert f"protocol {build.protocol} on {', '.join(names)}{end}" in findings, findings
    # The other findings depend on the machine.
    wrong = {line.split()[1] for line in findings.splitlines() if line.startswith("WRONG")}
    assert not wrong & {"cluster", "protocols", "tasks", "versions", "workers"}, findings


def start_relayed_workers(cluster, build):
    """Two workers that nobody can dial. They reach each other, and clients reach them, through a relay."""
    for name in ("relayed-1", "relayed-2"):
        cluster.start_node(name, build, "worker", listens=False, is_remote=True)


def assert_client_works_with_nodes(cluster, client, nodes):
    """All nodes have the other build than the client."""
    cluster.start_node("scheduler", nodes, "scheduler")
    cluster.start_node("local", nodes, "worker")
    cluster.start_node("remote", nodes, "worker", is_remote=True)
    process = cluster.connect(client)
    process.ask("exchange", "local", "remote")
    process.ask("converted", "remote")
    process.ask("shared")
    assert is_whole(cluster, client)


def a_new_client_uses_old_nodes(cluster, old, new):
    assert_client_works_with_nodes(cluster, client=new, nodes=old)


def an_old_client_uses_new_nodes(cluster, old, new):
    assert_client_works_with_nodes(cluster, client=old, nodes=new)


def workers_then_the_pinned_scheduler(cluster, old, new):
    cluster.start_node("scheduler", old, "scheduler")
    cluster.start_node("local", old, "worker")
    cluster.start_node("remote", old, "worker", is_remote=True)
    start_relayed_workers(cluster, old)
    cluster.connect(old)
    client = cluster.connect(new)
    upgrade(cluster, "relayed-1", new)
    upgrade(cluster, "local", new)
    assert_doctor_names_protocols(cluster, old, new)
    upgrade(cluster, "remote", new)
    upgrade(cluster, "relayed-2", new)
    if new.has_command("sql"):
        # The workers have the tasks of SQL, even if the scheduler lacks them.
        answer = client.ask("sql")
        assert answer == 6, answer
    assert_reports_arrive(cluster, new)
    upgrade(cluster, "scheduler", new)
    if new.has_command("sql"):
        answer = client.ask("sql")
        assert answer == 6, answer


def three_voters_then_the_workers(cluster, old, new):
    voters = ["voter-1", "voter-2", "voter-3"]
    for name in voters:
        cluster.start_node(name, old, "auto", is_remote=name == "voter-3")
    wait_for("three voters", lambda: is_whole(cluster, old))
    start_relayed_workers(cluster, old)
    cluster.connect(old)
    cluster.connect(new)
    for name in [*voters, "relayed-1"]:
        upgrade(cluster, name, new)
    assert_doctor_names_protocols(cluster, old, new)
    upgrade(cluster, "relayed-2", new)


def entities_change_while_their_voters_and_hosts_are_replaced(cluster, old, new):
    def replace_voter(name, build):
        cluster.nodes[name].stop()
        cluster.nodes[name].start(build)
        wait_for("leader with all voters", lambda: is_whole(cluster, new, len(hosts)))
        for host in hosts.values():
            host.ask()

    def replace_host(name):
        acknowledged = hosts[name].finish()
        hosts[name] = ServiceProcess(cluster, name, new)
        assert hosts[name].stored == acknowledged

    for name in ["voter-1", "voter-2", "voter-3"]:
        cluster.start_node(name, old, "scheduler")
    wait_for("three voters", lambda: is_whole(cluster, old))
    hosts = {name: ServiceProcess(cluster, name, old) for name in ["host-1", "host-2"]}
    wait_for("stored tables", lambda: len(list(cluster.home.glob("voter-*/quorum/snapshot"))) == 3)
    replace_host("host-1")
    for name, build in [("voter-2", new), ("voter-2", old), ("voter-1", new), ("voter-3", new), ("voter-2", new)]:
        replace_voter(name, build)
    # The hosts still have different builds, and one fails if its value is refused.
    for host in hosts.values():
        host.ask("names")
    replace_host("host-2")
    # A backup verifies every row.
    assert cluster.command(new, "entities", "backup", str(cluster.home / "backup")).startswith("wrote")
    cluster.clients.extend(hosts.values())


def a_program_with_rust_tasks_computes_under_either_leader(cluster, old, new):
    cluster.start_node("scheduler", old, "scheduler")
    cluster.start_node("local", old, "worker")
    program = TaskProcess(cluster, "program", new)
    program.ask()
    for name in ["scheduler", "local"]:
        cluster.nodes[name].stop()
        cluster.nodes[name].start(new)
        wait_for("leader with all workers", lambda: is_whole(cluster, new, 1))
        program.ask()
    cluster.clients.append(program)


def tickets_are_bound_once_every_node_is_upgraded(cluster, old, new):
    def issue(role):
        return cluster.command(new, "ticket", "--role", role).strip()

    def is_readable_by_old(ticket):
        command = [old.program, "status", "--join", ticket]
        environment = {"HOME": str(cluster.home / "guest")}
        return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0

    cluster.start_node("scheduler", new, "scheduler")
    cluster.start_node("upgraded", new, "worker")
    cluster.start_node("late", old, "worker")
    for joined in ("upgraded", "late", "scheduler"):
        cluster.address = cluster.nodes[joined].address
        unbound = issue("client")
        assert is_readable_by_old(unbound), f"a ticket from {joined} is bound too early"
    cluster.nodes["late"].stop()
    cluster.nodes["late"].start(new)
    assert is_readable_by_old(unbound)
    assert not is_readable_by_old(issue("client"))

    # A client of the old release cannot verify this worker, and reaches it through a relay.
    ticket, secret = issue("worker"), cluster.secret
    cluster.secret = ticket
    cluster.start_node("guest", new, "worker")
    cluster.secret = secret
    cluster.connect(old).ask("exchange", "guest", "late")


def a_new_feature_waits_for_the_upgrade_and_then_shuts_old_nodes_out(cluster, old, new):
    def assert_fails(reason, *command):
        process, log = cluster.spawn("refused", old, command, stdin=subprocess.DEVNULL)
        assert process.wait(TIMEOUT_SECONDS) != 0
        assert reason in log.read_text(), log.read_text()

    cluster.start_node("scheduler", new, "scheduler")
    cluster.start_node("late", old, "worker")
    program = TaskProcess(cluster, "program", new)
    answer = program.ask("key")
    assert "idempotency keys cannot be used while node late runs" in answer, answer
    cluster.nodes["late"].stop()
    cluster.nodes["late"].start(new)
    wait_for("answer to the call with a key", lambda: program.ask("key") == "7")
    program.finish()

    refusal = f"it speaks protocol version {new.protocol}"
    for node in cluster.nodes.values():
        assert_fails(refusal, old.program, "--role", "worker", "--no-listen", "--join", node.address)
        assert_fails("Version", old.service, "host", node.address)
        assert "is refused, since the cluster uses features of a later release" in cluster.log(node.name, new)
    assert_fails("entities use features", old.program, "entities", "backup", "backup", "--join", cluster.address)
    cluster.connect(old).ask("exchange", "late")
    assert cluster.clients.pop().finish()

    cluster.nodes["scheduler"].stop()
    options = ["--role", "scheduler", "--listen", "127.0.0.1:0", "--data-dir", "scheduler"]
    assert_fails("another version of the program wrote it", old.program, *options)


def a_task_that_the_worker_lacks_fails_with_its_name(cluster, old, new):
    cluster.start_node("scheduler", new, "scheduler")
    cluster.start_node("local", old, "worker")
    client = cluster.connect(new)
    if new.has_command("sql") and not old.has_command("sql"):
        answer = str(client.ask("sql"))
        assert re.search(r"task starling_\w+::.* is not in the nodes' program", answer), answer
    elif new.has_command("sql"):
        answer = client.ask("sql")
        assert answer == 6, answer
    assert_reports_arrive(cluster, old)
    cluster.connect(old).ask("converted", "local")
    upgrade(cluster, "local", new)


def a_scheduler_is_downgraded_on_its_data_directory(cluster, old, new):
    cluster.start_node("scheduler", new, "scheduler")
    cluster.start_node("local", new, "worker")
    cluster.connect(new).ask("fire", "gate", "fired")
    wait_for("entry", lambda: any(b"touch_after" in log.read_bytes() for log in cluster.home.glob("scheduler/**/log")))
    cluster.nodes["scheduler"].stop()
    cluster.nodes["scheduler"].start(old)
    wait_for("leader", lambda: is_whole(cluster, old))
    (cluster.home / "gate").touch()
    wait_for("end of the fired task", (cluster.home / "fired").exists)


def collections_run_on_workers_with_the_other_package(cluster, old, new):
    # The previous program is built without SQL, which the engine for data frames needs. Only the packages differ here.
    old = replace(old, program=new.program)
    cluster.start_node("scheduler", new, "scheduler")
    cluster.start_node("local", old, "worker")
    cluster.run_client(new, "dask_client.py")
    cluster.nodes["local"].stop()
    cluster.nodes["local"].start(new)
    cluster.run_client(old, "dask_client.py")


def main():
    protocol = int(sys.argv[1])
    old, new = Build(protocol - 1, *sys.argv[2:5]), Build(protocol, *sys.argv[5:8])
    for scenario in (
        a_new_client_uses_old_nodes,
        an_old_client_uses_new_nodes,
        workers_then_the_pinned_scheduler,
        three_voters_then_the_workers,
        entities_change_while_their_voters_and_hosts_are_replaced,
        a_program_with_rust_tasks_computes_under_either_leader,
        tickets_are_bound_once_every_node_is_upgraded,
        a_new_feature_waits_for_the_upgrade_and_then_shuts_old_nodes_out,
        a_task_that_the_worker_lacks_fails_with_its_name,
        a_scheduler_is_downgraded_on_its_data_directory,
        collections_run_on_workers_with_the_other_package,
    ):
        begun = time.monotonic()
        with Cluster() as cluster:
            scenario(cluster, old, new)
            rounds = [client.finish() for client in cluster.clients]
            assert all(rounds), "a client has computed nothing"
        print(f"ok {scenario.__name__}: {time.monotonic() - begun:.0f} s, rounds of the clients: {rounds}", flush=True)


if __name__ == "__main__":
    main()
