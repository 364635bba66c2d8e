"""The promise of resuming, for generated programs.

    python tests/resume/resume_programs.py [--package FOLDER] [--datasets] FIRST_SEED COUNT

A seed gives a script, its files, the points at which all its processes are killed, and an edit. The resumed run must
leave the result and the folder of one unbroken run on the original folder with that edit, or stop with `ResumeError`
and change nothing. Without an edit it must skip the finished tasks. With `--datasets`, the tasks are those of
`to_parquet` or `to_zarr`, which needs xarray and zarr.
"""

from __future__ import annotations

import argparse
import dataclasses
import gzip
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from resume_kills import TIMEOUT_SECONDS, kill_all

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
    "file, unless it exists": "os.path.exists(path := f'out/{item}.once') or Path(path).write_text(value)",
    "renamed file": "Path(f'out/{item}.tmp').write_text(value); os.replace(f'out/{item}.tmp', f'out/{item}.done')",
    "new folder": "os.makedirs(f'plots/{item}'); Path(f'plots/{item}/plot').write_text(value * 20_000)",
    "row": "with open(RESULTS, 'a') as file: print(item, value, file=file)",
    # In text mode a row takes two writes, between which another thread's could corrupt the file in any run.
    "compressed row": "with gzip.open('log.gz', 'ab') as file: file.write(f'{item} {value}\\n'.encode())",
    "copied folder": "shutil.copytree('extra', f'copies/{item}')",
    "archive": "with zipfile.ZipFile(f'out/{item}.zip', 'a') as file: file.writestr(zipfile.ZipInfo('v'), value)",
    "counter": "(path := Path('counts', str(item))).write_text(str(int(path.read_text()) + 1))",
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
    if posix.stat(b'../points').st_size >= 2 * posix.stat(b'../limit').st_size:
        time.sleep(600)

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
REFUSED_EDITS = ("plugin",)


@dataclasses.dataclass
class Case:
    script: str
    threads: int
    kill_points: list[int]
    edit: str | None

    @classmethod
    def generate(cls, seed: int, has_dataset: bool) -> Case:
        generator = random.Random(seed)
        readers = generator.sample(sorted(READERS), generator.randint(1, 3))
        writers = generator.sample(sorted(WRITERS.keys() - {generator.choice(CONSUMERS)}), generator.randint(1, 3))
        # A consumed input cannot be edited.
        edits = [it for it in readers if it != "built path" or set(writers).isdisjoint(CONSUMERS)]
        edit = generator.choice([None, None, *edits, *edits, *(it for it in EDITS if it not in READERS)])
        # Tasks that overwrite a file at once cannot tell whose version it has.
        threads = 1 if "shared file" in writers else generator.randint(1, 2)
        script = SCRIPT.format(
            readers=", ".join(f"({READERS[it]})" for it in readers),
            writers="\n    ".join(WRITERS[it] for it in writers),
            threads=threads,
            items=generator.choice(ITEM_LISTS),
            setup=generator.choice(SETUPS),
            submission=generator.choice(DATASET_SUBMISSIONS if has_dataset else SUBMISSIONS),
            functions=DATASET_FUNCTIONS * has_dataset,
        )
        kill_points = [generator.randint(4, 2 * ITEMS + 1), *[generator.randint(1, 4)] * generator.randint(0, 1)]
        return cls(script, threads, kill_points, edit)


def create(root: Path, case: Case) -> Path:
    for name, text in {**FILES, "job.py": case.script}.items():
        (root / "job" / name).parent.mkdir(parents=True, exist_ok=True)
        (root / "job" / name).write_text(text)
    return root / "job"


def lines_of(path: Path) -> list[bytes]:
    return sorted((gzip.decompress if path.suffix == ".gz" else bytes)(path.read_bytes()).splitlines())


def snapshot(folder: Path) -> dict[str, object]:
    """Tasks append their rows in any order."""
    return {
        str(path.relative_to(folder)): "folder" if path.is_dir() else lines_of(path)
        for path in folder.rglob("*")
        if "__pycache__" not in path.parts
    }


@dataclasses.dataclass
class Outcome:
    code: int
    result: str
    messages: str
    points: str


def run(folder: Path, package: Path, resumes: bool, edit: str | None = None, kill_at: int = 1000) -> Outcome:
    points, result, messages = (folder.parent / name for name in ("points", "result", "messages"))
    points.write_text("")
    (folder.parent / "limit").write_bytes(bytes(kill_at))
    command = [sys.executable, "-m", "starling", *["--resume", "../journal"] * resumes, "job.py"]
    environment = {**os.environ, "PYTHONPATH": str(package), **({"SCALE": "2"} if edit == "variable" else {})}
    with result.open("w") as stdout, messages.open("w") as stderr:
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=stdout, stderr=stderr)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    try:
        while process.poll() is None and points.stat().st_size < 2 * kill_at:
            assert time.monotonic() < deadline, f"the job hangs:\n{messages.read_text()}"
            time.sleep(0.005)
    finally:
        if process.poll() is None:
            kill_all(process)
    return Outcome(process.returncode, result.read_text(), messages.read_text(), points.read_text())


def check(seed: int, root: Path, package: Path = PACKAGE, has_dataset: bool = False) -> None:
    """Raises `AssertionError` if the promise is broken."""
    case = Case.generate(seed, has_dataset)
    original, folder = create(root / "unbroken", case), create(root / "resumed", case)
    killed = [run(folder, package, True, kill_at=case.kill_points[0])]
    # A second kill may come before the edit, or after it.
    edits_first = seed % 2 == 0
    for step in ("edit", "kill") if edits_first else ("kill", "edit"):
        if step == "edit" and case.edit is not None:
            for each in (original, folder):
                EDITS[case.edit](each)
        elif step == "kill" and case.kill_points[1:] and case.kill_points[0] < 2 * ITEMS - 4:
            killed.append(run(folder, package, True, case.edit if edits_first else None, case.kill_points[1]))
    before = snapshot(folder)
    resumed = run(folder, package, True, case.edit)
    context = f"seed {seed}, edit {case.edit}, kills {case.kill_points}:\n{case.script}\n{resumed.messages}"
    if resumed.code != 0:
        assert case.edit in REFUSED_EDITS, f"the run has failed, {context}"
        assert "--resume-anyway" in resumed.messages, f"the run has failed, {context}"
        assert snapshot(folder) == before, f"a refused run has changed the folder, {context}"
        return
    unbroken = run(original, package, False, case.edit)
    assert unbroken.code == 0, unbroken.messages
    assert resumed.result == unbroken.result, f"the result differs, {context}{resumed.result}{unbroken.result}"
    files, expected = snapshot(folder), snapshot(original)
    differing = sorted(name for name in {*files, *expected} if files.get(name) != expected.get(name))
    assert not differing, f"the folder differs in {differing}, {context}"
    if case.edit is None:
        repeated = sum(it.points.count("<") for it in (*killed, resumed)) - ITEMS
        assert repeated <= case.threads * len(killed), f"too many tasks have run again, {context}"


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
