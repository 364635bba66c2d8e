"""Dask's settings in a local cluster."""

from __future__ import annotations

import json
import logging
import math
import os
import subprocess
import sys
import tempfile
import time
import warnings
from pathlib import Path
from typing import Any

import dask
import numpy
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, ClusterLost, KilledWorker, LocalCluster, Lock, WorkerPlugin, _os, get_worker, wait
from starling._settings import config, export, nodes
from starling._settings.table import SETTINGS

pytestmark = [pytest.mark.full_program, pytest.mark.own_cluster]

MEMORY = "distributed.worker.memory"
ONE_SLOT: dict[str, Any] = {"n_workers": 1, "threads_per_worker": 1, "dashboard_address": None}


def node_values(settings: dict[str, Any]) -> Any:
    with dask.config.set(settings):
        return json.loads(nodes.worker_environment(config.user_settings())["STARLING_DASK_SETTINGS"])


def test_every_key_has_its_default_and_is_not_the_users() -> None:
    assert config.user_settings() == {}
    assert {key: dask.config.get(key) for key in SETTINGS} == {key: row.default for key, row in SETTINGS.items()}
    assert node_values({key: row.default for key, row in SETTINGS.items()}) == node_values({})


@pytest.mark.parametrize(
    ("fractions", "expected", "spill_limit"),
    [
        ({"pause": 0.5}, [0.5, 0.5, 0.5, 0.95], None),
        ({"target": False, "terminate": False}, [0, 0.7, 0.8, None], None),
        ({"target": False, "spill": False}, [0, 0, 0.8, 0.95], 0),
        ({"pause": False, "spill": 0.9, "max-spill": "1 kB"}, [0.6, 0.9, 0, 0.95], 1000),
    ],
)
def test_memory_fractions_rise(fractions: dict[str, Any], expected: list[float], spill_limit: int | None) -> None:
    values = node_values({f"{MEMORY}.{name}": value for name, value in fractions.items()})
    assert [values["memory"][name] for name in ("target", "spill", "pause", "terminate")] == expected
    assert values.get("spill_limit") == spill_limit


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (f"{MEMORY}.target", 60),
        (f"{MEMORY}.max-spill", "much"),
        ("distributed.worker.resources", "GPU=1"),
        ("distributed.worker.resources", {"GPU": math.inf}),
        ("distributed.worker.lifetime.duration", "soon"),
        ("distributed.scheduler.allowed-failures", -1),
        ("distributed.scheduler.worker-saturation", math.nan),
    ],
)
def test_an_invalid_value_is_named(key: str, value: object) -> None:
    with dask.config.set({key: value}), pytest.raises(ValueError, match=f"Dask's setting {key} is"):
        LocalCluster()


def test_only_changed_values_are_exported_and_no_objects_or_tickets() -> None:
    settings = {f"{MEMORY}.pause": False, "scheduler": "sync", "own": {"a": 1, "b": object(), "c": "starling://x"}}
    with dask.config.set(settings):
        exported = dask.config.deserialize(export({"own.d": 2})["DASK_INTERNAL_INHERIT_CONFIG"])
    assert exported["distributed"] == {"worker": {"memory": {"pause": False}}}
    assert exported["own"] == {"a": 1, "d": 2}
    assert "scheduler" not in exported


def test_an_unsupported_key_warns_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config, "_warned", set())
    settings = {"distributed.comm.tls.ca-file": "ca.pem", "distributed.p2p.threads": 2}
    with dask.config.set(settings), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for _ in range(2):
            Client(client.cluster, set_as_default=False).close()
    assert [str(warning.message).split(" has no effect")[0] for warning in caught] == [
        "Dask's setting distributed.comm.tls.ca-file"
    ]


