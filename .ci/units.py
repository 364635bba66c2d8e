"""The units of CI's queue: a folder of Python's tests, a Rust package, or an optional step.

Folders and packages are discovered, so a new one is tested without an edit here.
"""

from __future__ import annotations

import functools

from pool import ROOT
from rust_packages import read_workspace
from steps import (
    ALONE,
    CARGO,
    FULL,
    GATE,
    MINIMAL,
    ON_FULL,
    ON_WHOLE_PRODUCT,
    OPTIONAL,
    PYTEST,
    RELEASE,
    TEST_BUILD,
    WAITING,
    Step,
)

PYTHON_INPUTS = (
    ".ci/pins/tests.txt",
    ".ci/venv",
    "python/check",
    "python/examples",
    "python/pyproject.toml",
    "python/starling",
    "python/tests",
)
PAGES_OF_FOLDER = {"package": ("docs/api/*.md", "docs/getting-started-python.md", "docs/nightly-jobs.md")}
"""The pages that the tests of a folder read."""
SHARDS_OF_FOLDER = {"clusters": 3, "frames": 3, "resume": 2, "shuffle": 2, "sql": 2}
"""A large folder is divided, so that each unit fits between the gate and the earliest deadline."""
LEAVING_TESTS = "tests/clusters/test_leaving.py"
"""These wait nearly all the time, so they run beside others."""

PACKAGES_WITHOUT_UNIT = ("bench", "starling-manual-tests")
"""The steps `bench` and `rust-pages` test them."""


def python_unit(name: str, purpose: str, folder: str, arguments: str) -> Step:
    return Step(
        name,
        purpose,
        f"{ON_FULL} {PYTEST} --part queue {arguments}",
        needs=FULL,
        paths=(*PYTHON_INPUTS, *PAGES_OF_FOLDER.get(folder, ())),
        packages=("node",),
        own_paths=(f"python/tests/{folder}",),
    )


def list_python_units() -> list[Step]:
    folders = sorted({file.relative_to(ROOT).parts[2] for file in ROOT.glob("python/tests/*/**/test_*.py")})
    units = []
    for folder in folders:
        name = f"python-{folder.replace('_', '-')}"
        purpose = f"the slow tests in python/tests/{folder}"
        arguments = f"tests/{folder} --ignore {LEAVING_TESTS}"
        count = SHARDS_OF_FOLDER.get(folder, 1)
        if count == 1:
            units.append(python_unit(name, purpose, folder, arguments))
            continue
        for shard in range(1, count + 1):
            shard_arguments = f"{arguments} --shard {shard}/{count}"
            units.append(python_unit(f"{name}-{shard}", f"a part of {purpose}", folder, shard_arguments))

    leaving = python_unit("python-leaving", "workers that retire or get signals", "clusters", LEAVING_TESTS)
    blocks = Step(
        "blocks",
        "fast blocks with flox, Numba and Zarr",
        "STARLING_PROGRAM=target/quick/starling-minimal python/tests/blocks/check",
        needs=MINIMAL,
        paths=(*PYTHON_INPUTS, ".ci/pins/blocks.txt"),
        packages=("starling-minimal",),
        own_paths=("python/tests/blocks",),
    )
    return [*units, leaving._replace(load=WAITING), blocks]


def list_rust_units() -> list[Step]:
    units = []
    for package in sorted(read_workspace()):
        if package.test_roots and package.name not in PACKAGES_WITHOUT_UNIT:
            unit = Step(
                f"rust-{package.name.removeprefix('starling-')}",
                f"the tests of {package.name} that a plain ./test leaves out",
                f".ci/rust-tests package {package.name}",
                needs=(TEST_BUILD.name,),
                # nextest fills the cores, and clusters would miss their timers beside other steps.
                load=ALONE,
                locks=CARGO,
                packages=(package.name,),
                own_paths=(str(package.folder),),
            )
            units.append(unit)

    examples = Step(
        "rust-doc-examples",
        "the examples in Rust's documentation",
        ".ci/rust-tests doc",
        needs=FULL,
        locks=CARGO,
        packages=tuple(package.name for package in sorted(read_workspace())),
    )
    pages = Step(
        "rust-pages",
        "the Rust blocks and the commands of the README and the manual",
        ".ci/rust-tests pages",
        needs=FULL,
        locks=CARGO,
        paths=("README.md", "docs/*.md"),
        packages=("node", "starling-manual-tests"),
    )
    return [*units, examples, pages]


def add_product_inputs(unit: Step) -> Step:
    """The tests of the Python package are inputs too, since most of these units run or import some of them."""
    return unit._replace(paths=(*unit.paths, *PYTHON_INPUTS), packages=("node",), own_paths=unit.paths)


@functools.cache
def list_units() -> list[Step]:
    return [*list_python_units(), *list_rust_units(), *OPTIONAL, *map(add_product_inputs, ON_WHOLE_PRODUCT)]


def list_steps() -> list[Step]:
    return [*GATE, TEST_BUILD, *list_units(), *RELEASE]
