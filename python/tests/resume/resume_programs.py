"""The promise of resuming, for generated programs.

    python tests/resume/resume_programs.py [--package FOLDER] [--datasets] FIRST_SEED COUNT

A seed gives a script, its files, and the points at which all its processes get SIGKILL or SIGTERM.
Then the user edits the job, or somebody writes to any of its paths, between the runs or during the last. The journal
may be on another file system, and the project may be copied. `Trial` has a method for each part of the promise. With
`--datasets`, the tasks are those of `to_parquet` or `to_zarr`, which needs xarray and zarr.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import fnmatch
import gzip
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from resume_kills import TIMEOUT_SECONDS, kill_all, terminate_all

PACKAGE = Path(__file__).resolve().parents[2]
ITEMS = 5
FILES = {
    **{f"in/{item}.txt": f"input {item}" for item in range(ITEMS)},
    **{f"counts/{item}": "1" for item in range(ITEMS + 1)},
    "extra/a": "",
    "settings.txt": "2",
    "table.txt": "table",
    "model.py": "GAIN = open('settings.txt').read()\ndef gain(): return GAIN\n",
    "plugin.py": "NAME = 'first'\n",
    "out/0.txt": "of an earlier job",
    "totals": "0",
    "../beside/notes": "outside of the working directory",
}
READERS = {
    "built path": "Path('in', f'{item}.txt').read_text()",
    "optional file": "open('override.txt').read() if os.path.exists('override.txt') else ''",
    "listing": "' '.join(sorted(glob.glob('extra/*')))",
    "variable": "os.environ.get('SCALE', '')",
    "module's settings": "model.gain()",
    "cache": "load_table()",
    "plugin": "importlib.import_module('plugin').NAME",
    "optional module": "str(bool(importlib.util.find_spec('local_settings')))",
    "tree": "str(sorted(map(str, Path('extra').rglob('*'))))",
    "size": "str(os.path.getsize('table.txt'))",
    "thread": "ThreadPoolExecutor().submit(Path('table.txt').read_text).result()",
}
WRITERS = {
    "file": "Path('out', f'{item}.txt').write_text(value)",
    "file, unless it exists": "os.path.exists(path := f'out/{item}.once') or write_slowly(path, value)",
    "file outside": "write_slowly(f'../beside/{item}', value)",
    "private folder": "os.mkdir(f'counts/{item}.private', 0o700)",
    "native row": "with open('native.csv', 'ab') as file: os.write(file.fileno(), f'{item} {value}\\n'.encode())",
    "total": "Path('totals').write_text(increment(Path('totals').read_text()))",
    "renamed file": "Path(f'out/{item}.tmp').write_text(value); os.replace(f'out/{item}.tmp', f'out/{item}.done')",
    "new folder": "os.makedirs(f'plots/{item}'); Path(f'plots/{item}/plot').write_text(value * 20_000)",
    "row": "with open(RESULTS, 'a') as file: print(item, value, file=file)",
    # In text mode a row takes two writes, between which another thread's could corrupt the file in any run.
    "compressed row": "with gzip.open('log.gz', 'ab') as file: file.write(f'{item} {value}\\n'.encode())",
    "copied folder": "shutil.copytree('extra', f'copies/{item}')",
    "archive": "with zipfile.ZipFile(f'out/{item}.zip', 'a') as file: file.writestr(zipfile.ZipInfo('v'), value)",
    "counter": "increment_in_place(f'counts/{item}')",
    "shared file": "Path('status').write_text(str(item)); Path('status').write_text('busy')",
    "temporary file": "with tempfile.TemporaryDirectory(dir='.') as folder: Path(folder, 'part').write_text(value)",
    "link": "os.symlink('../extra', f'counts/{item}.link')",
    "moved input": "os.makedirs('done', exist_ok=True); os.rename(f'in/{item}.txt', f'done/{item}.txt')",
    "removed input": "os.remove(f'in/{item}.txt')",
}
CONSUMERS = ("moved input", "removed input")
SETUPS = (
    "pass",
    "Path(RESULTS).write_text('header\\n')",
    "shutil.rmtree('plots', ignore_errors=True)",
    "items = [it for it in items if not os.path.exists(f'out/{it}.done')]",
)
ITEM_LISTS = (f"list(range({ITEMS}))", "sorted(int(name[0]) for name in os.listdir('in'))")
SUBMISSIONS = (
    "client.gather(client.map(process, items))",
    "client.submit(list, [client.submit(process, it, pure=False) for it in items]).result()",
    "dask.delayed(list)([dask.delayed(process, pure=True)(it) for it in items]).compute()",
)
DATASET_SUBMISSIONS = (
    "to_parquet(items)",
    "to_parquet(items, overwrite=True, write_metadata_file=True)",
    "to_parquet(items, overwrite=True, partition_on='key')",
    "to_parquet(items[:2], overwrite=True), to_parquet(items[2:], append=True)",
    "to_parquet(items, append=True)",
    "to_zarr(items)",
    "to_zarr(items, mode='w')",
    "to_zarr(items[:2], mode='w'), to_zarr(items[2:], append_dim='t')",
)
DATASET_FUNCTIONS = """
def to_parquet(items, **options):
    import dask.dataframe as dd, pandas as pd
    def rows(item):
        return pd.DataFrame({'key': [item % 2], 'crc': [zlib.crc32(process(item).encode())]})
    dd.from_map(rows, items, meta={'key': int, 'crc': int}).to_parquet('data', write_index=False, **options)
    return sorted(pd.read_parquet('data').crc)