def test_a_client_runs_its_preload(client: Client) -> None:
    source = "def dask_setup(client): client.steps = ['setup']\ndef dask_teardown(client): client.steps += ['teardown']"
    with dask.config.set({"distributed.client.preload": [source]}), Client(client.cluster) as other:
        assert other.steps == ["setup"]
    assert other.steps == ["setup", "teardown"]


class Marker(WorkerPlugin):
    def setup(self, worker: Any) -> None:
        os.environ["MARKER"] = "set"


def describe_process() -> dict[str, Any]:
    return {
        "environ": [os.getenv(name) for name in ("REGION", "OMP_NUM_THREADS", "MALLOC_TRIM_THRESHOLD_", "MARKER")],
        "settings": [dask.config.get(key) for key in ("distributed.comm.shard", "own.key", f"{MEMORY}.target")],
        "level": logging.getLogger("own").level,
        "directory": get_worker().local_directory,
    }


def crash(folder: Path) -> None:
    tempfile.mkstemp(dir=folder)
    os._exit(1)


def test_settings_and_arguments_reach_the_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    (runs := tmp_path / "runs").mkdir()
    settings = {
        "temporary-directory": str(tmp_path / "scratch"),
        "distributed.worker.resources.MEMORY": 100e9,
        "distributed.nanny.environ.REGION": "north",
        "distributed.nanny.pre-spawn-environ.OMP_NUM_THREADS": None,
        "distributed.scheduler.allowed-failures": 5,
        "distributed.adaptive.maximum": 7,
    }
    arguments = {
        "config": {"own": {"key": 1}, "logging": {"own": "error"}},
        "memory_target_fraction": 0.5,
        "plugins": [Marker()],
        "scheduler_kwargs": {"allowed_failures": 0, "worker_ttl": "1h", "scheduler_file": tmp_path / "file.json"},
    }
    with dask.config.set(settings), Client(**ONE_SLOT, **arguments) as client:
        process = client.submit(describe_process, resources={"MEMORY": 70e9}).result(TIMEOUT_SECONDS)
        assert process.pop("directory").startswith(str(tmp_path / "scratch"))
        assert process == {"environ": ["north", None, None, "set"], "settings": ["64MiB", 1, 0.5], "level": 40}
        with pytest.raises(KilledWorker):
            client.submit(crash, runs).result(TIMEOUT_SECONDS)
        assert len(list(runs.iterdir())) == 1
        assert json.loads((tmp_path / "file.json").read_text())["address"] == client.scheduler.address
        assert client.cluster.adapt().maximum == 7


