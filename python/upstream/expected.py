"""The upstream tests that do not pass, by reason. A name without parameters stands for all of the test's cases."""

FAILURES: dict[str, tuple[str, ...]] = {}
"""If one of these passes, the run fails."""

FAILURES_OF_DEBIAN_TESTS: dict[str, tuple[str, ...]] = {}
"""Further failures in Debian's release of the tests of `distributed`, which is older than the installed Dask."""

RACES: dict[str, tuple[str, ...]] = {}
"""These pass only sometimes, and always count as failed."""

TIMING_DEPENDENT: dict[str, tuple[str, ...]] = {}
"""These pass unless the machine is overloaded, so CI leaves them out."""
