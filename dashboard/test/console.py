"""The client of `console.js`, with the functions that the tests submit. Each line of its input is code, as JSON."""

import json
import sys
import time

import dask  # noqa: F401

from starling import Client, wait  # noqa: F401


def download(status: int) -> None:
    try:
        {}["token"]
    except KeyError as error:
        raise ConnectionError(f"HTTP {status} from https://ada:hunter2@example.org/gains") from error


def blocked(index: int) -> None:
    time.sleep(3600)


def pause(index: int) -> None:
    time.sleep(0.2)


def a_function_whose_name_is_much_too_long_for_the_screen_of_a_phone_and_has_no_spaces(seconds: float) -> bytes:
    time.sleep(seconds)
    return bytes(100_000)


class Turnstile:
    def admit(self) -> float:
        started_at = time.monotonic()
        time.sleep(0.2)
        return time.monotonic() - started_at


with Client(sys.argv[1], name=sys.argv[2]) as client:
    for line in sys.stdin:
        exec(json.loads(line))
        print("EXECUTED", flush=True)
