"""dask-image: a filter and labels across blocks."""

from dask.distributed import Client


def main(client):
    import dask.array as da
    import numpy as np
    from dask_image import ndfilters, ndmeasure
    from scipy import ndimage

    image = np.random.default_rng(0).random((64, 64))
    smooth, expected = ndfilters.gaussian_filter(da.from_array(image, chunks=32), 2), ndimage.gaussian_filter(image, 2)
    np.testing.assert_allclose(smooth.compute(), expected)
    assert ndmeasure.label(smooth > 0.52)[1].compute() == ndimage.label(expected > 0.52)[1]


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
