"""What a platform and its tasks see of a takeover. `deploy/check/takeover platform` runs this."""

import asyncio
import contextlib
import itertools
import json
import os
import select
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time

import cloudpickle
import dask
import distributed
import pytest
from dask_hosts import slowly_until, worker_names
from sql.mock_clouds import S3
from waiting import TIMEOUT_SECONDS

import starling
from starling import Client
from starling._clusters.takeover.agents.comms import first_of

cloudpickle.register_pickle_by_value(sys.modules[__name__])


class SlowLogin(distributed.WorkerPlugin):
    def __init__(self, token, seconds=0):
        self.token, self.seconds = token, seconds

    async def setup(self, worker):
        await asyncio.sleep(self.seconds)
        os.environ["LOGIN_TOKEN"] = self.token


def empty_cluster():
    return distributed.LocalCluster(n_workers=0, threads_per_worker=1, dashboard_address="127.0.0.1:0")


@pytest.fixture(scope="class")
def cluster():
    with empty_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="class")
def platform(cluster):
    with distributed.Client(cluster, set_as_default=False) as client:
        yield client


@pytest.fixture(scope="class")
def client(cluster):
    with Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS, set_as_default=False) as client:
        yield client


def target_of(cluster):
    return cluster.sync(cluster.scheduler_comm.adaptive_target)


def our_clients(cluster):
    return [name for name in list(cluster.scheduler.clients) if name.startswith("Client-starling-")]


def idle_seconds(platform):
    since = platform.sync(platform.scheduler.check_idle)
    return time.time() - since if since else 0


