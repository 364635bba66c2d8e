"""Puts values on the workers, which nobody can compute again. After a line of input it says if all are there."""

import sys

from starling import Client

values = [bytes([number]) * 100_000 for number in range(8)]
with Client("10.12.0.10:8786") as client:
    held = client.scatter(values)
    print("held", flush=True)
    sys.stdin.readline()
    print("whole" if client.gather(held) == values else "changed", flush=True)
