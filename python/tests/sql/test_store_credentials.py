"""Runs `test_store_credentials_cases.py` in a network with only loopback, which no search for credentials can leave."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from starling import Table

ISOLATED = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


def test_a_table_does_not_show_its_storage_options() -> None:
    table = Table("s3://bucket/t", format="csv", storage_options={"secret": "hidden"})
    assert repr(table) == "Table('s3://bucket/t', storage_options=..., format='csv')"
    with pytest.raises(TypeError, match="storage_options is a str: pass a dict"):
        Table("s3://bucket/t", storage_options="hidden")


@pytest.mark.full_program
@pytest.mark.linux_only
def test_credentials_against_mock_clouds() -> None:
    if not shutil.which("unshare") or subprocess.run([*ISOLATED, "true"], capture_output=True).returncode:
        pytest.skip("network-namespaces: unshare and ip cannot make a network namespace")
    cases = Path(__file__).with_name("test_store_credentials_cases.py")
    command = [*ISOLATED, sys.executable, "-m", "pytest", "-q", "--tb=short", str(cases), "-k", "not with_packages"]
    completed = subprocess.run(command, capture_output=True, text=True, timeout=900)
    assert completed.returncode == 0, completed.stdout + completed.stderr