@contextlib.contextmanager
def proxy_without_half_close(port):
    """Yields the address of a proxy that ends both directions when one ends."""

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            time.sleep(0.2)
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as upstream:
                other_end = {self.request: upstream, upstream: self.request}
                while True:
                    (source, *_), _, _ = select.select(other_end, [], [])
                    data = source.recv(1 << 16)
                    if not data:
                        return
                    other_end[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"tcp://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


class TestOneTakeover:
    """The tests build on each other."""

    def test_the_scheduler_sees_a_client_with_heartbeats(self, client, cluster):
        slowly_until(lambda: our_clients(cluster))
        (name,) = our_clients(cluster)
        first = cluster.scheduler.clients[name].last_seen
        slowly_until(lambda: cluster.scheduler.clients[name].last_seen > first)

    def test_a_backlog_without_workers_asks_for_as_many_as_in_dask(self, client, platform, cluster):
        for submitter in (platform, client):
            backlog = submitter.map(time.sleep, [60] * 200, pure=False)
            slowly_until(lambda: target_of(cluster) == 20)
            submitter.cancel(backlog)
            slowly_until(lambda: target_of(cluster) == 0)

    def test_tasks_wait_for_the_plugins_of_a_new_worker(self, client, platform, cluster, capfd):
        platform.register_plugin(SlowLogin("first", seconds=8), name="login")
        token = client.submit(os.getenv, "LOGIN_TOKEN", pure=False)
        cluster.scale(1)
        assert token.result(TIMEOUT_SECONDS) == "first"
        assert capfd.readouterr() == ("", "")

    def test_new_and_running_tasks_get_renewed_variables(self, client, platform):
        def wait_for_logout():
            starling.Event("waits").set()
            while "LOGIN_TOKEN" in os.environ:
                time.sleep(0.1)

        platform.register_plugin(SlowLogin("second"), name="login")
        assert client.submit(os.getenv, "LOGIN_TOKEN", pure=False).result() == "second"
        running = client.submit(wait_for_logout)
        assert starling.Event("waits", client=client).wait(TIMEOUT_SECONDS)
        platform.run(lambda: os.environ.pop("LOGIN_TOKEN"))
        running.result(TIMEOUT_SECONDS)

    def test_the_address_of_dasks_worker_selects_its_node(self, client, cluster):
        (address,) = cluster.scheduler.workers
        assert client.submit(abs, -7, workers=[address]).result(TIMEOUT_SECONDS) == 7
        assert client.scatter(8, workers=[address]).result(TIMEOUT_SECONDS) == 8
        assert list(client.run(abs, -9, workers=[address]).values()) == [9]

    def test_a_task_that_waits_for_a_suitable_worker_is_activity(self, client, platform):
        slowly_until(lambda: idle_seconds(platform) > 1)
        waiting = client.submit(abs, -1, resources={"LICENCE": 1})
        time.sleep(3)
        slowly_until(lambda: idle_seconds(platform) < 1)
        waiting.cancel()
        slowly_until(lambda: idle_seconds(platform) > 1)

    def test_the_address_of_a_new_worker_is_no_prefix_of_an_id(self, client, cluster):
        (node,) = client.scheduler_info()["workers"]
        name = node.rpartition("/")[2][:2]
        cluster.worker_spec[name] = cluster.new_spec
        cluster.sync(cluster._correct_state)
        address = cluster.workers[name].worker_address
        where = client.submit(lambda: starling.get_worker().name, workers=[address])
        assert str(where.result(TIMEOUT_SECONDS)) == name
        cluster.scale(1)
        slowly_until(lambda: len(cluster.scheduler.workers) == 1)

    @pytest.mark.parametrize("remove", [True, False])
    def test_a_retired_worker_that_closes_slowly_starts_no_node(self, client, platform, cluster, remove):
        def delay_teardown(dask_worker):
            agent = dask_worker.plugins["starling"]
            teardown = agent.teardown

            async def late_teardown(worker):
                await asyncio.sleep(5)
                await teardown(worker)

            agent.teardown = late_teardown

        options = ["--name=leaving", "--no-nanny", "--nthreads=1", "--no-dashboard"]
        worker = subprocess.Popen(
            [sys.executable, "-m", "distributed.cli.dask_worker", cluster.scheduler_address, *options]
        )
        try:
            slowly_until(lambda: "leaving" in worker_names(client))
            platform.run(delay_teardown, workers=[cluster.scheduler.aliases["leaving"]])
            nodes = set(client.nthreads())
            platform.retire_workers(names=["leaving"], remove=remove)
            slowly_until(lambda: set(client.nthreads()) - nodes or worker.poll() is not None)
            assert worker.returncode == 0
            slowly_until(lambda: "leaving" not in worker_names(client) + worker_names(platform))
        finally:
            worker.kill()
            worker.wait()

    def test_full_memory_asks_for_twice_the_workers(self, client, cluster, monkeypatch):
        (worker,) = cluster.scheduler.workers.values()
        monkeypatch.setattr(worker, "memory_limit", 10_000_000)
        held = client.submit(os.urandom, 7_000_000)
        slowly_until(lambda: target_of(cluster) == 2)
        del held
        slowly_until(lambda: target_of(cluster) < 2)

    @pytest.mark.parametrize("own_setting", [None, "threads"])
    def test_closing_clients_of_dask_leave_the_default_to_starling(self, client, cluster, own_setting):
        def computes_on_starling():
            return dask.delayed(os.getenv)("STARLING_HOST_VARIABLES").compute() is not None

        with dask.config.set(scheduler=own_setting), distributed.Client(cluster) as earlier:
            with Client(earlier, timeout=TIMEOUT_SECONDS):
                with distributed.Client(cluster):
                    assert not computes_on_starling()
                assert computes_on_starling()
                earlier.close()
                assert computes_on_starling()
                with dask.config.set(scheduler="sync"):
                    assert not computes_on_starling()
            assert dask.config.get("scheduler", None) == own_setting

    @pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
    def test_no_order_of_closing_restores_a_closed_client(self, cluster, order):
        with starling.LocalCluster(n_workers=0) as ours, dask.config.set(scheduler="threads"):
            clients = [Client(ours), distributed.Client(cluster), Client(ours)]
            for index in order:
                clients[index].close()
            assert dask.config.get("scheduler") == "threads"

    def test_the_changed_line_alone_warns_of_the_address_in_the_environment(self, cluster):
        variables = {**os.environ, "DASK_SCHEDULER_ADDRESS": cluster.scheduler_address}
        command = [sys.executable, "-c", "from starling import Client; Client().close()"]
        result = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
        assert "starts a local cluster" in result.stderr

    def test_a_job_waits_for_the_name_of_its_scheduler(self, client, cluster, tmp_path):
        hosts = tmp_path / "hosts"
        hosts.write_text("127.0.0.1 localhost\n")
        code = "import starling; starling.as_distributed(); print(starling.Client().submit(abs, -1).result())"
        script = 'mount --bind "$0" /etc/hosts; (sleep 12; echo 127.0.0.1 service >>"$0") & exec "$@"'
        command = ["unshare", "--mount", "sh", "-ec", script, hosts, sys.executable, "-c", code]
        variables = {**os.environ, "DASK_SCHEDULER_ADDRESS": f"tcp://service:{cluster.scheduler.port}"}
        assert subprocess.check_output(command, env=variables, text=True) == "1\n"

    def test_an_address_behind_a_proxy(self, client, cluster):
        with proxy_without_half_close(cluster.scheduler.port) as address, Client(address) as other:
            assert other.nthreads() == client.nthreads()

    def test_a_notebook_takes_the_address_from_the_environment(self, client, cluster):
        code = """if True:
            import starling
            starling.as_distributed()
            from dask.distributed import Client, as_completed, progress, wait
            futures = Client().map(abs, [-1, -2])
            progress(futures)
            print("\\n", len(wait(futures).done), sum(future.result() for future in as_completed(futures)))
        """
        variables = {**os.environ, "DASK_SCHEDULER_ADDRESS": cluster.scheduler_address}
        result = subprocess.run([sys.executable, "-c", code], env=variables, capture_output=True, text=True)
        assert result.stdout.split()[-2:] == ["2", "3"]
        assert "2 of 2 tasks" in result.stderr

    def test_a_data_set_holds_the_takeover_and_is_no_activity(self, client, platform, cluster, tmp_path):
        future = client.submit(os.urandom, 8)
        value = future.result()
        client.publish_dataset(sample=future)
        time.sleep(1)
        with pytest.warns(RuntimeWarning, match=r"published datasets \['sample'\]"):
            client.close()
        slowly_until(lambda: not our_clients(cluster))
        slowly_until(lambda: idle_seconds(platform) > 2)
        (tmp_path / "scheduler.json").write_text(json.dumps({"address": cluster.scheduler_address}))
        with Client(scheduler_file=tmp_path / "scheduler.json", timeout=TIMEOUT_SECONDS) as later:
            assert later.get_dataset("sample").result() == value
            later.unpublish_dataset("sample")
        slowly_until(lambda: "starling" not in cluster.scheduler.handlers)


def test_a_node_imports_the_clients_modules_once_until_a_variable_changes(monkeypatch):
    class Process:
        def is_forked(self):
            return "wave" in sys.modules

    def is_new_process_forked():
        return client.submit(Process, actor=True, pure=False).result().is_forked().result()

    monkeypatch.delenv("STARLING_IMPORTS")
    with empty_cluster() as cluster, distributed.Client(cluster, set_as_default=False) as platform:
        cluster.scale(1)
        platform.wait_for_workers(1, TIMEOUT_SECONDS)
        monkeypatch.setenv("STARLING_IMPORTS", "wave")
        with Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS, set_as_default=False) as client:
            assert is_new_process_forked()
            platform.register_plugin(SlowLogin("token"))
            assert not is_new_process_forked()


