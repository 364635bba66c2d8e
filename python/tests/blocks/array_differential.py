"""Runs random xarray programs with fast blocks, and compares them with Dask's synchronous scheduler.

    python array_differential.py SEED COUNT [--cluster] [--compare] [--numbagg]

Without `--cluster` the rewritten graphs run in this process. A program whose floats were summed in another order does
not compare or round them afterwards, since a tie could then fall either way. `--compare` also compares each native
step with its original. Numba compiles for minutes, so numbagg is used only with `--numbagg`.

Each program of such a run calls users' functions that change, return or keep their blocks: `careless_functions.py`.
"""

import collections
import gc
import importlib.util
import re
import sys
import tempfile
import warnings

if __name__ == "__main__" and "--numbagg" not in sys.argv:
    # Dask looks for it on import.
    sys.modules["numbagg"] = None

import careless_functions
import dask
import numpy as np
import pandas as pd
import xarray as xr
from block_runs import ANY_SIZE, load_kernels, outcomes

from starling import Client
from starling._blocks.unknown import grouping
from starling._protocol.fused_steps import run_branches
from starling._shuffle.arrays import local_rechunk

STORES = [name.lower() for name in ("zarr", "netCDF4", "h5netcdf") if importlib.util.find_spec(name)]
TOLERANCES = {np.dtype("f2"): 2e-3, np.dtype("f4"): 2e-5, np.dtype("f8"): 1e-12}
"""By the narrowest dtype that has held a sum. They are relative to the largest value since, as terms may cancel."""
FIT_TOLERANCE = 1e-9
"""A fit over a few days, in nanoseconds since 1970, has a condition number of some thousands."""