def to_zarr(items, **options):
    import dask.array as da, numpy as np, xarray as xr
    def block(items):
        return np.array([zlib.crc32(process(int(items[0])).encode())])
    values = da.from_array(np.array(items), 1).map_blocks(block, meta=np.array([0]))
    xr.Dataset({'v': ('t', values)}).to_zarr('data', consolidated=False, **options)
    return xr.open_zarr('data', chunks=None, consolidated=False).v.values.tolist()
"""
SCRIPT = """\
import functools, glob, gzip, importlib.util, logging, os, posix, shutil, tempfile, time, zipfile, zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import dask, model
from starling import Client

RESULTS = 'results.csv'

@functools.cache
def load_table():
    return open('table.txt').read()

def reach(point):
    # Neither `logging` nor `posix` is observed, and bytes are not taken for a path.
    handler = logging.FileHandler(b'../points')
    handler.handle(logging.makeLogRecord({{'msg': point}}))
    handler.close()
    while posix.stat(b'../points').st_size >= 2 * posix.stat(b'../limit').st_size:
        time.sleep(0.01)

def write_slowly(path, text):
    with open(path, 'w') as file:
        print(text[:5], end='', file=file, flush=True)
        reach('-')
        file.write(text[5:])

def increment(text):
    return str(int(text[0]) + 1) + text[1:]

def increment_in_place(path):
    with open(path, 'r+') as file:
        text = file.read()
        file.seek(0)
        file.write(increment(text))

def process(item):
    value = ' '.join(['version 1', str(item), {readers}])
    time.sleep(0.003)
    reach('<')
    {writers}
    reach('>')
    return value

def summarize():
    return sorted((path, Path(path).read_bytes()[:99]) for path in glob.glob('out/*') + glob.glob('plots/*/*'))
{functions}
if __name__ == '__main__':
    client = Client(n_workers=1, threads_per_worker={threads}, dashboard_address=None)
    items = {items}
    {setup}
    print(items, {submission})
    print(client.submit(summarize).result(), sorted(open(RESULTS)) if os.path.exists(RESULTS) else None)
    reach('.')