def test_files_and_variables_apply_before_dask_is_imported(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("distributed:\n  worker:\n    resources: {GPU: 1}\n")
    script = "from starling._settings import config; print(sorted(config.user_settings().items()))"
    environment = os.environ | {"DASK_CONFIG": str(tmp_path), "DASK_ALLOWED_FAILURES": "9"}
    environment["PYTHONPATH"] = str(Path(__file__).parents[2])
    output = subprocess.check_output([sys.executable, "-c", script], env=environment, text=True)
    assert output == "[('distributed.scheduler.allowed-failures', 9), ('distributed.worker.resources', {'GPU': 1})]\n"


def test_a_file_that_dask_cannot_parse_only_warns(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("a: [b")
    script = "from starling._settings import config; print(config.user_settings())"
    environment = os.environ | {"DASK_CONFIG": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True)
    assert done.stdout == "{}\n"
    assert "a.yaml" in done.stderr


def test_a_plain_node_skips_a_directory_that_it_cannot_use(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "print_warnings_plainly", lambda: None)
    with dask.config.set({"temporary-directory": f"{os.devnull}/a"}), pytest.warns(UserWarning, match="cannot write"):
        nodes.print_settings()
    assert os.devnull not in capsys.readouterr().out


def test_an_idle_cluster_shuts_down_but_not_during_a_task() -> None:
    with Client(**ONE_SLOT, scheduler_kwargs={"idle_timeout": "2s"}) as client:
        assert client.submit(time.sleep, 3).result(TIMEOUT_SECONDS) is None
        until(lambda: client.cluster.status == "closed")
        with pytest.raises(ClusterLost, match="idle timeout"):
            client.submit(abs, -1).result()


def test_a_worker_is_replaced_after_its_lifetime_and_hands_over_its_results() -> None:
    with Client(**ONE_SLOT, lifetime="3s", lifetime_restart=True) as client:
        future = client.submit(lambda: get_worker().id)
        first = client.submit(str, future).result(TIMEOUT_SECONDS)
        until(lambda: first not in [worker["id"] for worker in client.scheduler_info()["workers"].values()])
        assert client.submit(str.upper, future).result(TIMEOUT_SECONDS) == first.upper()


def test_a_worker_exceeds_its_limit_if_the_thresholds_are_off(tmp_path: Path) -> None:
    off = {f"{MEMORY}.{name}": False for name in ("target", "spill", "pause", "terminate")}
    with dask.config.set(off), Client(**ONE_SLOT, memory_limit="200 MB", local_directory=tmp_path) as client:
        assert client.submit(lambda: (numpy.ones(35_000_000), time.sleep(1))[0].size).result(TIMEOUT_SECONDS)
        parts = [client.submit(numpy.ones, 10_000_000, pure=False) for _ in range(3)]
        wait(parts, TIMEOUT_SECONDS)
        assert [part.status for part in parts] == ["finished"] * 3
        assert sum(path.stat().st_size for path in tmp_path.rglob("*") if path.is_file()) < 1_000_000


def hold(gate: Path, _: int) -> str:
    (gate.parent / get_worker().name).touch()
    until(gate.exists)
    return get_worker().name


@pytest.mark.parametrize("steals", [True, False])
def test_work_stealing_moves_tasks_that_were_sent_in_advance(tmp_path: Path, steals: bool) -> None:
    settings = {"distributed.scheduler.worker-saturation": math.inf, "distributed.scheduler.work-stealing": steals}
    with dask.config.set(settings), Client(**ONE_SLOT) as client:
        futures = client.map(hold, [tmp_path / "go"] * 6, range(6))
        until(lambda: sum(map(len, client.processing().values())) == 6)
        client.cluster.scale(2)
        client.wait_for_workers(2, TIMEOUT_SECONDS)
        until((tmp_path / "worker-1").exists) if steals else time.sleep(2)
        (tmp_path / "go").touch()
        assert len(set(client.gather(futures))) == (2 if steals else 1)


def test_the_lease_of_a_lock_is_kept_within_the_clusters_bounds(client: Client) -> None:
    for value, expected in {"30s": None, "1ms": 1000, "2 minutes": 120_000, "inf": 600_000}.items():
        with dask.config.set({"distributed.scheduler.locks.lease-timeout": value}), Lock("a", client):
            assert nodes.lease_ms() == expected


@pytest.mark.parametrize(
    ("files", "quotas"),
    [
        (
            {"/proc/self/cgroup": "0::/job/step\n", "job/cpu.max": "150000 100000", "job/step/cpu.max": "max 100000"},
            [2],
        ),
        (
            {"/proc/self/cgroup": "2:cpu,cpuacct:/a\n", "cpu/cpu.cfs_quota_us": "50", "cpu/cpu.cfs_period_us": "100"},
            [1],
        ),
        ({"/proc/self/cgroup": "2:cpu:/\n", "cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100"}, []),
    ],
)
def test_cpu_quotas_of_cgroups(monkeypatch: pytest.MonkeyPatch, files: dict[str, str], quotas: list[int]) -> None:
    def read(path: str) -> str:
        if (text := files.get(path.removeprefix("/sys/fs/cgroup/"))) is None:
            raise FileNotFoundError(path)
        return text

    monkeypatch.setattr(_os, "read_kernel_file", read)
    assert _os._cpu_quotas.__wrapped__() == quotas