def test_an_idle_timeout_fails_calls_with_its_reason():
    with empty_cluster() as cluster, Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS) as client:
        cluster.scheduler.idle_timeout = 0.5
        slowly_until(lambda: cluster.scheduler.status.name == "closed")
        with pytest.raises(starling.ClusterLost, match=r"was closed \(idle-timeout"):
            client.submit(abs, -1).result(0)
        cluster.scheduler_comm = None


def test_a_shutdown_by_one_client_fails_the_job_of_another():
    with empty_cluster() as cluster, Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS) as client:
        job = client.submit(abs, -1)
        Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS).shutdown()
        with pytest.raises(starling.ClusterLost, match=r"was closed \(shutdown"):
            job.result(TIMEOUT_SECONDS)
        cluster.scheduler_comm = None


def test_a_shutdown_does_not_warn_of_data_sets(recwarn):
    with empty_cluster() as cluster, Client(cluster, timeout=TIMEOUT_SECONDS) as client:
        client.publish_dataset(sample=client.submit(abs, -1))
        client.shutdown()
    assert not [warning for warning in recwarn if "datasets" in str(warning.message)]


def test_a_scheduler_that_starts_with_its_client_and_gets_ctrl_c(tmp_path, monkeypatch):
    # With a secret of its own, the client could wait for a node of Starling instead.
    monkeypatch.setenv("HOME", str(tmp_path))
    secret = tmp_path / ".config/starling/secret"
    secret.parent.mkdir(parents=True)
    secret.touch(0o600)
    secret.write_text(os.urandom(32).hex())
    file = tmp_path / "scheduler.json"
    with pytest.raises(TimeoutError, match="no scheduler has written"):
        Client(scheduler_file=file, timeout=0.2)
    command = [sys.executable, "-m", "dask", "scheduler", "--host=127.0.0.1", "--port=0", f"--scheduler-file={file}"]
    scheduler = subprocess.Popen(command)
    try:
        with Client(scheduler_file=file, timeout=TIMEOUT_SECONDS) as client:
            job = client.submit(abs, -1)
            scheduler.send_signal(signal.SIGINT)
            with pytest.raises(starling.ClusterLost, match="was interrupted"):
                job.result(TIMEOUT_SECONDS)
    finally:
        scheduler.kill()
        scheduler.wait()


