"""How a worker on another machine recognizes the file that its client has opened."""

import os
import shutil

import pytest
import xarray as xr

from starling._dask_compat.file_identity import FileIdentity


@pytest.mark.parametrize("engine", ["netcdf4", "scipy"])
def test_a_copy_is_accepted_but_not_a_file_of_the_same_size_with_another_scale(tmp_path, engine):
    first, other, copy = (str(tmp_path / name) for name in ("first", "other", "copy"))
    for path, scale in (first, 0.5), (other, 0.25):
        xr.DataArray(list(range(50_000)), attrs={"scale_factor": scale}).to_netcdf(path, engine=engine)
    shutil.copyfile(first, copy)
    identity = FileIdentity.of(first)._replace(host="another machine")
    assert os.path.getsize(other) == identity.size

    os.close(identity.open(copy))
    with pytest.raises(OSError, match="open the dataset again"):
        identity.open(other)
