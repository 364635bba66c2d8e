"""New processes see what `client.run` or a plugin has changed in the environment or the packages."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from starling import Client, WorkerPlugin

pytestmark = [pytest.mark.linux_only, pytest.mark.slow]

LIBRARY = "import os\nfrom library.details import VERSION\nMODE = os.environ.get('LIBRARY_MODE')\n"


@pytest.fixture
def library(tmp_path, monkeypatch):
    folder = tmp_path / "packages" / "library"
    folder.mkdir(parents=True)
    (folder / "__init__.py").write_text(LIBRARY)
    (folder / "details.py").write_text("VERSION = 1")
    monkeypatch.syspath_prepend(folder.parent)
    return folder


@pytest.fixture
def client(library):
    options = {"n_workers": 1, "threads_per_worker": 2, "dashboard_address": None, "set_as_default": False}
    with Client(env={"STARLING_IMPORTS": "library"}, **options) as client:
        yield client


def describe():
    library = __import__("library")
    return {
        "mode": library.MODE,
        "version": library.VERSION,
        "is_forked": "--fork-server" in psutil.Process().cmdline(),
    }


def in_new_process(client):
    """An actor always gets one."""

    class Describer:
        def describe(self):
            return describe()

    return client.submit(Describer, actor=True, pure=False).result().describe().result()


def set_mode():
    os.environ["LIBRARY_MODE"] = "fast"


class SetsMode(WorkerPlugin):
    def __init__(self, teardown_file):
        self.teardown_file = teardown_file

    def setup(self, worker):
        set_mode()

    def teardown(self, worker):
        self.teardown_file.touch()


def test_a_variable_from_client_run_is_there_when_a_new_process_imports(client):
    client.run(set_mode)
    assert in_new_process(client)["mode"] == "fast"


def test_a_variable_from_a_plugin_is_there_when_a_new_process_imports(client, tmp_path):
    client.register_plugin(SetsMode(tmp_path / "torn-down"))
    assert in_new_process(client)["mode"] == "fast"


def test_a_changed_submodule_is_imported_again(client, library):
    client.run(Path.write_text, library / "details.py", "VERSION = 22")
    assert in_new_process(client)["version"] == 22


def test_a_package_earlier_in_the_path_takes_over(client, tmp_path):
    (tmp_path / "library.py").write_text("MODE, VERSION = None, 22")
    client.run(lambda: sys.path.insert(0, str(tmp_path)))
    assert in_new_process(client)["version"] == 22


def test_an_upgrade_without_any_setup_call_is_noticed(client, library):
    assert in_new_process(client) == {"mode": None, "version": 1, "is_forked": True}
    (library / "details.py").write_text("VERSION = 22")
    (library.parent / "library-22.dist-info").mkdir()
    assert in_new_process(client)["version"] == 22


def test_other_calls_and_files_leave_the_forking_on(client, library):
    client.run(lambda dask_worker: setattr(dask_worker, "cache", {}))
    client.run(Path.write_text, library.parent / "output.csv", "a,b")
    client.register_plugin(WorkerPlugin())
    client.submit(set_mode).result()
    assert in_new_process(client) == {"mode": None, "version": 1, "is_forked": True}


def test_a_fork_that_has_run_a_task_stays(client):
    process = psutil.Process(client.submit(os.getpid).result())
    client.run(set_mode)
    assert process.status() != psutil.STATUS_ZOMBIE


def test_a_fork_with_a_subprocess_stays(client):
    def start_service():
        set_mode()
        sys.service = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        return sys.service.pid

    [service] = client.run(start_service).values()
    assert psutil.Process(service).status() != psutil.STATUS_ZOMBIE


def test_the_forks_that_ran_the_call_are_replaced_before_their_first_task(client):
    [first_process] = client.run(lambda: set_mode() or os.getpid()).values()
    assert client.submit(describe).result() == {"mode": "fast", "version": 1, "is_forked": False}
    assert first_process not in client.run_once(os.getpid).values()


def test_a_fork_keeps_what_a_single_call_has_made(client):
    [process] = client.run_once(os.getpid).values()
    client.run(set_mode)
    assert in_new_process(client)["mode"] == "fast"
    assert psutil.Process(process).status() != psutil.STATUS_ZOMBIE


def test_a_replaced_fork_does_not_tear_its_plugin_down(client, tmp_path):
    client.register_plugin(SetsMode(tmp_path / "torn-down"))
    assert client.submit(describe).result()["mode"] == "fast"
    assert not (tmp_path / "torn-down").exists()
