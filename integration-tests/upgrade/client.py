"""A client that computes without a pause until its input ends: `client.py ADDRESS`.

Each line of the input names a method of `Checks`, whose answer is printed as JSON. Any failure ends the process. This
file runs with the Python packages of both builds.
"""

import hashlib
import json
import os
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from starling import Client, Lock, Queue, Variable, fire_and_forget

LARGE_BYTES = 300_000
"""Large enough for shared memory, and for several frames of a stream."""
CHAINS = 4


def large(seed):
    return hashlib.shake_128(seed.encode()).digest(LARGE_BYTES)


def digest(*values):
    return hashlib.sha256(b"".join(values)).hexdigest()


def step(*inputs, seconds=0.0):
    time.sleep(seconds)
    return digest(*inputs).encode()


def advance(chains, salt, call):
    return [call(chains[number - 1], chains[number], salt) for number in range(CHAINS)]


def compute(client, has_ended):
    """Extends chains of tasks that depend on each other and on a scattered value. Returns the number of rounds."""
    salt = large("salt")
    scattered = client.scatter(salt)
    expected = futures = [bytes([number]) for number in range(CHAINS)]
    rounds = 0
    while not has_ended.is_set():
        futures = advance(futures, scattered, lambda *inputs: client.submit(step, *inputs, seconds=0.2))
        expected = advance(expected, salt, step)
        assert client.gather(futures) == expected, f"round {rounds} has a wrong answer"
        rounds += 1
    return rounds


def touch_after(gate, path):
    while not Path(gate).exists():
        time.sleep(0.05)
    Path(path).touch()


def end_process_once(path):
    if not Path(path).exists():
        Path(path).touch()
        os._exit(1)
    return "again"


class Echo:
    def echo(self, value):
        return value


class Checks:
    def __init__(self, client):
        self.client = client

    def exchange(self, new, *others):
        """Uses each kind of link with the worker `new`, and moves large values between it and each of the others."""
        client = self.client
        values = {name: client.submit(large, name, workers=name, pure=False) for name in (new, *others)}
        moves = [(new, other) for other in others] + [(other, new) for other in others]
        digests = [client.submit(digest, values[source], workers=target, pure=False) for source, target in moves]
        assert client.gather(digests) == [digest(large(source)) for source, _ in moves]
        assert values[new].result() == large(new)
        assert list(client.run(digest, b"run", workers=[new]).values()) == [digest(b"run")]
        with Lock("exchange"):
            assert client.submit(Echo, actor=True, workers=new).result().echo(new).result() == new

    def converted(self, worker):
        """Sends a weight, and has a process end under its task."""
        self.client.set_weight(2)
        with tempfile.TemporaryDirectory() as folder:
            assert self.client.submit(end_process_once, f"{folder}/ended", workers=worker).result() == "again"

    def shared(self):
        """Passes a future through a data set, a variable and a queue."""
        future = self.client.submit(large, "shared")
        self.client.publish_dataset(shared=future)
        Variable("shared").set(self.client.get_dataset("shared"))
        Queue("shared").put(Variable("shared").get())
        assert Queue("shared").get().result() == large("shared")

    def fire(self, gate, path):
        """Fires and forgets a task from a client that closes at once."""
        with Client(sys.argv[1], set_as_default=False) as other:
            fire_and_forget(other.submit(touch_after, gate, path))

    def sql(self):
        """The sum of a column, which needs built-in tasks of DataFusion, or the text of the error."""
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "numbers.csv")
            path.write_text("n\n1\n2\n3\n")
            # Checked arithmetic and a guarded cast, which have encodings of their own.
            query = "SELECT sum(CAST(s AS BIGINT)) FROM (SELECT CAST(n * n / n AS VARCHAR) AS s FROM numbers)"
            try:
                return self.client.sql(query, numbers=str(path)).to_arrow()[0][0].as_py()
            except Exception as error:
                return str(error)


def main():
    has_ended = threading.Event()
    with Client(sys.argv[1]) as client, ThreadPoolExecutor(1) as thread:
        job = thread.submit(compute, client, has_ended)
        try:
            print(json.dumps("connected"), flush=True)
            for line in sys.stdin:
                name, *arguments = line.split()
                answer = getattr(Checks(client), name)(*arguments)
                if job.done():
                    job.result()
                print(json.dumps(answer), flush=True)
        finally:
            has_ended.set()
        print(json.dumps(job.result()), flush=True)


if __name__ == "__main__":
    main()
