"""A worker with many slots forks its processes, which behave like new ones."""

import json
import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS

import starling

pytestmark = [pytest.mark.linux_only, pytest.mark.slow]

SLOTS = 8
SCRIPT = """
    import json, os, random, sys, time
    from pathlib import Path

    import numpy, psutil
    {imports}
    from starling import Client

    sys.imported_by = os.getpid()
    OUTPUT = Path("output")

    def meet(number):
        \"""Returns once each slot runs a call.\"""
        (OUTPUT / str(number)).touch()
        while len(list(OUTPUT.iterdir())) < {slots}:
            time.sleep(0.05)
        return {{
            "process": os.getpid(),
            "is_forked": "--fork-server" in psutil.Process().parent().cmdline(),
            "has_run_top_level": sys.imported_by == os.getpid(),
            "numbers": [random.random(), numpy.random.random()],
            "state": getattr(sys, "state", None),
            "variable": os.environ.get("SET_BY_RUN"),
        }}

    def empty_folder():
        for path in OUTPUT.iterdir():
            path.unlink()

    if __name__ == "__main__":
        OUTPUT.mkdir()
        (OUTPUT / "stale").touch()
        with Client(n_workers=1, threads_per_worker={slots}, dashboard_address=None) as client:
            client.run(empty_folder)
            client.run({set_up})
            print(json.dumps(client.gather(client.map(meet, range({slots})))))
"""


def run_script(folder: Path, set_up: str, imports: str = "") -> list[dict]:
    """Describes the process of each slot."""
    script = textwrap.dedent(SCRIPT).format(slots=SLOTS, set_up=set_up, imports=imports)
    (folder / "script.py").write_text(script)
    environment = {**os.environ, "PYTHONPATH": str(Path(starling.__file__).parent.parent)}
    for name in ("STARLING_IMPORTS", "OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
        environment.pop(name, None)
    command = [sys.executable, "script.py"]
    output = subprocess.check_output(command, cwd=folder, env=environment, timeout=2 * TIMEOUT_SECONDS)
    return json.loads(output)


def test_each_fork_has_its_own_state_and_its_set_up(tmp_path):
    imports = "import dask.bag, numpy.random, pandas, requests, sqlalchemy"
    processes = run_script(tmp_path, 'lambda: setattr(sys, "state", "set up")', imports)
    assert len({process["process"] for process in processes}) == SLOTS
    assert len({number for process in processes for number in process["numbers"]}) == 2 * SLOTS
    for process in processes:
        assert (process["is_forked"], process["has_run_top_level"], process["state"]) == (True, True, "set up")
    assert len(list((tmp_path / "output").iterdir())) == SLOTS


def test_a_variable_that_run_sets_ends_the_forking(tmp_path):
    processes = run_script(tmp_path, 'lambda: os.environ.update(SET_BY_RUN="1")')
    assert [process["variable"] for process in processes] == ["1"] * SLOTS
    # The process that has emptied the folder stays, since that call is not repeated.
    assert sum(process["is_forked"] for process in processes) <= 1
