"""The xarray half of the test in `xarray.rs`: `datasets.py write DIR`, then `datasets.py check DIR`."""

import sys
from pathlib import Path

import numpy as np
import xarray as xr

ATTRIBUTES = {"units": "°C", "range": [-np.inf, np.inf], "unset": np.nan, "note": 'a "NaN" \\', "word": "NaN"}
ENCODINGS: dict[str, dict[str, object]] = {
    "plain": {},
    "masked": {"dtype": "f4", "_FillValue": -9999.9},
    "packed": {"dtype": "i2", "_FillValue": -9999, "scale_factor": 0.0018310546875123457, "add_offset": 3.15},
    "scaled": {"dtype": "f4", "scale_factor": 0.1},
    "both": {"dtype": "f4", "_FillValue": -1.0, "scale_factor": 0.1},
    "short": {"dtype": "i2", "_FillValue": -1},
    "zero": {"dtype": "u4", "_FillValue": 0},
    "long": {"dtype": "i8", "_FillValue": -(2**63)},
    "missing": {"dtype": "f4", "_FillValue": None, "missing_value": 1e20},
    "unsigned": {"dtype": "i1", "_FillValue": -1, "_Unsigned": "true", "scale_factor": 0.1},
}


def write(directory: Path, version: int) -> None:
    """Writes a variable in each encoding. One chunk has only missing values."""
    values = np.arange(24.0).reshape(4, 6)
    values[2:, :3] = values[0, 1] = np.nan
    variables = {
        name: xr.Variable(("time", "x"), values, ATTRIBUTES, {"chunks": (2, 3), **encoding})
        for name, encoding in ENCODINGS.items()
    }
    for name in ("theirs.zarr", "shared"):
        xr.Dataset(variables, attrs=ATTRIBUTES).to_zarr(directory / name, zarr_format=version, consolidated=True)


def check(directory: Path, version: int) -> None:
    """Compares what Starling has written with xarray's own reading of the original."""
    theirs = xr.open_zarr(directory / "theirs.zarr", zarr_format=version, consolidated=True)
    for group in ("decoded", "copied"):
        ours = xr.open_zarr(directory / "theirs.zarr", group=group, zarr_format=version, consolidated=True)
        for name in ENCODINGS:
            np.testing.assert_array_equal(ours[name].values, theirs[name].values, f"{group}/{name}", strict=True)
            assert ours[name].dims == ("time", "x")
            assert ours[name].attrs.keys() == ATTRIBUTES.keys()
            assert ours[name].attrs["units"] == "°C"

    shared = xr.open_zarr(directory / "shared", consolidated=True)
    xr.testing.assert_equal(shared["packed"], theirs["plain"])
    np.testing.assert_equal(shared.attrs, ATTRIBUTES)
    np.testing.assert_equal(shared["plain"].attrs, ATTRIBUTES)

    zeros = xr.open_zarr(directory / "zeros.zarr", consolidated=False)
    assert len(zeros) == 13
    for name, variable in zeros.items():
        np.testing.assert_array_equal(variable.values, np.zeros(variable.shape, name), strict=True)


if __name__ == "__main__":
    for zarr_version in (2, 3):
        {"write": write, "check": check}[sys.argv[1]](Path(sys.argv[2]) / f"V{zarr_version}", zarr_version)
