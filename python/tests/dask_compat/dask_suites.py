"""Runs upstream test suites on a two-slot cluster. Unknown arguments are passed to pytest.

python tests/dask_compat/dask_suites.py                     a selection of Dask's tests, and xarray's tests of Dask
python tests/dask_compat/dask_suites.py --quick             a part of them that takes less than two minutes
python tests/dask_compat/dask_suites.py --all               all tests of Dask's collections
python tests/dask_compat/dask_suites.py --native [--quick]  those of frames, with even the smallest on the engine
python tests/dask_compat/dask_suites.py --blocks            those of arrays, with fast blocks of any size

STARLING_PROGRAM names the program to test, unless the package is installed with its own.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path

ALL = ("dask.bag", "dask.array", "dask.dataframe", "dask.tests", "xarray.tests.test_dask")
SELECTION = (
    "dask.bag.tests.test_bag",
    "dask.array.tests.test_array_core",
    "dask.array.tests.test_linalg",
    "dask.array.tests.test_map_blocks",
    "dask.array.tests.test_overlap",
    "dask.array.tests.test_rechunk",
    "dask.array.tests.test_reductions",
    "dask.array.tests.test_xarray",
    "dask.tests.test_base",
    "dask.tests.test_delayed",
    "dask.tests.test_graph_manipulation",
    "dask.tests.test_hlgexpr",
    "dask.dataframe.dask_expr.tests.test_collection",
    "dask.dataframe.dask_expr.tests.test_groupby",
    "dask.dataframe.dask_expr.tests.test_merge",
    "dask.dataframe.dask_expr.tests.test_shuffle",
    "xarray.tests.test_dask",
)
QUICK = (
    "dask.bag.tests.test_bag::test_bag_groupby_normal_hash",
    "dask.bag.tests.test_bag::test_foldby",
    "dask.bag.tests.test_bag::test_frequencies",
    "dask.array.tests.test_map_blocks",
    "dask.array.tests.test_xarray",
    "dask.tests.test_delayed",
    "dask.dataframe.dask_expr.tests.test_shuffle",
    "xarray.tests.test_dask::TestVariable",
)

FRAMES = "dask.dataframe.dask_expr.tests"
# The test modules, and the minimum number of their computations that must run on the engine.
NATIVE = [f"{FRAMES}.test_{name}" for name in ("collection", "groupby", "merge", "reductions", "shuffle")], 500
NATIVE_QUICK = [f"{FRAMES}.test_reductions", f"{FRAMES}.test_merge::test_merge"], 110
BLOCKS = (
    "dask.array",
    "xarray.tests.test_dask",
    *(f"xarray.tests.test_{it}" for it in ("groupby", "rolling", "weighted")),
)


def main() -> int:
    """Returns pytest's exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--quick", action="store_const", dest="tests", const=QUICK, default=SELECTION)
    modes.add_argument("--all", action="store_const", dest="tests", const=ALL)
    modes.add_argument("--blocks", action="store_const", dest="tests", const=BLOCKS)
    parser.add_argument("--native", action="store_true")
    arguments, options = parser.parse_known_args()
    if arguments.native:
        arguments.tests, floor = NATIVE_QUICK if arguments.tests is QUICK else NATIVE
        options = ["-p", "native_plugin", f"--native-floor={floor}", *options]
    elif arguments.tests is BLOCKS:
        options = ["-p", "native_plugin", *options]
    folder = Path(__file__).parent
    paths = [str(folder), str(folder.parent), str(folder.parents[1]), os.environ.get("PYTHONPATH", "")]
    selection = ["-p", "dask_plugin", "--pyargs", *arguments.tests]
    # Dask's tests are small, so more threads per array would only cause contention.
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    # Long tracebacks print arguments, and one known failure has an array whose memory map is already closed.
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", *selection, *options]
    command += ["-p", "strict_plugin", "-p", "skips_plugin", "--skips-need=upstream-suite"]
    return subprocess.run(command, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main())
