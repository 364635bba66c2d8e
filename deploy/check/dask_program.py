"""A script for Dask that checks its results, and that no task can read the cluster's secret.

The check that runs it writes `secret.sha256` beside it.
"""

import hashlib
import importlib.metadata
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import humanize
import pandas as pd
from dask.distributed import Client

import starling


def find_credentials() -> list[str]:
    """Collects the environment values and lines of small files that could contain a secret or a ticket."""
    candidates = list(os.environ.values())
    for top in ("/etc/starling", "/run", "/tmp", "/var/lib/starling"):
        for folder, _, names in os.walk(top):
            for path in (Path(folder, name) for name in names):
                if path.is_file() and os.access(path, os.R_OK) and path.stat().st_size < 10_000:
                    candidates += path.read_text(errors="replace").splitlines()
    return candidates


def check_credentials(candidates: list[str], role: str) -> None:
    secret_digest = Path(__file__).with_name("secret.sha256").read_text()
    digests = {hashlib.sha256(text.encode()).hexdigest() for text in candidates}
    assert secret_digest not in digests, f"a {role} can read the secret"
    roles = {text.removeprefix("starling://").split(":")[0] for text in candidates if text.startswith("starling://")}
    assert roles == {role}, f"a {role} has tickets of the roles {roles}"


def try_to_issue_ticket() -> str:
    command = ["starling", "ticket", "--role", "client", "--address", "127.0.0.1"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr


def orphan_is_reaped() -> bool:
    orphan = subprocess.check_output("sleep 0.1 & echo $!", shell=True, text=True).strip()
    deadline = time.monotonic() + 60
    while os.path.exists(f"/proc/{orphan}") and time.monotonic() < deadline:
        time.sleep(0.1)
    return not os.path.exists(f"/proc/{orphan}")


assert importlib.metadata.version("starling-cluster") == starling.__version__

with Client() as client:
    frame = dd.from_pandas(pd.DataFrame({"key": ["a", "b"] * 500, "value": range(1000)}), npartitions=4)
    assert frame.groupby("key").value.sum().compute().to_dict() == {"a": 249_500, "b": 250_000}
    assert da.arange(1000, chunks=100).sum().compute() == 499_500
    assert db.from_sequence([1000, 2000], npartitions=2).map(humanize.intcomma).compute() == ["1,000", "2,000"]

    host, executable = client.submit(lambda: (os.uname().nodename, sys.executable)).result()
    assert host != os.uname().nodename, "the script has started a cluster of its own"
    assert executable == "/usr/local/bin/python3", executable

    check_credentials(find_credentials(), "client")
    by_worker = client.run(find_credentials)
    assert by_worker
    for candidates in by_worker.values():
        check_credentials(candidates, "worker")
    refusal = client.submit(try_to_issue_ticket).result()
    assert "needs the cluster's secret" in refusal, refusal
    assert client.submit(orphan_is_reaped).result(), "process 1 of the worker leaves zombies"

    # The workers have no index here, so the environment is empty.
    with tempfile.NamedTemporaryFile(suffix=".txt") as requirements, Client(environment=requirements.name) as own:
        prefix = own.submit(lambda: sys.prefix).result()
        assert "environments" in prefix, prefix
    print(host)
