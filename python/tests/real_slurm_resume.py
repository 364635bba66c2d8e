"""The job script of `docs/resume.md` on a real Slurm. Two allocations end at their time limit, which takes 3 minutes:

deploy/check/slurm NODE tests/real_slurm_resume.py -k three_allocations
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from pathlib import Path

PROGRAM = """
import os, time
from dask.distributed import Client

def square(x):
    # Each allocation has time for ten more tasks.
    time.sleep(0.01 if x < 10 * int(os.environ["SLURM_ARRAY_TASK_ID"]) else 3600)
    with open("tasks.log", "a") as log:
        print(os.environ["SLURM_ARRAY_TASK_ID"], file=log)
    return x * x

with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
    print("total", sum(client.submit(square, x).result() for x in range(30)))
"""


def test_a_job_that_needs_three_allocations(tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs" / "resume.md").read_text()
    (script,) = re.findall(r"```sh\n(#!.*?)```", page, re.DOTALL)
    (tmp_path / "job.sh").write_text(script)
    (tmp_path / "analysis.py").write_text(PROGRAM)
    environment = {**os.environ, "PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
    subprocess.run(["sbatch", "--time=1", "job.sh"], cwd=tmp_path, env=environment, check=True)
    deadline = time.monotonic() + 600
    while subprocess.check_output(["squeue", "--noheader"]):
        assert time.monotonic() < deadline
        time.sleep(2)
    outputs = [file.read_text() for file in sorted(tmp_path.glob("slurm-*.out"))]
    assert ["TIME LIMIT" in output for output in outputs] == [True, True, False], outputs
    assert "resumed 20 of 30 tasks" in outputs[2]
    assert f"total {sum(x * x for x in range(30))}" in outputs[2]
    assert (tmp_path / "tasks.log").read_text().split() == [*"1" * 10, *"2" * 10, *"3" * 10]
    assert os.listdir(tmp_path / "journal") == []
