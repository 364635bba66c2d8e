"""The names of `distributed` that libraries import for their own clusters, progress bars and event loops."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from test_distributed import output_of

from starling import Client, LocalCluster, _os
from starling._distributed import resolve

LIBRARY = """
import typing
from dask.distributed.proctitle import enable_proctitle_on_current
from distributed.core import Server, rpc
from distributed.diagnostics import nvml

class Service(Server): ...
def connect(comm: typing.Optional[rpc] = None, other: rpc | None = None): return rpc("tcp://127.0.0.1:1")
def late():
    from distributed.core import rpc

uses = [connect, Service, enable_proctitle_on_current, lambda: nvml.real_time, lambda: bool(nvml), late]
"""


@pytest.mark.slow
def test_a_library_loads_without_an_unsupported_name_and_using_it_gives_advice(tmp_path: Path) -> None:
    (tmp_path / "library.py").write_text(LIBRARY)
    program = """
import starling
starling.as_distributed()
import distributed, library
assert not hasattr(distributed.core, "rpc") and not isinstance(1, library.rpc)
for use in library.uses:
    try: use()
    except Exception as error: print(type(error).__name__, str(error).partition(": ")[0])
"""
    assert output_of(program, tmp_path).splitlines() == [
        "NotImplementedError Starling has no rpc",
        "NotImplementedError Starling has no Server",
        "NotImplementedError Starling has no enable_proctitle_on_current",
        "AttributeError Starling has no nvml",
        "NotImplementedError Starling has no nvml",
        "ImportError Starling has no rpc",
    ]


@pytest.mark.slow
def test_an_import_with_a_fallback_takes_the_fallback(tmp_path: Path) -> None:
    (tmp_path / "inner.py").write_text("from distributed.core import rpc")
    (tmp_path / "library.py").write_text("""
try: from distributed.core import rpc
except ImportError: print("name")
try: import distributed.spill
except ImportError: print("module")
try: import inner
except ImportError: print("nested")
def load():
    try: import inner
    except ImportError: print("function")
load()
""")
    program = "import starling; starling.as_distributed(); import library"
    assert output_of(program, tmp_path).split() == ["name", "module", "nested", "function"]


@pytest.mark.slow
@pytest.mark.filterwarnings("error:.*security")
def test_security_without_certificates_is_accepted_and_a_named_worker_scales_down() -> None:
    security = resolve("distributed.Security").temporary()
    options: dict[str, Any] = {"threads_per_worker": 1, "dashboard_address": None, "security": security}
    with LocalCluster(n_workers=2, **options) as cluster, Client(cluster, security=security) as client:
        first, second = cluster.workers.values()
        result = client.submit(abs, -1, workers=[first.address], allow_other_workers=True)
        assert client.sync(result._result) == 1

        cluster.scale_down([0, "unknown"])

        assert list(cluster.sync(cluster.scheduler_comm.identity)["workers"]) == [second.address]
        assert cluster._scaler.policy.maximum == 1
        assert result.result() == 1


def test_security_with_a_key_is_refused_and_does_not_show_it() -> None:
    security = resolve("distributed.Security")(tls_client_key="secret text")
    assert "secret text" not in repr(security)
    with pytest.raises(TypeError, match="does not use TLS certificates"):
        Client(security=security)
    with pytest.raises(TypeError, match="no option tls_key"):
        resolve("distributed.Security")(tls_key="")


def test_a_class_with_a_loop_runner_blocks_outside_its_loop_and_awaits_on_it() -> None:
    runner = resolve("distributed.utils.LoopRunner")()
    service = resolve("distributed.utils.SyncMethodMixin")()
    service.loop = runner.loop

    async def both() -> Any:
        return await resolve("distributed.utils.All")([service.sync(asyncio.sleep, 0, n) for n in (1, 2)])

    assert service.sync(both) == runner.run_sync(both) == [1, 2]
    with pytest.raises(TimeoutError):
        service.sync(asyncio.sleep, 60, callback_timeout="1ms")


def test_the_memory_limit_is_the_lowest_of_the_enclosing_cgroups(monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"/proc/self/cgroup": "0::/job/step", "/sys/fs/cgroup/job/memory.max": "4096\n"}
    monkeypatch.setattr(_os, "read_kernel_file", lambda path: files.get(path, "max\n"))
    assert _os.memory_limit() == 4096


def test_a_log_stays_text_in_a_notebook() -> None:
    assert "<b>" not in resolve("distributed.utils.Logs")({"<b>": "<b>"})._repr_html_()
