"""Workers build the client's environment, with the real uv, from wheels that an index on loopback serves."""

from __future__ import annotations

import dataclasses
import functools
import http.server
import os
import shutil
import socket
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
from nodes import TESTS, Nodes
from user_program import user_program, write_files
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, StarlingError
from starling._code import requirements
from starling._code.uv import BuildError, install
from starling._protocol import call_bundles, call_format
from starling._protocol.bundle_format import Bundle, Environment

pytestmark = [
    pytest.mark.full_program,
    pytest.mark.timeout(2 * TIMEOUT_SECONDS),
    pytest.mark.filterwarnings("ignore:.*has other packages than this client"),
]

UV = shutil.which("uv", path=os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])) or "uv"


def make_wheel(index: Path, name: str, version: str, requires: str = "") -> None:
    (index / name).mkdir(parents=True, exist_ok=True)
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"VERSION = {version!r}",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requires}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    with zipfile.ZipFile(index / name / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in {**files, f"{info}/RECORD": "".join(f"{it},,\n" for it in files)}.items():
            wheel.writestr(path, text)


class QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        pass


@dataclasses.dataclass
class Site:
    nodes: Nodes
    index: str
    cache: Path

    def client(self, folder: Path, lines: str, name: str = "requirements.txt") -> Client:
        write_files(folder, {name: lines})
        return self.connect(folder / name)

    def connect(self, environment: Path) -> Client:
        return Client(self.nodes.address, secret_file=str(self.nodes.secret), environment=environment)


@pytest.fixture(scope="module")
def site(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """One worker with one slot, and its index."""
    folder = tmp_path_factory.mktemp("site")
    for version in ("1.0", "2.0"):
        make_wheel(folder / "index", "gauge", version)
    make_wheel(folder / "index", "meter", "1.0", "Requires-Dist: gauge<2\n")
    server = http.server.ThreadingHTTPServer(
        ("127.0.0.1", 0), functools.partial(QuietHandler, directory=str(folder / "index"))
    )
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    site = Site(Nodes(program, folder), f"http://127.0.0.1:{server.server_port}/", folder / "environments")
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("UV_") or name.lower().endswith("_proxy")]:
            patch.delenv(name)
        variables = {"UV_DEFAULT_INDEX": site.index, "UV_NO_CONFIG": "1", "UV_CACHE_DIR": str(folder / "uv")}
        for name, value in {**variables, "UV_PYTHON": sys.executable, "STARLING_ENVIRONMENTS": str(site.cache)}.items():
            patch.setenv(name, value)
        try:
            site.nodes.start_scheduler()
            site.nodes.start_worker("first")
            with site.nodes.client() as client:
                client.wait_for_workers(1)
            yield site
        finally:
            for name in list(site.nodes.processes):
                site.nodes.kill(name)
            server.shutdown()
            server.server_close()


def version(client: Client, name: str = "gauge", **options: Any) -> str:
    return str(client.submit(eval, f"__import__({name!r}).VERSION", {}, pure=False, **options).result())


def uv(*arguments: object, cwd: Path | None = None) -> None:
    subprocess.run([UV, "--quiet", *map(str, arguments)], check=True, cwd=cwd)


def test_each_client_gets_its_own_environment(site: Site, tmp_path: Path) -> None:
    with (
        site.client(tmp_path / "one", "meter\nstarling-cluster==99") as one,
        site.client(tmp_path / "two", "gauge==2.0") as two,
        site.nodes.client() as plain,
    ):
        assert [version(client) for client in (one, two, one, two)] == ["1.0", "2.0", "1.0", "2.0"]
        with pytest.raises(ModuleNotFoundError, match="gauge"):
            version(plain)
        # Nothing of the worker's own environment shows through.
        with pytest.raises(ModuleNotFoundError, match="pytest"):
            version(one, "pytest")
        assert one.submit(lambda: sys.prefix).result().startswith(str(site.cache))


def test_the_features_of_tasks_work_in_an_environment(site: Site, tmp_path: Path) -> None:
    def nested(depth: int) -> str:
        client = starling.get_client()
        return client.submit(nested, depth - 1).result() if depth else __import__("gauge").VERSION

    class Reader:
        def read(self, data: bytes) -> tuple[str, int]:
            return __import__("gauge").VERSION, len(data)

    class Plugin(starling.WorkerPlugin):
        name = "reader"

        def setup(self, worker: Any) -> None:
            worker.gauge = __import__("gauge").VERSION

    with site.client(tmp_path, "gauge==2.0") as client:
        assert client.submit(len, client.submit(bytes.upper, bytes(3 << 20))).result() == 3 << 20
        assert sum(client.gather(client.map(abs, range(300)))) == 44850
        assert client.submit(lambda lock: lock.locked(), client.submit(threading.Lock)).result() is False
        assert client.submit(nested, 3).result() == "2.0"
        client.register_plugin(Plugin())
        assert client.submit(lambda: starling.get_worker().gauge).result() == "2.0"
        client.unregister_worker_plugin("reader")
        assert client.submit(Reader, actor=True).result().read(bytes(1 << 20)).result() == ("2.0", 1 << 20)
        with pytest.raises(starling.ProcessEnded, match=r"\b7\b"):
            client.submit(os._exit, 7).result()
        with pytest.raises(starling.TaskTimeout):
            client.submit(__import__("time").sleep, 1000, task_timeout=0.5).result()
        assert version(client) == "2.0"


def test_installed_versions(site: Site, tmp_path: Path) -> None:
    python, packages = tmp_path / "venv/bin/python", tmp_path / "packages"
    uv("venv", tmp_path / "venv")
    uv("pip", "install", "--python", python, "gauge==1.0")
    installed = {"meter": "conda", "condaonly": "conda", "mine": "pip"}
    for name, installer in installed.items():
        metadata = {"METADATA": f"Name: {name}\nVersion: 1.0", "INSTALLER": installer}
        write_files(packages / f"{name}-1.0.dist-info", metadata)
    write_files(packages / "mine-1.0.dist-info", {"direct_url.json": '{"url": "file:///mine", "dir_info": {}}'})
    (packages / "cloudpickle").symlink_to(Path(cloudpickle.__file__).parent)
    files = {"report.py": "import gauge\ndef versions():\n    import meter\n    return gauge.VERSION, meter.VERSION"}
    variables = {"PYTHONPATH": f"{TESTS.parent}:{packages}", "DASK_STARLING__ENVIRONMENT": "installed"}
    with user_program(tmp_path / "project", site.nodes, files, str(python), **variables) as user:
        assert user.run("import report; client = connect(); client.submit(report.versions).result()") == ["1.0", "1.0"]
        local, unavailable = user.run("client.close(); warned")
    assert "local or editable packages: mine." in local
    assert unavailable.endswith("which uv cannot install: condaonly==1.0")


def test_the_lock_files_of_uv(site: Site, tmp_path: Path) -> None:
    project = '[project]\nname = "{}"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = {}\n'
    sources = '[tool.uv.sources]\ntool = { path = "tool", editable = true }'
    files = {"pyproject.toml": project.format("job", ["meter", "tool"]) + sources}
    write_files(tmp_path, {**files, "tool/pyproject.toml": project.format("tool", [])})
    uv("export", "--format", "pylock.toml", "--output-file", "pylock.toml", cwd=tmp_path)
    for name in ("uv.lock", "pylock.toml"):
        with (
            pytest.warns(UserWarning, match="local or editable packages: tool"),
            site.connect(tmp_path / name) as client,
        ):
            assert (version(client), version(client, "meter")) == ("1.0", "1.0")


def test_a_failed_build_is_one_error_without_credentials(site: Site, tmp_path: Path) -> None:
    url = site.index.replace("://", "://someone:hunter2@")
    lines = f"--index-url {url}\nabsent @ {url}absent-1-py3-none-any.whl?token=hunter3"
    with (
        pytest.warns(UserWarning, match="credentials in a URL, which the cluster stores"),
        pytest.raises(StarlingError, match=r"(?s)first cannot build this client's environment.*absent") as caught,
    ):
        site.client(tmp_path, lines)
    with site.nodes.client() as client:
        logs = str(client.get_worker_logs()) + (site.nodes.folder / "first.log").read_text()
    assert "cannot build" in logs
    records = "".join(path.read_text() for path in site.cache.glob("*.lock"))
    assert "hunter" not in str(caught.value) + logs + records


def test_an_outage_of_the_index_is_not_cached(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    environment = Environment((("optional.txt", "gauge==1.0\n"),))
    with socket.socket() as closed, monkeypatch.context() as patch:
        closed.bind(("127.0.0.1", 0))
        patch.setenv("UV_DEFAULT_INDEX", f"http://127.0.0.1:{closed.getsockname()[1]}/")
        patch.setenv("UV_HTTP_RETRIES", "0")
        with pytest.raises(BuildError, match="Failed to fetch"):
            install(environment, "one")
    installation = install(environment, "two")
    installation.record.close()
    assert list(installation.folder.glob("lib/*/site-packages/gauge.py"))


def test_old_environments_are_evicted_unless_in_use(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STARLING_ENVIRONMENTS", str(tmp_path))
    in_use = install(Environment(()), "")
    with in_use.record:
        os.utime(in_use.folder / "starling.json", (0, 0))
        names = [f"{number:032x}" for number in range(20)]
        for number, name in enumerate(names):
            write_files(tmp_path / name, {"starling.json": "[]"})
            os.utime(tmp_path / name / "starling.json", (number + 1,) * 2)
        newest = install(Environment((("requirements.txt", ""),)), "")
        newest.record.close()
    remaining = {path.name for path in tmp_path.iterdir() if path.is_dir()}
    assert remaining == {in_use.folder.name, newest.folder.name, *names[5:]}


def test_late_workers_share_one_build(
    site: Site, nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This Python has no uv beside it.
    uv("venv", tmp_path / "bare")
    (tmp_path / "packages").mkdir()
    (tmp_path / "packages/cloudpickle").symlink_to(Path(cloudpickle.__file__).parent)
    start = functools.partial(nodes.start_worker, options=["--python", str(tmp_path / "bare/bin/python")])
    write_files(tmp_path, {"bin/uv": f'#!/bin/sh\necho "$1" >>{tmp_path}/calls\nexec {shutil.which(UV)} "$@"\n'})
    (tmp_path / "bin/uv").chmod(0o700)
    with Site(nodes, site.index, site.cache).client(tmp_path, "gauge>1.5") as client:
        futures = [client.submit(eval, "__import__('gauge').VERSION", {}, workers=[it], pure=False) for it in "ab"]
        monkeypatch.setenv("PATH", str(tmp_path / "bin"))
        for name in "ab":
            start(name, tmp_path / "packages")
        assert client.gather(futures) == ["2.0", "2.0"]
        assert (tmp_path / "calls").read_text().split() == ["venv", "pip"]
        monkeypatch.setenv("PATH", "/nonexistent")
        monkeypatch.setenv("STARLING_ENVIRONMENTS", str(tmp_path / "empty"))
        start("without", tmp_path / "packages")
        with pytest.raises(StarlingError, match=r"the worker without cannot build .* uv is not installed"):
            version(client, workers=["without"])
        marker = tmp_path / "marker"
        write = f"__import__('pathlib').Path({str(marker)!r}).write_text(__import__('gauge').VERSION)"
        starling.fire_and_forget(client.submit(eval, write, {}, workers=["last"]))
    monkeypatch.setenv("STARLING_ENVIRONMENTS", str(site.cache))
    start("last", tmp_path / "packages")
    until(lambda: marker.exists() and marker.read_text() == "2.0")


def test_a_local_cluster_builds_an_environment_unless_it_has_threads(site: Site, tmp_path: Path) -> None:
    write_files(tmp_path, {"requirements.txt": "gauge==2.0"})
    with Client(n_workers=1, threads_per_worker=1, environment=tmp_path / "requirements.txt") as client:
        assert version(client) == "2.0"
        with pytest.raises(ValueError, match="has a different environment"):
            Client(client.cluster)
    with pytest.raises(ValueError, match="with processes=False"):
        Client(processes=False, environment=tmp_path / "requirements.txt")


def test_a_worker_that_does_not_know_environments_refuses_the_call() -> None:
    pieces, _ = call_format.pickle_call(call_format.pickle_function(int), (), {})
    (first,) = call_bundles.attach_trailer(pieces, Bundle("", {}, Environment(())), sets_up=False)
    # Such a worker ignores the flags.
    function, (args, kwargs) = call_format.load_call(bytes(first[:2]) + b"\0" + bytes(first[3:]), [])
    with pytest.raises(RuntimeError, match="upgrade its Starling"):
        function(*args, **kwargs)


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("environment.yml", "", "pass 'installed', or the path"),
        ("uv.lock", "", "needs the file .*pyproject.toml"),
        ("requirements.txt", "-r https://a:b@host/more.txt", r"another file \(-r https://\*+@host"),
        ("requirements.txt", "starling-cluster[dask]", "have extras"),
    ],
)
def test_unusable_files_are_refused_before_connecting(tmp_path: Path, name: str, text: str, message: str) -> None:
    write_files(tmp_path, {name: text})
    with pytest.raises(ValueError, match=message):
        Client("127.0.0.1:1", environment=tmp_path / name)


def test_local_requirements_are_named(tmp_path: Path) -> None:
    local = ["-e .", "../tool", "dist/a-1-py3-none-any.whl", "b @ file:///b"]
    remote = ["--extra-index-url https://host/simple", "c==1 ; os_name == 'posix'", "d @ https://host/d.whl", "e[f]"]
    write_files(tmp_path, {"requirements.txt": "\n".join([*local, "# A comment.", *remote])})
    with pytest.warns(UserWarning, match="local or editable") as caught:
        environment = requirements.describe(tmp_path / "requirements.txt")
    assert all(line in str(caught[0].message) for line in local)
    assert dict(environment.files)["requirements.txt"].splitlines() == remote


def test_a_build_from_another_index_is_requested_by_its_public_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = "Metadata-Version: 2.1\nName: gauge\nVersion: 2.0+cpu\n"
    write_files(tmp_path, {"gauge-2.0+cpu.dist-info/METADATA": metadata, "gauge-2.0+cpu.dist-info/INSTALLER": "pip"})
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.warns(UserWarning, match=r"other builds of gauge 2\.0\+cpu"):
        files = dict(requirements.describe("installed").files)
    assert "gauge==2.0" in files["installed.txt"].splitlines()


@pytest.mark.linux_only
def test_a_worker_with_a_read_only_home_builds_among_its_temporary_files(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("STARLING_ENVIRONMENTS", "UV_CACHE_DIR", "XDG_CACHE_HOME"):
        monkeypatch.delenv(name, raising=False)
    # Not even root can write there.
    monkeypatch.setenv("HOME", "/proc/sys/kernel")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    environment = Environment((("requirements.txt", "gauge==2.0"),))
    installation = install(environment, "client")
    installation.record.close()
    assert installation.folder.is_relative_to(tmp_path)
    assert list(installation.folder.glob("lib/*/site-packages/gauge.py"))

    (tmp_path / f"starling-cache-{os.getuid()}").chmod(0o777)
    with pytest.raises(BuildError, match="another user can write"):
        install(environment, "client")
