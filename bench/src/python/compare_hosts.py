"""Runs large jobs on workers that are separate hosts, and compares systems by time and by bytes sent and written.

Each result is a JSON line on standard output, and a readable line on standard error. The exit code is 1 if Starling
fails or is wrong. PYTHONPATH and STARLING_PROGRAM select the Starling build to measure.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import os
import sys
from pathlib import Path

from harness.results import Result
from hosts.jobs import JOBS, Job, write_files
from hosts.trial import Trial

SYSTEMS = ("starling", "dask")


def main() -> int:
    options = parse_options()
    selected = {name for name in JOBS if any(text in name for text in options.only.split(","))}
    selected |= {job.kill[0] for job in JOBS.values() if job.kill and job.name in selected}
    results: dict[tuple[str, str], Result] = {}
    for job in (job for job in JOBS.values() if job.name in selected):
        write_files(job, options.data, options.size)
        for system in options.systems:
            result = results[job.name, system] = measure(job, system, options, results)
            print(json.dumps(dataclasses.asdict(result)), flush=True)
            traffic = [f"{name} {result.usage.get(f'{name}_mb', 0):.0f} MB" for name in ("sent", "written")]
            print(result.describe(), *traffic, sep="  ", file=sys.stderr)
    return int(any(not result.ok for result in results.values() if result.system == "starling"))


def measure(job: Job, system: str, options: argparse.Namespace, earlier: dict[tuple[str, str], Result]) -> Result:
    result, kill_after = Result(job.name, system, options.size), None
    if job.kill:
        if not (unbroken := earlier[job.kill[0], system]).ok:
            return dataclasses.replace(result, note=f"{unbroken.case} has failed")
        kill_after = unbroken.median * job.kill[1]
    count, files = job.scaled_count(options.size), str(job.folder(options.data.resolve(), options.size))
    cluster = options.workers, options.memory_limit, job.rate
    outcome = Trial(system, job.name, count, files, *cluster, options.timeout, kill_after).run()
    if "error" in outcome:
        return dataclasses.replace(result, note=outcome["error"])
    is_wrong, seconds, usage = outcome["wrong"], [outcome["seconds"]], outcome["usage"]
    return dataclasses.replace(result, seconds=seconds, usage=usage, wrong=is_wrong, note="wrong answer" * is_wrong)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", type=lambda text: text.split(","), default=SYSTEMS, help="starling,dask")
    parser.add_argument("--only", default="", help="only the jobs whose name contains one of these texts")
    parser.add_argument("--size", type=float, default=1.0, help="a factor for the count of partitions or tasks")
    parser.add_argument("--workers", type=int, default=4, choices=range(2, 255), metavar="N")
    parser.add_argument("--memory-limit", type=int, default=10**9, metavar="BYTES", help="of each worker")
    parser.add_argument("--timeout", type=float, default=240, metavar="SECONDS", help="of each job")
    parser.add_argument("--data", type=Path, default=Path(__file__).parents[3] / ".bench" / "hosts", metavar="FOLDER")
    options = parser.parse_args()
    if unknown := set(options.systems) - set(SYSTEMS):
        parser.error(f"{unknown.pop()} is no system: give {' or '.join(SYSTEMS)}")
    if "starling" in options.systems and "STARLING_PROGRAM" not in os.environ:
        parser.error("set STARLING_PROGRAM to the path of `node`")
    return options


if __name__ == "__main__":
    sys.exit(main())