class Program:
    def __init__(self, seed, folder):
        self.rng, self.lines, self.is_exact = np.random.default_rng(seed), [], True
        # The variables that each one is computed from, and those that depend on a sum.
        self.operands = {}
        self.inexact = set()
        self.fits = set()
        self.scope = {"np": np, "xr": xr, "reverse": reverse, **self._open(f"{folder}/{seed}")}

    def pick(self, *options):
        return options[self.rng.integers(len(options))]

    def _open(self, path):
        rng = self.rng
        sizes = {"time": int(rng.integers(12, 45)), "y": int(rng.integers(2, 9)), "x": self.pick(3, 8, 40)}
        coordinates = {"time": pd.date_range("2020-01-20", periods=sizes["time"], freq=self.pick("D", "5D"))}
        coordinates |= {name: np.linspace(-60, 60, sizes[name]) for name in "yx"}
        variables, encoding = {}, {}
        for name in "abc":
            values = rng.normal(self.pick(0, 20), 5, tuple(sizes.values())).round(self.pick(0, 3))
            values = values.astype(self.pick("f4", "f4", "f8", "f8", "i2", "i8", "u1"))
            if values.dtype.kind == "f":
                values[rng.random(values.shape) < self.pick(0, 0.05, 0.4)] = np.nan
                values[:, 0, 0] *= self.pick(1, np.nan)
                packed = {"dtype": "i2", "scale_factor": self.pick(0.01, np.float32(0.5)), "_FillValue": -999}
                encoding[name] = self.pick({}, {}, {"_FillValue": -1e9}, packed, packed | {"add_offset": 3.0})
            variables[name] = tuple(sizes), values
        variables["m"] = ("y", "x"), rng.integers(0, 4, (sizes["y"], sizes["x"]))
        chunks = {"time": self.pick(1, 3, 7, 7, 16, 16, -1), "y": self.pick(-1, -1, 3), "x": self.pick(-1, -1, 20)}
        data, store = xr.Dataset(variables, coordinates), self.pick(None, None, None, *STORES)
        if store == "zarr":
            data.chunk(chunks).to_zarr(path, encoding=encoding, consolidated=False, zarr_format=self.pick(2, 3))
            data = xr.open_zarr(path, consolidated=False, chunks=self.pick({}, {"time": 10}))
        elif store:
            data.to_netcdf(path, engine=store, encoding={name: it | {"zlib": True} for name, it in encoding.items()})
            data = xr.open_dataset(path, engine=store, chunks=chunks)
        self.lines.append(f"# {store} {sizes} {chunks} {dict(data.dtypes)}")
        return dict(data.chunk(chunks) if store is None else data)

    def add_line(self):
        """Adds a variable, unless xarray refuses the expression."""
        names = [name for name, value in self.scope.items() if isinstance(value, xr.DataArray)]
        a, b = self.pick(*names[-3:], *names), self.pick(*names)
        if not (dims := self.scope[a].dims):
            return
        dim, number = self.pick(*dims), self.pick(2, 0.5, 3, -1.5)
        fold = self.pick("sum", "mean", "mean", "max", "min", "std", "var", "count")
        moving = [
            *(f"{a} {self.pick('+', '-', '*')} {it}" for it in (b, b, number)),
            f"{a} / (abs({b}) + 1.5)",
            f"{a} ** 2",
            f"np.{self.pick('tanh', 'cos', 'arctan')}({a} * np.float32(0.01))",
            f"np.hypot({a}, {b})",
            f"{a}.clip({self.pick('0', 'None, 9', '1, 4')})",
            f"{a}.astype('f8')",
            f"{a}.fillna({self.pick(b, 0)})",
            f"{a}.transpose(*{dims[::-1]})",
            f"{a}.isel({dim}={self.pick('slice(1, None)', 'slice(None, None, 2)', '0', '[1, 0]')})",
            f"{a}.chunk({dim}={self.pick(-1, 2, 5)})",
            f"{a}.shift({dim}=1)",
            f"{a}.diff('{dim}')",
            f"{a}.cumsum('{dim}')",
            f"{a}.copy(data={a}.data.map_blocks(reverse, meta={a}.data._meta))",
            f"xr.concat([{a}, {a} * 2], 'member')",
            f"{a}.chunk({dim}=-1).quantile({self.pick(0.3, [0.5, 0.9])}, '{dim}').drop_vars('quantile')",
            f"{a}.chunk({dim}=-1).median('{dim}')",
        ]
        comparing = [
            f"{a}.where({b} > {number})",
            f"xr.where({a} < {b}, {a}, {number})",
            f"({a} > {number}).{self.pick('any', 'all', 'sum', 'mean')}('{dim}')",
            f"{a}.fillna(0).{self.pick('argmax', 'argmin', 'idxmax')}('{self.pick(*dims[1:] or dims)}')",
            f"{a} // 3 % 4",
            f"np.log({a})",
        ]
        summing = [
            f"{a}.{fold}('{dim}')",
            f"{a}.{fold}({self.pick('', list(dims[1:]))})",
            f"{a}.{self.pick('sum', 'mean', 'max', 'var')}('{dim}', skipna=False)",
            f"{a} - {a}.mean('{dim}')",
            f"{a}.weighted(np.cos(np.deg2rad({a}.y))).{self.pick('mean', 'sum')}({list(dims[-2:])})",
            f"{a}.rolling({dim}={self.pick(2, 3)}, {self.pick('center=True', 'min_periods=1', '')}).{fold}()",
            f"{a}.coarsen({dim}=2, boundary='trim').{fold}()",
            f"{a}.groupby('time.{self.pick('month', 'dayofweek')}').{fold}()",
            f"{a}.groupby('time.month') - {a}.groupby('time.month').mean()",
            f"{a}.resample(time='{self.pick('MS', '10D', '3D')}').{fold}()",
            f"{a}.groupby(m.compute()).{fold}()",
            f"{a}.groupby(m=xr.groupers.UniqueGrouper(labels=[1, 2, 9])).{fold}()".replace(
                ".group", ".assign_coords(m=m).group", 1
            ),
            f"{a}.chunk({dim}=-1).polyfit('{dim}', 1).polyfit_coefficients",
        ]
        options = self.pick(moving, summing, comparing if self.is_exact else moving)
        expression, name = self.pick(*options), f"v{len(self.lines)}"
        try:
            value = eval(expression, self.scope)
        except Exception:
            return
        if value.chunks is not None and value.size < 200_000 and len(value.__dask_graph__()) < 500:
            self.scope[name] = value
            self.lines.append(f"{name} = {expression}")
            self.is_exact &= options is not summing
            self.operands[name] = set(re.findall(r"\w+", expression)) & set(names)
            if options is summing or self.operands[name] & self.inexact:
                self.inexact.add(name)
            if "polyfit" in expression:
                self.fits.add(name)

    def add_careless_lines(self):
        """Adds a call of such a function, and often a step that takes both its input and its result."""
        names = [name for name, value in self.scope.items() if isinstance(value, xr.DataArray) and value.ndim]
        source = self.pick(*names[-2:], *names)
        function = self.pick("change", "spoil", *careless_functions.FUNCTIONS)
        method = self.pick("tasks", "tasks", "map_blocks", "map_blocks", "map_overlap", "two outputs")
        blocks = self.scope[source].data
        if not blocks.size or (method == "map_overlap" and blocks.npartitions > 16):
            method = "tasks"
        self.scope["apply"] = careless_functions.apply
        result = self._define(f"{source}.copy(data=apply({source}.data, '{function}', '{method}'))", {source})
        if self.rng.random() < 0.6:
            self._define(f"np.fmax({result}, {source})", {result, source})

    def _define(self, expression, operands):
        name = f"v{len(self.lines)}"
        self.scope[name] = eval(expression, self.scope)
        self.lines.append(f"{name} = {expression}")
        self.operands[name] = operands
        if operands & self.inexact:
            self.inexact.add(name)
        return name

    def inexact_steps(self, name):
        """The variables on the way from a sum to this one."""
        if name not in self.inexact:
            return set()
        return {name}.union(*map(self.inexact_steps, self.operands[name]))

    def check_result(self, name, ours, theirs):
        assert ours.dtype == theirs.dtype
        steps = self.inexact_steps(name)
        if not steps or theirs.dtype.kind != "f":
            xr.testing.assert_identical(ours, theirs)
            return
        tolerance = max(TOLERANCES.get(self.scope[step].dtype, 0) for step in steps)
        if steps & self.fits:
            tolerance = max(tolerance, FIT_TOLERANCE)
        try:
            xr.testing.assert_allclose(ours, theirs, rtol=tolerance, atol=0)
        except AssertionError:
            operands = set().union(*(self.operands[step] for step in steps))
            with warnings.catch_warnings(), careless_functions.careful():
                warnings.simplefilter("ignore")
                arrays = dask.compute(*(self.scope[operand].data for operand in operands), scheduler="sync")
            scale = max(map(largest_magnitude, [theirs.values, *arrays]))
            xr.testing.assert_allclose(ours, theirs, rtol=tolerance, atol=tolerance * scale)

    def results(self):
        names = [name for name in self.scope if name.startswith("v")]
        chosen = [name for name in names if name == names[-1] or self.rng.random() < 0.3] or ["a"]
        self.lines.append(f"dask.compute({', '.join(chosen)})")
        return chosen


