"""Runs each Dask program in `programs/` unchanged under `python -m starling`."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAMS = {path.stem: path for path in (Path(__file__).parent / "programs").glob("*.py") if path.stem != "samples"}
QUICK = {"first_minutes", "fsspec_workers", "optuna_storage", "sklearn_joblib", "streamz_scatter", "xgboost_dask"}
LISTEN_ON_ALL_INTERFACES = {"lightgbm_dask", "xgboost_dask"}
WITHOUT_STAND_IN = {"slot_hides_distributed"}
TIMEOUT_SECONDS = 600


@pytest.mark.parametrize("name", sorted(PROGRAMS), ids=lambda name: name if name in QUICK else f"slow-{name}")
def test_a_program_passes(name: str, tmp_path: Path) -> None:
    if name in LISTEN_ON_ALL_INTERFACES and "LOOPBACK_ONLY" not in os.environ:
        pytest.skip("network-namespaces: it opens ports without a secret, and this user cannot make a namespace")
    command = [sys.executable, *([] if name in WITHOUT_STAND_IN else ["-m", "starling"]), PROGRAMS[name]]
    environment = {**os.environ, "HOME": str(tmp_path)}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True) as program:
        try:
            assert program.wait(TIMEOUT_SECONDS) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)
