"""fsspec's file system `dask`, which reads the files of the workers."""

import pathlib

from dask.distributed import Client


def main(client):
    import fsspec

    files = fsspec.filesystem("dask", target_protocol="file")
    assert files.cat(__file__) == pathlib.Path(__file__).read_bytes()


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