"""


def replace_in_script(old: str, new: str) -> Callable[[Path], object]:
    return lambda folder: (folder / "job.py").write_text((folder / "job.py").read_text().replace(old, new))


def write(name: str, text: str) -> Callable[[Path], object]:
    return lambda folder: (folder / name).write_text(text)


EDITS: dict[str, Callable[[Path], object]] = {
    "built path": write("in/1.txt", "input 9"),
    "optional file": write("override.txt", "corrected"),
    "listing": write("extra/b", ""),
    "variable": lambda folder: None,
    "module's settings": write("settings.txt", "3"),
    "cache": write("table.txt", "TABLE"),
    "plugin": write("plugin.py", "NAME = 'second'\n"),
    "optional module": write("local_settings.py", ""),
    "tree": write("extra/c", ""),
    "size": write("table.txt", "a longer table"),
    "thread": write("table.txt", "TABLE"),
    "dropped item": replace_in_script("    print(items", "    items = items[1:]\n    print(items"),
    "new code": replace_in_script("version 1", "version 2"),
    "new input": write(f"in/{ITEMS}.txt", "new"),
    "deleted output": lambda folder: (folder / "out/1.txt").unlink(missing_ok=True),
}
"""The edit of a reader has its name."""
OVERWRITTEN = {
    "f'{item}.txt').write_text": "job/out/?.txt",
    "os.replace": "job/out/?.done",
    "../beside/": "beside/?",
    "Path('status')": "job/status",
    "os.remove": "job/in/*",
    "os.rename": "job/in/*",
    "Path(RESULTS).write_text": "job/results.csv",
    "rmtree": "job/plots/*",
    "ZipFile": "job/out/?.zip",
    "to_parquet(items))": "job/data/part.*",
    "overwrite=True": "job/data/*",
    "mode='w'": "job/data/*",
}
"""If a script has this text, its own code replaces or removes these paths."""
FOREIGN = b"written by somebody else"
OWN_FILES = ("points", "limit", "result", "messages", "journal", "__pycache__")
Snapshot = dict[str, bytes | None]
"""The contents of each file of a project, and `None` for a folder."""


@dataclasses.dataclass
class Case:
    script: str
    threads: int
    kill_points: list[int]
    edit: str | None
    other_writer: str | None
    """When it writes: `at once`, `later` or `during` the last run."""
    place: str
    """`here`, a `copy` of the project, or with the journal on an `other disk`."""
    skips_by_itself: bool
    resets_files: bool
    ends_by_sigterm: bool

    @classmethod
    def generate(cls, seed: int, has_dataset: bool) -> Case:
        generator = random.Random(seed)
        readers = generator.sample(sorted(READERS), generator.randint(1, 3))
        writers = generator.sample(sorted(WRITERS.keys() - {generator.choice(CONSUMERS)}), generator.randint(2, 4))
        consumes = not set(writers).isdisjoint(CONSUMERS)
        # A consumed input cannot be edited.
        edits = [name for name in readers if name != "built path" or not consumes]
        edit = generator.choice([None, None, None, *edits, *(name for name in EDITS if name not in READERS)])
        other_writer = generator.choice([None, None, None, "at once", "later", "during"])
        # Tasks that overwrite a file at once have no definite result.
        threads = 1 if {"shared file", "total", "native row"} & set(writers) else generator.randint(1, 2)
        # A writer of Dask must get the same items in each run.
        items = generator.choice(ITEM_LISTS[:1] if has_dataset else ITEM_LISTS)
        setup = generator.choice(SETUPS[:-1] if has_dataset else SETUPS)
        script = SCRIPT.format(
            readers=", ".join(f"({READERS[name]})" for name in readers),
            writers="\n    ".join(WRITERS[name] for name in writers),
            threads=threads,
            items=items,
            setup=setup,
            submission=generator.choice(DATASET_SUBMISSIONS if has_dataset else SUBMISSIONS),
            functions=DATASET_FUNCTIONS * has_dataset,
        )
        kill_points = [generator.randint(4, 2 * ITEMS + 1)]
        if kill_points[0] < 7:
            kill_points.append(generator.randint(1, 4))
        return cls(
            script,
            threads,
            kill_points,
            None if other_writer else edit,
            other_writer,
            place=generator.choice(["here", "here", "copy", "other disk"]),
            skips_by_itself=(consumes and "listdir" in items) or ("renamed file" in writers and ".done" in setup),
            resets_files=("row" in writers and "RESULTS" in setup) or ("new folder" in writers and "rmtree" in setup),
            ends_by_sigterm=generator.random() < 0.3,
        )

    def overwrites(self, name: str) -> bool:
        return any(code in self.script and fnmatch.fnmatch(name, paths) for code, paths in OVERWRITTEN.items())


def create(project: Path, case: Case) -> Path:
    for name, text in {**FILES, "job.py": case.script}.items():
        (project / "job" / name).parent.mkdir(parents=True, exist_ok=True)
        (project / "job" / name).write_text(text)
    return project


def snapshot(project: Path) -> Snapshot:
    found = {}
    for path in sorted(project.rglob("*")):
        name = path.relative_to(project)
        if set(name.parts).isdisjoint(OWN_FILES):
            with contextlib.suppress(FileNotFoundError):
                found[str(name)] = None if path.is_dir() else path.read_bytes()
    return found


def describe(project: Path) -> dict[str, object]:
    """Tasks append their rows in any order."""
    found: dict[str, object] = {}
    for name, data in snapshot(project).items():
        text = gzip.decompress(data or b"") if name.endswith(".gz") else data or b""
        found[name] = sorted(text.splitlines()), (project / name).stat().st_mode
    return found


def differing(first: Mapping[str, object], second: Mapping[str, object]) -> list[str]:
    return sorted(name for name in {*first, *second} if first.get(name, 0) != second.get(name, 0))


@dataclasses.dataclass
class Outcome:
    code: int
    result: str
    messages: str
    points: str

    @property
    def has_stopped(self) -> bool:
        return self.code != 0 and ("ResumeError" in self.messages or "python -m starling:" in self.messages)


class Trial:
    def __init__(self, seed: int, root: Path, package: Path, has_dataset: bool, other_disk: str) -> None:
        self.case, self.generator = Case.generate(seed, has_dataset), random.Random(-seed)
        self.root, self.package = root, package
        self.project = create(root / "resumed", self.case)
        self.journal = other_disk if self.case.place == "other disk" else "../journal"
        self.original = snapshot(self.project)
        self.environment = {**os.environ, "PYTHONPATH": str(package)}
        self.outcomes: list[Outcome] = []
        self.foreign: list[str] = []

    def run(self, project: Path, pause_at: int = 1000, in_pause: Callable[[], None] | None = None) -> Outcome:
        """Without `in_pause`, the run is killed at that point."""
        points, limit, result, messages = (project / name for name in OWN_FILES[:4])
        points.write_text("")
        limit.write_bytes(bytes(pause_at))
        options = ["--resume", self.journal] if project == self.project else []
        command = [sys.executable, "-m", "starling", *options, "job.py"]
        with result.open("w") as stdout, messages.open("w") as stderr:
            process = subprocess.Popen(command, cwd=project / "job", env=self.environment, stdout=stdout, stderr=stderr)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        try:
            while process.poll() is None and points.stat().st_size < 2 * pause_at:
                assert time.monotonic() < deadline, f"the job hangs:\n{messages.read_text()}"
                time.sleep(0.005)
            if in_pause is not None and process.poll() is None:
                in_pause()
                limit.write_bytes(bytes(1000))
                process.wait(TIMEOUT_SECONDS)
        finally:
            if process.poll() is None:
                (terminate_all if self.case.ends_by_sigterm else kill_all)(process)
        return Outcome(process.returncode, result.read_text(), messages.read_text(), points.read_text())

    def write_as_somebody_else(self) -> None:
        """Takes the job's latest file, any other of its files, and any file at all. It adds one beside them."""
        files = {name: data for name, data in snapshot(self.project).items() if data is not None}
        names = [name for name in files if not name.endswith(".py") and "tmp" not in name and "/." not in name]
        written = [name for name in names if files[name] != self.original.get(name)] or names
        latest = max(written, key=lambda name: (self.project / name).stat().st_mtime_ns)
        chosen = [latest, self.generator.choice(written), self.generator.choice(names)]
        for name in {*self.generator.sample(chosen, 2), f"{os.path.dirname(latest)}/_notes"}:
            # Only its time tells who has written a file that the killed task had open.
            if files.get(name) == b"versi" and self.case.other_writer != "later":
                continue
            with (self.project / name).open("ab") as file:
                file.write(b"\n" + FOREIGN + b"\n")
            if self.case.other_writer == "later":
                os.utime(self.project / name, (time.time() + 600,) * 2)
            self.foreign.append(name)

    def check(self) -> None:
        case = self.case
        for point in case.kill_points:
            self.outcomes.append(self.run(self.project, point))
        source, at_copy = self.project, snapshot(self.project)
        if case.place == "copy":
            self.project = shutil.copytree(source, self.root / "copy", symlinks=True)
        if case.edit is not None:
            EDITS[case.edit](self.project / "job")
            self.environment.update({"SCALE": "2"} if case.edit == "variable" else {})
        if case.other_writer in ("at once", "later"):
            self.write_as_somebody_else()
        before = snapshot(self.project)
        # An open file keeps its inode from being used again.
        with (self.project / "job/totals").open() as totals:
            resumed = self.run(self.project, self.generator.randint(1, 3), self.look_during_run)
            self.outcomes.append(resumed)
            assert os.path.samestat(os.fstat(totals.fileno()), os.stat(totals.name)), "a file has another inode"
        after = snapshot(self.project)
        assert source == self.project or snapshot(source) == at_copy, "the original project has changed"
        self.check_foreign_bytes(after)
        self.check_nothing_is_doubled(after)
        if resumed.code != 0:
            return self.check_failure(resumed, before, after)
        if case.edit == "dropped item":
            self.check_unused_outputs(resumed, before, after)
        elif case.other_writer is None and case.edit != "new code":
            self.compare_with_unbroken_run(resumed)

    def look_during_run(self) -> None:
        copies = [name for name in snapshot(self.project) if name.endswith(("-undone", "-hidden"))]
        assert not copies, "a copy lies among the outputs"
        if self.case.other_writer == "during":
            self.write_as_somebody_else()

    def check_foreign_bytes(self, after: Snapshot) -> None:
        for name in self.foreign:
            assert self.case.overwrites(name) or FOREIGN in (after.get(name) or b""), f"foreign bytes are gone: {name}"

    def check_nothing_is_doubled(self, after: Snapshot) -> None:
        for name, data in after.items():
            if name.endswith(".csv"):
                items = [line[0] for line in data.splitlines() if b"version" in line and line[:1].isdigit()]
                assert len(items) == len(set(items)), f"a row is there twice: {name}"
            elif fnmatch.fnmatch(name, "job/counts/?"):
                assert data[:1] in b"12", f"an update counts twice: {name}"
        assert int(after["job/totals"][:1]) <= ITEMS + (self.case.edit == "new input"), "an update counts twice: totals"

    def check_failure(self, resumed: Outcome, before: Snapshot, after: Snapshot) -> None:
        case = self.case
        if not resumed.has_stopped:
            # A plain second run fails in the same way.
            is_obstructed = "FileExistsError" in resumed.messages or "FileNotFoundError" in resumed.messages
            has_broken_dataset = any(name.startswith("job/data") for name in self.foreign)
            # Without the first item, each partition of a data set has another task.
            has_other_tasks = case.edit == "new code" or (case.edit == "dropped item" and "to_zarr" in case.script)
            assert has_broken_dataset or (is_obstructed and (self.foreign or has_other_tasks)), "it has failed"
            return
        assert self.foreign or case.edit in ("plugin", "new code", "dropped item"), "the run has stopped"
        if case.other_writer != "during" and not case.skips_by_itself:
            assert "." not in resumed.points, "the run has stopped after all its work"
        names = [os.path.basename(name) for name in after]
        assert any(name in resumed.messages.splitlines()[-1] for name in names), "the stop names no file"
        if not resumed.points and "rolled back" not in resumed.messages and "moved" not in resumed.messages:
            changed = [name for name in differing(before, after) if before.get(name) and not case.overwrites(name)]
            assert not changed, f"a run that has stopped has changed files: {changed}"

    def check_unused_outputs(self, resumed: Outcome, before: Snapshot, after: Snapshot) -> None:
        for name in ("job/out/0.txt", "job/out/0.done", "job/out/0.once", "beside/0"):
            if before.get(name) != self.original.get(name) and "rolled back" not in resumed.messages:
                assert after.get(name) == before[name], f"a finished output is gone: {name}"
                assert "only an earlier run has written" in resumed.messages, f"an output is not listed: {name}"

    def compare_with_unbroken_run(self, resumed: Outcome) -> None:
        case = self.case
        if case.skips_by_itself and (case.edit or case.resets_files):
            return
        project = create(self.root / "unbroken", case)
        if case.edit is not None:
            EDITS[case.edit](project / "job")
        unbroken = self.run(project)
        assert unbroken.code == 0, unbroken.messages
        assert case.skips_by_itself or resumed.result == unbroken.result, f"the result differs: {resumed.result}"
        names = differing(describe(self.project), describe(project))
        assert not names, f"the folder differs: {names}"
        if case.edit is None and not case.resets_files:
            repeated = sum(outcome.points.count("<") for outcome in self.outcomes) - ITEMS
            assert repeated <= case.threads * len(case.kill_points), "too many tasks have run again"


