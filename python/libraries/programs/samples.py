"""Sample data shared by several programs."""


def classification():
    import dask.array as da
    from sklearn.datasets import make_classification

    X, y = make_classification(n_samples=1200, n_features=8, class_sep=2.0, random_state=0)
    return X, y, da.from_array(X, chunks=(200, 8)), da.from_array(y, chunks=200)


def weather():
    import numpy as np
    import pandas as pd
    import xarray as xr

    values = np.random.default_rng(0).normal(size=(360, 12, 16))
    coords = {"time": pd.date_range("2020-01-01", periods=360), "y": np.arange(12), "x": np.arange(16)}
    return xr.Dataset({"t": (("time", "y", "x"), values)}, coords)