def test_a_noexec_mount_is_named_and_the_setting_helps(tmp_path, monkeypatch):
    # The scheduler runs in this process, and finds no installation of this version.
    monkeypatch.setattr(starling, "__version__", "99.0")
    mount = tmp_path / "mount"
    mount.mkdir()
    monkeypatch.setenv("HOME", str(mount))
    monkeypatch.setattr("tempfile.tempdir", str(mount))
    subprocess.run(["mount", "-t", "tmpfs", "-o", "noexec", "none", mount], check=True)
    with empty_cluster() as cluster, pytest.raises(starling.StarlingError, match=f"{mount}, which is mounted noexec"):
        Client(cluster, timeout=TIMEOUT_SECONDS)
    with dask.config.set(temporary_directory=str(tmp_path)), empty_cluster() as cluster:
        Client(cluster, timeout=TIMEOUT_SECONDS).close()


@pytest.mark.full_program
def test_sql_uses_the_keys_that_a_platform_renews(monkeypatch):
    store = S3()
    store.objects["bucket/t.csv"] = b"x\n1\n2\n"

    def new_keys():
        keys = store.new_keys()
        return {
            "AWS_ACCESS_KEY_ID": keys["AccessKeyId"],
            "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
            "AWS_SESSION_TOKEN": keys["SessionToken"],
        }

    def total():
        return client.sql("SELECT sum(x) FROM t", t="s3://bucket/t.csv").to_arrow()[0][0].as_py()

    # The client's own keys stay valid.
    for name, value in {"AWS_ENDPOINT_URL": store.url, **new_keys()}.items():
        monkeypatch.setenv(name, value)
    first, second = new_keys(), new_keys()
    with (
        distributed.LocalCluster(
            n_workers=1, threads_per_worker=1, dashboard_address="127.0.0.1:0", env=first
        ) as cluster,
        distributed.Client(cluster, set_as_default=False) as platform,
        Client(cluster.scheduler_address, timeout=TIMEOUT_SECONDS, set_as_default=False) as client,
    ):
        assert total() == 3
        key_id = first["AWS_ACCESS_KEY_ID"]
        store.keys[key_id] = store.keys[key_id][0], 0
        with pytest.raises(starling.StarlingError, match="ExpiredToken") as caught:
            total()
        assert not any(secret in str(caught.value) for secret in store.secrets)
        platform.run(lambda: os.environ.update(second))
        assert total() == 3


@pytest.mark.parametrize("iterations", range(8))
def test_an_agent_stops_even_while_an_answer_arrives(iterations):
    async def poll():
        for _ in range(4):
            await asyncio.wait_for(asyncio.sleep(0), TIMEOUT_SECONDS)
        await asyncio.Event().wait()

    async def stop():
        for _ in range(iterations):
            await asyncio.sleep(0)
        return "stopped"

    async def run():
        return await asyncio.wait_for(first_of(poll(), stop()), TIMEOUT_SECONDS)

    assert asyncio.run(run()) == "stopped"