def largest_magnitude(values):
    values = np.asarray(values)
    return abs(values[np.isfinite(values)].astype(float)).max(initial=0) if values.dtype.kind in "biuf" else 0


def reverse(block):
    """A function that Starling does not know."""
    return block[::-1]


def check(seed, folder, scheduler, is_careless=False):
    """Raises `AssertionError` with the program if the results differ."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        program = Program(seed, folder)
        for _ in range(program.rng.integers(2, 6 if is_careless else 9)):
            if is_careless and program.rng.random() < 0.3:
                program.add_careless_lines()
            program.add_line()
        if is_careless:
            program.add_careless_lines()
            program.add_line()
        # Without Dask's optimizer, all fusion is Starling's.
        optimizes = not is_careless or seed % 5 > 1
        names = program.results()
        arrays = [program.scope[name] for name in names]

        def compute(scheduler):
            try:
                if seed % 5 == 4:
                    return dask.compute(*map(dask.delayed(lambda value: value), arrays), scheduler=scheduler)
                return dask.compute(*arrays, scheduler=scheduler, optimize_graph=optimizes)
            except Exception as error:
                return error

        with careless_functions.careful():
            expected = compute("sync")
        with dask.config.set(ANY_SIZE), outcomes() as counts:
            results = compute(scheduler)
    try:
        if isinstance(expected, Exception) or isinstance(results, Exception):
            assert type(results) is type(expected), f"{results!r} instead of {expected!r}"
            return counts
        if not optimizes:
            careless_functions.assert_kept_are_unchanged()
        assert not counts.failed, counts.failed[0]
        for name, ours, theirs in zip(names, results, expected, strict=True):
            program.check_result(name, ours, theirs)
    except AssertionError as error:
        raise AssertionError("\n".join([f"seed {seed}:", *program.lines, str(error)[:1500]])) from None
    return counts


def main(first, count, *options):
    load_kernels()
    # Rechunks become exchanges only while a client is open.
    client = Client(n_workers=2 if "--cluster" in options else 0, threads_per_worker=1)
    dask.config.set(scheduler="sync")
    scheduler = client if "--cluster" in options else careless_functions.get
    # These small arrays take the paths of large ones.
    grouping._WIDTH_MIN = 1
    local_rechunk._PIECE_BYTES_MIN = local_rechunk._SOURCE_BYTES_MIN = 0
    gc.set_threshold(100_000)
    reached = collections.Counter()
    if "--compare" in options:
        dask.config.set({"starling.native": "compare"})
    failures = 0
    for seed in range(int(first), int(first) + int(count)):
        with tempfile.TemporaryDirectory() as folder:
            try:
                check(seed, folder, scheduler, is_careless=True)
            except AssertionError as error:
                failures += 1
                print(error, flush=True)
        if graph := vars(careless_functions.get).pop("last", None):
            reached["chains"] += bool(graph.groups)
            reached["branches"] += any(getattr(node, "func", None) is run_branches for node in graph.nodes.values())
            reached["local rechunks"] += bool(graph.whole_outputs)
        if seed % 100 == 99:
            print(f"at seed {seed}, {failures} programs have differed", flush=True)
    print(f"{failures} of {count} programs have differed. Those with fused tasks, by kind: {dict(reached)}")
    client.close()
    sys.exit(failures > 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
