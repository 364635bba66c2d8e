"""Runs jobs on a real S3 server, undisturbed and with one read in a thousand left without a response, and prints how
much longer they take: `stalled_requests.py [JOB ...] [--rounds N] [--latency SECONDS]`.

It needs `minio` in `PATH`, xarray, zarr, s3fs and dask.dataframe, and must run in a network namespace of its
own: `unshare --map-root-user --net sh -c 'ip link set lo up; python stalled_requests.py'`.
"""

import argparse
import asyncio
import contextlib
import multiprocessing
import os
import re
import socket
import statistics
import subprocess
import tempfile
import time

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import s3fs
import xarray as xr

import starling

S3_PORT, PROXY_PORT = 8333, 8334
KEY = "stalled-requests"
STALL_PERIOD = 1000
CHUNKS = 2000
FILES = 700


def run_proxy(latency, stalls_enabled, reads, stalls):
    """The client sends each request's head in one piece, and waits for its response."""

    async def forward(reader, writer, is_request):
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(1 << 20):
                if is_request and data.startswith((b"GET ", b"HEAD ")):
                    reads.value += 1
                    if stalls_enabled.value and reads.value % STALL_PERIOD == STALL_PERIOD // 2:
                        stalls.value += 1
                        stalled_at, agent = time.monotonic(), re.search(rb"(?i)user-agent: (\S+)", data)[1].decode()
                        await reader.read()
                        print(f"  {agent} gave up a request after {time.monotonic() - stalled_at:.1f} s", flush=True)
                        return
                    await asyncio.sleep(latency)
                writer.write(data)
                await writer.drain()

    async def connect(client_reader, client_writer):
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", S3_PORT)
        await asyncio.gather(forward(client_reader, server_writer, True), forward(server_reader, client_writer, False))

    async def serve():
        await (await asyncio.start_server(connect, "127.0.0.1", PROXY_PORT)).serve_forever()

    asyncio.run(serve())


def options_for(port):
    url = f"http://127.0.0.1:{port}"
    return {"key": KEY, "secret": KEY, "endpoint_url": url, "client_kwargs": {"region_name": "us-east-1"}}


@contextlib.contextmanager
def s3_server():
    keys = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": KEY, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    with tempfile.TemporaryDirectory() as folder:
        command = [
            "minio",
            "server",
            "--quiet",
            f"--address=127.0.0.1:{S3_PORT}",
            f"--certs-dir={folder}",
            f"{folder}/s3",
        ]
        server = subprocess.Popen(command, env=os.environ | keys, stderr=subprocess.DEVNULL)
        try:
            while socket.socket().connect_ex(("127.0.0.1", S3_PORT)):
                assert server.poll() is None, "the S3 server has exited"
                time.sleep(0.2)
            s3fs.S3FileSystem(**options_for(S3_PORT)).mkdir("data")
            yield
        finally:
            server.kill()
            server.wait()


def array_job(name, side, function):
    def prepare():
        values = dask.array.random.default_rng(0).integers(0, 8, (CHUNKS, side, side), chunks=(1, -1, -1))
        dataset = xr.Dataset({"v": (("time", "y", "x"), values.astype("f4"))})
        dataset.to_zarr(f"s3://data/{name}", storage_options=options_for(S3_PORT), consolidated=False)
        stored = xr.open_zarr(f"s3://data/{name}", storage_options=options_for(PROXY_PORT), consolidated=False)
        return function(stored.v)

    return prepare


def parquet_job(name, settings):
    def prepare():
        rows = np.arange(FILES * 5_000)
        frame = pd.DataFrame({"key": rows % 100, "value": np.random.default_rng(0).integers(0, 1 << 30, len(rows))})
        dd.from_pandas(frame, FILES).to_parquet(f"s3://data/{name}", storage_options=options_for(S3_PORT))
        dask.config.set(settings)
        stored = dd.read_parquet(f"s3://data/{name}", storage_options=options_for(PROXY_PORT))
        return stored.groupby("key").value.sum()

    return prepare


JOBS = {
    "small-chunks": array_job("small", 32, lambda it: it.mean("time")),
    "large-chunks": array_job("large", 192, lambda it: it.mean("time")),
    "own-function": array_job("own", 192, lambda it: it.data.map_blocks(lambda block: block + 1).max(0)),
    "parquet-tasks": parquet_job("tasks", {"starling.native": "off"}),
    "parquet-engine": parquet_job("engine", {"starling.native": "require"}),
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", default=list(JOBS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--latency", type=float, default=0.01, help="the delay of each read")
    arguments = parser.parse_args()
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this in a network namespace of its own"
    stalls_enabled, reads, stalls = shared = [multiprocessing.RawValue("i") for _ in range(3)]
    multiprocessing.Process(target=run_proxy, args=(arguments.latency, *shared), daemon=True).start()
    with s3_server(), starling.Client(n_workers=2, threads_per_worker=1):
        for name in arguments.jobs:
            job, seconds = JOBS[name](), {False: [], True: []}
            expected, stalls.value = job.compute(), 0
            for is_stalling in [False, True] * arguments.rounds:
                stalls_enabled.value, reads.value, started_at = is_stalling, 0, time.monotonic()
                np.testing.assert_array_equal(job.compute(), expected)
                seconds[is_stalling].append(time.monotonic() - started_at)
            stalls_enabled.value = False
            assert stalls.value >= arguments.rounds, "too few reads have stalled"
            undisturbed, stalled = map(statistics.median, seconds.values())
            print(
                f"{name}: {reads.value} reads, {stalls.value / arguments.rounds:.0f} stalled, "
                f"{undisturbed:.1f} s -> {stalled:.1f} s, {stalled / undisturbed:.2f} times",
                flush=True,
            )


if __name__ == "__main__":
    main()
