"""A process that repeats a set-up destroys no results, and runs no dependent task if the repetition fails."""

import io
import logging
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS, until

from starling import Client, StarlingError, WorkerPlugin, get_client, get_worker

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def module_client():
    with Client(n_workers=1, threads_per_worker=2, set_as_default=False) as client:
        yield client


@pytest.fixture
def client(module_client):
    yield module_client
    module_client.restart()


@pytest.fixture
def out(tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out/stale").touch()
    return tmp_path / "out"


def replace_processes(client):
    client._session.rpc("retire_processes")


def units():
    return os.environ.get("UNITS")


def call(client, function, *args, **options):
    return client.submit(function, *args, pure=False, **options).result(TIMEOUT_SECONDS)


def empty_folder(out):
    shutil.rmtree(out)
    out.mkdir()
    with open(out.parent / "executions", "a") as file:
        file.write("x")


def empty_folder_and_set_units(out):
    empty_folder(out)
    os.environ["UNITS"] = "metric"


def read_units(path):
    os.environ["UNITS"] = path.read_text()


def listen(port):
    get_worker().server = socket.create_server(("127.0.0.1", port))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


class Calling(WorkerPlugin):
    name = "calling"

    def __init__(self, function, argument):
        self.function, self.argument = function, argument

    def setup(self, worker):
        self.function(self.argument)


def test_a_clean_up_runs_once_for_each_call(client, out):
    for count in (1, 2):
        client.run(empty_folder, out)
        assert not os.listdir(out)
        call(client, (out / "result").touch)
        replace_processes(client)
        assert call(client, os.listdir, out) == ["result"]
        assert (out.parent / "executions").read_text() == "x" * count


@pytest.mark.parametrize("by", ["run", "plugin"])
def test_a_set_up_that_also_cleans_reaches_new_processes_and_spares_results(client, out, by):
    if by == "run":
        client.run(empty_folder_and_set_units, out)
    else:
        client.register_plugin(Calling(empty_folder_and_set_units, out))
    call(client, (out / "result").touch)
    replace_processes(client)
    assert (call(client, units), os.listdir(out)) == ("metric", ["result"])
    if by == "plugin":
        client.unregister_worker_plugin("calling")


def test_all_processes_write_to_a_log_that_a_run_has_opened(client, tmp_path):
    client.run(lambda: logging.getLogger("job").addHandler(logging.FileHandler(tmp_path / "log", "w")))
    for line in ("first", "second", "third"):
        call(client, logging.getLogger("job").error, line)
        replace_processes(client)
    assert (tmp_path / "log").read_text().split() == ["first", "second", "third"]


def test_each_process_overwrites_the_file_that_is_named_after_it(client, tmp_path):
    for text in ("first", "second"):
        client.run(lambda text: (tmp_path / f"state-{os.getpid()}.txt").write_text(text), text)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["second"] * 2


def test_tasks_run_after_the_folder_of_a_run_was_deleted(client, tmp_path, out):
    client.run(os.chdir, out)
    shutil.rmtree(out)
    client.run(os.chdir, tmp_path)
    replace_processes(client)
    assert call(client, os.getcwd) == str(tmp_path)


def test_a_run_that_cannot_be_repeated_raises_at_once_and_is_forgotten(client):
    with pytest.raises(StarlingError, match=r"client.run\(listen\).*OSError.*run_once"):
        client.run(listen, free_port())
    replace_processes(client)
    assert client.gather(client.map(abs, range(-20, 0))) == list(range(20, 0, -1))


def test_a_plugin_that_cannot_be_repeated_raises_at_once_and_is_unregistered(client):
    with pytest.raises(StarlingError, match=r"plugin 'calling'.*OSError.*NannyPlugin"):
        client.register_plugin(Calling(listen, free_port()))
    assert call(client, lambda: list(get_worker().plugins)) == []


def test_a_failed_repetition_fails_only_its_clients_tasks_until_the_cause_has_passed(client, tmp_path):
    (path := tmp_path / "units").write_text("metric")
    client.run(read_units, path)
    path.unlink()
    replace_processes(client)
    for options in ({}, {"actor": True}):
        with pytest.raises(StarlingError, match=r"client.run\(read_units\).*FileNotFoundError.*run_once"):
            call(client, list, **options)
    with Client(client.cluster.scheduler_address, set_as_default=False) as other:
        assert call(other, lambda: get_client().submit(units).result()) is None
    path.write_text("imperial")
    until(lambda: client.submit(units, pure=False).exception(TIMEOUT_SECONDS) is None)
    assert call(client, units) == "imperial"


def test_a_lasting_failure_does_not_start_a_process_for_each_task(client, tmp_path):
    def count_and_read_units():
        with open(tmp_path / "executions", "a") as file:
            file.write("x")
        read_units(path)

    (path := tmp_path / "units").write_text("metric")
    client.run(count_and_read_units)
    path.unlink()
    replace_processes(client)
    futures = client.map(abs, range(200))
    assert all(isinstance(future.exception(TIMEOUT_SECONDS), StarlingError) for future in futures)
    assert len((tmp_path / "executions").read_text()) < 50


connection = None


def connect():
    global connection
    connection = get_worker().connection = io.StringIO()


def close_connection():
    global connection
    connection.close()
    connection = None


def delete_connection(dask_worker):
    del dask_worker.connection


@pytest.mark.parametrize(
    "clean_up", [lambda dask_worker: dask_worker.connection.close(), delete_connection, close_connection]
)
def test_cleaning_up_what_tasks_have_left_fails_no_later_task(clean_up):
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        call(client, connect)
        client.run(clean_up)
        assert call(client, list, "ab", actor=True).pop().result(TIMEOUT_SECONDS) == "b"
        replace_processes(client)
        assert call(client, abs, -1) == 1


def test_a_set_up_that_needs_what_tasks_have_left_is_not_skipped():
    def set_units(dask_worker):
        os.environ["UNITS"] = dask_worker.connection.getvalue()

    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        call(client, connect)
        client.run(set_units)
        replace_processes(client)
        with pytest.raises(StarlingError, match=r"set_units.*AttributeError"):
            call(client, units)


def set_log_level(path):
    logging.getLogger("job").setLevel(len(path.read_text()))
    return "ok"


def configure_dask(path):
    import dask

    dask.config.set(units=path.read_text())
    return path.name


@pytest.mark.parametrize("set_up", [set_log_level, configure_dask])
def test_tasks_depend_on_a_run_that_returns_a_value_and_changes_a_library(client, tmp_path, set_up):
    (path := tmp_path / "units").write_text("metric")
    client.run(set_up, path)
    path.unlink()
    replace_processes(client)
    with pytest.raises(StarlingError, match=rf"{set_up.__name__}.*FileNotFoundError"):
        call(client, abs, -1)


def test_tasks_do_not_depend_on_a_run_that_has_set_nothing_up(client, tmp_path):
    (path := tmp_path / "units").write_text("metric")
    client.register_plugin(Calling(abs, 1))
    client.run(path.read_text)
    client.run(lambda: subprocess.check_output(["cat", path]))
    client.run(lambda dask_worker: setattr(dask_worker.plugins["calling"], "argument", 2))
    client.unregister_worker_plugin("calling")
    path.unlink()
    replace_processes(client)
    assert call(client, abs, -1) == 1


def start_later_worker(nodes, client):
    nodes.start_worker("later")
    client.wait_for_workers(2, TIMEOUT_SECONDS)


def test_a_later_worker_does_not_clean_up_after_tasks(nodes, out):
    nodes.start_worker("first")
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.register_plugin(Calling(empty_folder_and_set_units, out))
        call(client, (out / "result").touch)
        start_later_worker(nodes, client)
        assert (call(client, units, workers="later"), os.listdir(out)) == ("metric", ["result"])


def test_a_plugin_that_fails_on_a_later_worker_fails_its_clients_tasks_and_subtasks(nodes, tmp_path):
    def ask_later_worker():
        return get_client().submit(units, workers="later", pure=False).result()

    def read_units_of_worker(folder):
        read_units(folder / f"{get_worker().name}.units")

    # The file stays, since the first worker may start another process at any time.
    (tmp_path / "first.units").write_text("metric")
    nodes.start_worker("first")
    with nodes.client() as client, nodes.client() as other:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.register_plugin(Calling(read_units_of_worker, tmp_path))
        start_later_worker(nodes, client)
        for function, worker in ((units, "later"), (ask_later_worker, "first")):
            with pytest.raises(StarlingError, match=r"plugin 'calling' has failed on later.*FileNotFoundError"):
                call(client, function, workers=worker)
            assert call(other, function, workers=worker) is None
        client.unregister_worker_plugin("calling")
        assert call(client, units, workers="later") is None


@pytest.mark.parametrize("processes", [False, True])
def test_tasks_fail_with_the_error_of_a_preload(processes):
    preload = "raise KeyError('no licence')"
    options = {"n_workers": 1, "threads_per_worker": 1, "set_as_default": False}
    fails = pytest.raises(StarlingError, match=r"preload .* has failed.*no licence")
    with Client(preload=preload, processes=processes, **options) as client, fails:
        call(client, abs, -1)


SCRIPT = """
import logging, os, pathlib, shutil
from starling import Client

os.environ["UNITS"] = pathlib.Path("units").read_text()
shutil.rmtree("out", ignore_errors=True)
os.mkdir("out")
pathlib.Path("out/report").write_text("header ")
logging.basicConfig(filename="log", filemode="w", format="%(message)s")

def add_row(row):
    logging.error(row)
    with open("out/report", "a") as file:
        file.write(f"{row} ")

if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=1) as client:
        for row in ("first", "second"):
            client.submit(add_row, row).result()
            client.restart()
        os.remove("units")
        client.restart()
        print(client.submit(add_row, "third").exception())
"""


def test_the_top_level_of_the_script_spares_results_and_its_failure_fails_tasks(tmp_path: Path):
    (tmp_path / "main.py").write_text(SCRIPT)
    (tmp_path / "units").write_text("metric")
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    printed = subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path, env=environment, text=True)
    assert "the top level of" in printed
    assert "FileNotFoundError" in printed
    assert (tmp_path / "out/report").read_text().split() == ["header", "first", "second"]
    assert [line for line in (tmp_path / "log").read_text().splitlines() if " " not in line] == ["first", "second"]