def check(seed: int, root: Path, package: Path = PACKAGE, has_dataset: bool = False) -> None:
    """Raises `AssertionError` if the promise is broken."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other_disk:
        trial = Trial(seed, root, package, has_dataset, other_disk)
        try:
            trial.check()
        except AssertionError as error:
            case = dataclasses.replace(trial.case, script="")
            program = trial.case.script.partition("def process")[2].replace(DATASET_FUNCTIONS, "")
            messages = "".join(outcome.messages for outcome in trial.outcomes)
            raise AssertionError(f"seed {seed}: {error}\n{case} {trial.foreign}\n{program}{messages}") from error


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--package", type=Path, default=PACKAGE, help="the folder that has the package `starling`")
    parser.add_argument("--datasets", action="store_true", help="write Parquet files and Zarr stores")
    parser.add_argument("first_seed", type=int)
    parser.add_argument("count", type=int)
    options, failures = parser.parse_args(), 0
    for seed in range(options.first_seed, options.first_seed + options.count):
        with tempfile.TemporaryDirectory() as root:
            try:
                check(seed, Path(root), options.package, options.datasets)
            except AssertionError as error:
                failures += 1
                print(error, flush=True)
    sys.exit(f"{failures} of {options.count} programs break the promise" if failures else 0)


if __name__ == "__main__":
    main()
