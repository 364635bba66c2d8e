"""Sampling the stacks of a process does not stop it."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

SAMPLING_BESIDE_NEW_THREADS = """
import gc, threading, time
from starling._core.thread_frames import current_frames

class Garbage:
    def __del__(self):
        time.sleep(0.001)

def start_threads():
    while True:
        thread = threading.Thread(target=time.sleep, args=(0.001,))
        thread.start()
        thread.join()

for _ in range(3):
    threading.Thread(target=start_threads, daemon=True).start()
for attempt in range(400):
    gc.collect(0)
    garbage = Garbage()
    garbage.cycle = garbage
    del garbage
    gc.set_threshold(gc.get_count()[0] + attempt % 4 + 1)
    assert threading.get_ident() in current_frames()
    gc.set_threshold(700)
assert gc.isenabled()
"""


def test_a_finalizer_cannot_deadlock_a_sample_with_the_start_of_a_thread():
    subprocess.run([sys.executable, "-c", SAMPLING_BESIDE_NEW_THREADS], timeout=60, check=True)
