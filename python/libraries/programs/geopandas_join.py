"""dask-geopandas: a spatial shuffle and join."""

from dask.distributed import Client


def main(client):
    import dask_geopandas
    import geopandas
    import shapely

    points = geopandas.GeoDataFrame(geometry=geopandas.points_from_xy(range(100), range(100)))
    area = geopandas.GeoDataFrame(geometry=[shapely.box(9.5, 9.5, 29.5, 29.5)])
    assert len(dask_geopandas.from_geopandas(points, npartitions=4).spatial_shuffle().sjoin(area).compute()) == 20


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
