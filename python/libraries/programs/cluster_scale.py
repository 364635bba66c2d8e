"""LocalCluster.scale and adapt."""


def main():
    from dask.distributed import Client, LocalCluster

    with LocalCluster(n_workers=0, threads_per_worker=1, dashboard_address=None) as cluster, Client(cluster) as client:
        cluster.scale(2)
        client.wait_for_workers(2, timeout=120)
        cluster.scale(0)
        cluster.adapt(minimum=0, maximum=2)
        assert client.submit(abs, -1).result(timeout=120) == 1


if __name__ == "__main__":
    main()
