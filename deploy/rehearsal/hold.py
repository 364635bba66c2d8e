"""Scatters values, which cannot be recomputed. After a line of input it reports whether all of them survived."""

import sys

from starling import Client

values = [bytes([number]) * 100_000 for number in range(8)]
with Client("10.12.0.10:8786") as client:
    futures = client.scatter(values)
    print("held", flush=True)
    sys.stdin.readline()
    print("whole" if client.gather(futures) == values else "changed", flush=True)
