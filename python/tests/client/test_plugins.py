"""Plugins, uploads and preload scripts."""

from __future__ import annotations

import asyncio
import faulthandler
import importlib
import os
import shutil
import signal
import site
import sys
import venv
import zipfile
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, CondaInstall, Environ, NannyPlugin, PipInstall, UploadDirectory, WorkerPlugin, get_worker

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared_client() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=2, set_as_default=False) as client:
        yield client


@pytest.fixture
def client(shared_client: Client) -> Iterator[Client]:
    """A client of one worker with two processes and no plugins."""
    yield shared_client
    for name in call(shared_client, plugin_names):
        shared_client.unregister_worker_plugin(name)


def call(client: Client, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
    return client.submit(function, *args, pure=False, **options).result(TIMEOUT_SECONDS)


def call_in_both_processes(client: Client, function: Callable[..., Any], *args: Any) -> list[Any]:
    """The results of a call in both processes."""

    def meet(token: str) -> Any:
        folder = Path(get_worker().local_directory, token)
        (folder / str(os.getpid())).mkdir(parents=True)
        until(lambda: len(os.listdir(folder)) == 2)
        return function(*args)

    return list(client.gather(client.map(meet, [os.urandom(8).hex()] * 2, pure=False)))


def plugin_names() -> list[str]:
    return list(get_worker().plugins)


def value_of(module: str) -> Any:
    return importlib.import_module(module).VALUE


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def append(path: Path, word: str) -> None:
    with path.open("a") as file:
        file.write(f"{word} ")


class RecordingPlugin(WorkerPlugin):
    """Records its calls in one file per process."""

    name = "noting"

    def __init__(self, folder: Path, mark: str) -> None:
        self.folder, self.mark = folder, mark

    async def setup(self, worker: Any) -> None:
        await asyncio.sleep(0)
        append(self.folder / f"{os.getpid()}.notes", f"+{self.mark}")

    def teardown(self, worker: Any) -> None:
        append(self.folder / f"{os.getpid()}.notes", f"-{self.mark}")


def notes(folder: Path) -> list[str]:
    return sorted(file.read_text().strip() for file in folder.glob("*.notes"))


class Observer(WorkerPlugin):
    def transition(self, key: Any, start: str, finish: str, **kwargs: Any) -> None:
        if start == "executing":
            assert isinstance(get_worker().state.tasks[key].exception, ValueError) == (finish == "error")
            get_worker().log_event("ends", (key, finish))
            raise RuntimeError("this fails no task")


@pytest.mark.base
def test_each_process_sets_up_and_tears_down(client: Client, tmp_path: Path) -> None:
    assert list(client.register_plugin(RecordingPlugin(tmp_path, "a")).values()) == [{"status": "OK"}]
    client.register_plugin(RecordingPlugin(tmp_path, "b"))
    client.register_plugin(RecordingPlugin(tmp_path, "c"), idempotent=True)
    assert call_in_both_processes(client, lambda: get_worker().plugins["noting"].mark) == ["b", "b"]
    client.restart()
    assert notes(tmp_path) == ["+a -a +b -b"] * 2
    assert call_in_both_processes(client, plugin_names) == [["noting"]] * 2
    client.unregister_worker_plugin("noting")
    assert notes(tmp_path)[2:] == ["+b -b"] * 2


@pytest.mark.parametrize(
    ("setup", "error"), [(lambda: 1 / 0, ZeroDivisionError), (lambda: os._exit(1), starling.ProcessEnded)]
)
def test_a_plugin_that_fails_is_not_kept(client: Client, setup: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        client.register_worker_callbacks(setup, "failing")
    with pytest.raises(ValueError, match="does not exist"):
        client.unregister_worker_plugin("failing")
    assert call(client, plugin_names) == []


def test_invalid_arguments_have_helpful_errors(client: Client) -> None:
    with pytest.raises(TypeError, match="pass an instance"):
        client.register_plugin(WorkerPlugin)
    with pytest.raises(TypeError, match="derive it from WorkerPlugin"):
        client.register_plugin(print)
    with pytest.raises(TypeError, match="are lists"):
        PipInstall("numpy")
    with pytest.raises(ValueError, match="without '='"):
        Environ({"A=B": 1})
    with pytest.raises(FileNotFoundError, match="preload"):
        Client(preload="nowhere.py")


def test_transitions_have_the_keys_of_tasks(client: Client) -> None:
    client.register_plugin(Observer())
    finished = [*client.map(abs, range(50)), client.submit(len, bytes(2 << 20), key=("large", 0))]
    assert client.gather(finished) == [*range(50), 2 << 20]
    starling.wait(client.submit(int, "x", key="bad"))
    ends = dict(message for _, message in client.get_events("ends"))
    assert ends == {"bad": "error", **{future.key: "memory" for future in finished}}


def test_a_nanny_plugin_runs_once_on_a_worker(client: Client, tmp_path: Path) -> None:
    class Once(NannyPlugin):
        restart = True

        def setup(self, nanny: Any) -> None:
            append(tmp_path / "all.notes", "+")
            nanny.env["FROM_NANNY"] = "yes"

        def teardown(self, nanny: Any) -> None:
            append(tmp_path / "all.notes", "-")

    before = set(call_in_both_processes(client, os.getpid))
    client.register_plugin(Once(), "once")
    assert before.isdisjoint(call_in_both_processes(client, os.getpid))
    assert (call_in_both_processes(client, os.getenv, "FROM_NANNY"), notes(tmp_path)) == (["yes"] * 2, ["+"])
    client.unregister_worker_plugin("once")
    assert notes(tmp_path) == ["+ -"]


def test_processes_start_with_the_variables_of_environ(client: Client) -> None:
    client.register_plugin(Environ({"PYTHONFAULTHANDLER": 1}), "flags")
    assert call_in_both_processes(client, faulthandler.is_enabled) == [True, True]
    client.unregister_worker_plugin("flags")
    assert call(client, os.getenv, "PYTHONFAULTHANDLER") is None


def test_a_second_upload_of_a_module_replaces_the_first(client: Client, tmp_path: Path) -> None:
    client.upload_file(write(tmp_path / "rates.py", "VALUE = 0"))
    client.upload_file(write(tmp_path / "user.py", "import rates"))
    for value in (1, 2):
        client.upload_file(write(tmp_path / "rates.py", f"VALUE = {value}"))
        assert (
            call_in_both_processes(client, lambda: (value_of("rates"), sys.modules["user"].rates.VALUE))
            == [(value, value)] * 2
        )


def test_a_broken_upload_raises_and_can_be_replaced(client: Client, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="not a ZIP archive"):
        client.upload_file(write(tmp_path / "broken.zip", "text"))
    with pytest.raises(SyntaxError):
        client.upload_file(write(tmp_path / "broken.py", "VALUE ="))
    call(client, lambda: starling.get_client().upload_file(write(tmp_path / "broken.py", "VALUE = 1")))
    assert call_in_both_processes(client, value_of, "broken") == [1, 1]


@pytest.mark.parametrize("form", ["zip", "folder", "project"])
def test_a_second_upload_of_a_package_replaces_the_first(client: Client, tmp_path: Path, form: str) -> None:
    name = f"in_{form}"
    for value in (1, 222):
        project = tmp_path / str(value) / "project"
        write(project / name / "__init__.py", "from .inner import VALUE")
        write(project / name / "inner.py", f"VALUE = {value}")
        write(project / name / f"only_{value}.py", "VALUE = 0")
        if form == "project":
            client.register_plugin(UploadDirectory(project, update_path=True))
        else:
            client.upload_file(
                project / name if form == "folder" else shutil.make_archive(str(project), "zip", project)
            )
        assert call_in_both_processes(client, value_of, name) == [value] * 2
        assert call_in_both_processes(client, value_of, f"{name}.only_{value}") == [0, 0]
    with pytest.raises(ModuleNotFoundError):
        call(client, value_of, f"{name}.only_1")


def test_workers_that_join_later_get_all_uploads(nodes: Nodes, tmp_path: Path) -> None:
    files = {"in_ledger": os.urandom(1_500_000), "in_memory": os.urandom(17 << 20)}

    def checksum(name: str) -> int:
        return zlib.crc32(Path(get_worker().local_directory, name).read_bytes())

    with nodes.client() as client:
        client.upload_file(write(tmp_path / "early.py", "from late import VALUE"))
        client.upload_file(write(tmp_path / "late.py", "VALUE = 7"))
        for name, data in files.items():
            (tmp_path / name).write_bytes(data)
            client.upload_file(tmp_path / name)
        client.register_plugin(Observer())
    for worker in ("first", "second"):
        nodes.start_worker(worker)
        with nodes.client() as client:
            assert call(client, lambda: sys.modules["early"].VALUE, workers=worker, key=worker) == 7
            assert client.get_events("ends")[-1][1] == (worker, "memory")
            assert [call(client, checksum, name, workers=worker) for name in files] == [
                *map(zlib.crc32, files.values())
            ]
        if worker == "first":
            nodes.kill("scheduler")
            nodes.start_scheduler()


def test_a_partitioned_worker_catches_up(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("away")
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.register_plugin(RecordingPlugin(tmp_path, "a"))
        process = call(client, os.getpid)
    nodes.processes["away"].send_signal(signal.SIGSTOP)
    # The new scheduler does not know the worker, which spares the wait for a timeout.
    nodes.kill("scheduler")
    nodes.start_scheduler()
    with nodes.client() as client:
        assert client.register_plugin(RecordingPlugin(tmp_path, "b")) == {}
        nodes.processes["away"].send_signal(signal.SIGCONT)
        assert call(client, lambda: get_worker().plugins["noting"].mark) == "b"
        until(lambda: (tmp_path / f"{process}.notes").read_text().startswith("+a -a"))


def test_an_installer_runs_once_on_a_worker(client: Client, tmp_path: Path) -> None:
    client.register_plugin(starling.InstallPlugin(lambda: append(tmp_path / "all.notes", "+")), "installer")
    assert (call_in_both_processes(client, plugin_names), notes(tmp_path)) == ([["installer"]] * 2, ["+"])


def test_a_plugin_may_have_several_installers(client: Client, tmp_path: Path) -> None:
    installers = [starling.InstallPlugin(lambda: append(tmp_path / "all.notes", "+")) for _ in range(2)]
    client.register_worker_callbacks(lambda dask_worker: [it.setup(dask_worker) for it in installers])
    assert notes(tmp_path) == ["+ +"]


def test_a_plugin_that_a_worker_cannot_fetch_is_rejected(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = client._check_plugin

    def lose_and_check(id: str) -> Any:
        starling.Variable(f"starling.python.plugins.{id}.0", client).delete()
        return check(id)

    monkeypatch.setattr(client, "_check_plugin", lose_and_check)
    with pytest.raises(starling.StarlingError, match="cannot fetch the plugin 'noting'"):
        client.register_plugin(RecordingPlugin(tmp_path, "a"))


def test_pip_installs_into_the_environment_of_the_worker(nodes: Nodes, tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "tiny-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tiny.py", "VALUE = __file__")
        wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n")
        wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("tiny-1.dist-info/RECORD", "")
    venv.create(tmp_path / "env", symlinks=True)
    nodes.start_worker("own", *map(Path, site.getsitepackages()), options=["--python", f"{tmp_path}/env/bin/python"])
    options = ["--no-index", "--no-deps", "--find-links", str(tmp_path)]
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        with pytest.raises(RuntimeError, match="No matching distribution"):
            client.register_plugin(PipInstall(["tiny==2"], options))
        client.register_plugin(PipInstall(["tiny"], options))
        assert Path(call(client, value_of, "tiny")).is_relative_to(tmp_path / "env")


def test_conda_installs_only_into_a_conda_environment(tmp_path: Path) -> None:
    conda = tmp_path / "conda"
    conda.write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/calls\n[ "$5" != absent ] || ! echo "not found" >&2\n')
    conda.chmod(0o700)
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False, dashboard_address=None) as client:
        client.run(setattr, sys, "prefix", str(tmp_path))
        client.run(lambda: os.environ.update(CONDA_EXE=str(conda)))
        with pytest.raises(RuntimeError, match="not a conda environment: use PipInstall"):
            client.register_plugin(CondaInstall(["gdal"]))
        (tmp_path / "conda-meta").mkdir()
        client.register_plugin(CondaInstall(["gdal"], ["-c", "local"]))
        assert (tmp_path / "calls").read_text() == f"install --yes --prefix {tmp_path} -c local gdal\n"
        with pytest.raises(RuntimeError, match="conda install has failed: not found"):
            client.register_plugin(CondaInstall(["absent"]))


PRELOAD = """
import click, pathlib

@click.command()
@click.option("--word", default="plain")
def dask_setup(worker, word):
    worker.word = word

def dask_teardown(worker):
    pathlib.Path(__file__).with_name("torn-down").touch()
"""


def preloaded_word() -> Any:
    return vars(get_worker())["word"]


def test_a_local_cluster_preloads(tmp_path: Path) -> None:
    scripts = [write(tmp_path / "start.py", PRELOAD), "colorsys"]
    with Client(threads_per_worker=1, preload=scripts, preload_argv=["--word", "given"]) as client:
        assert call(client, lambda: (preloaded_word(), "colorsys" in sys.modules)) == ("given", True)
    assert (tmp_path / "torn-down").exists()


def test_a_node_preloads_what_its_option_or_dask_says(nodes: Nodes, tmp_path: Path) -> None:
    script = write(tmp_path / "start.py", PRELOAD)
    write(tmp_path / ".config/dask/own.yaml", f"distributed:\n  worker:\n    preload: [{script}]\n")
    nodes.start_worker("configured")
    source = "def dask_setup(worker): worker.word = 'option'"
    nodes.start_worker("told", options=["--python", sys.executable, "--preload", source])
    with nodes.client() as client:
        assert [call(client, preloaded_word, workers=name) for name in ("configured", "told")] == ["plain", "option"]
