"""Decides how many requests a slot may have in flight to one host, as TCP's congestion window does.

                      the rate has grown
                          +------+
                          v      |
    HOLDING --double--> PROBING -+
       ^                  |
       +------------------+  it has not: back to the earlier size

A *round* measures the bytes a second at one size. Overload ends a probe, and lowers the ceiling for good. This module
has no clock, no lock and no I/O.
"""

from __future__ import annotations

import dataclasses
from typing import Final, NamedTuple

_GAIN_MIN: Final = 1.2
"""Twice the requests must bring this many times the bytes a second. Less may be noise."""
_HOLD_ROUNDS: Final = 8
"""Noise can also end a probe, so the next one follows after this many rounds."""
_ROUND_RESPONSES_MIN: Final = 2
_HEADER_BYTES: Final = 512
"""Lets empty responses count, such as those for missing chunks."""
_IDLE_FACTOR_MAX: Final = 4
"""A longer gap than this many times the next request is not one that further requests could fill."""


class Flight(NamedTuple):
    """What the window needs back when a request ends."""

    round: _Round
    number: int
    """The requests in flight when it was sent, with itself."""
    sent_at: float
    share_clock: float
    idle_seconds: float
    """The time before it in which nothing was in flight."""


@dataclasses.dataclass(eq=False)
class _Round:
    """Counts only the requests that were sent in it."""

    responses: int = 0
    nbytes: int = 0
    seconds: float = 0.0
    most_in_flight: int = 0


class _Holding(NamedTuple):
    rounds_left: int


class _Probing(NamedTuple):
    earlier_size: int
    earlier_rate: float


class Window:
    """A size of 1 stands for Dask's number, since a gate always admits what Dask would send."""

    def __init__(self, size_max: int, starts_slowly: bool) -> None:
        self.size = 1 if starts_slowly else size_max
        self.in_flight = 0
        self._ceiling = size_max
        self._starts_slowly = starts_slowly
        self._state: _Holding | _Probing = _Holding(0)
        self._round = _Round()
        # It runs at the speed of one request's share of the time. So the shares of all add up to the elapsed time,
        # and a round's rate does not depend on the requests that straddle its ends.
        self._share_clock = 0.0
        self._changed_at: float | None = None

    def send(self, now: float) -> Flight:
        idle_seconds = 0.0 if self.in_flight or self._changed_at is None else now - self._changed_at
        self._advance(now)
        self.in_flight += 1
        self._round.most_in_flight = max(self._round.most_in_flight, self.in_flight)
        return Flight(self._round, self.in_flight, now, self._share_clock, idle_seconds)

    def finish(self, now: float, flight: Flight, nbytes: int | None) -> None:
        """`nbytes` is `None` if the request has failed."""
        self._advance(now)
        self.in_flight -= 1
        current = self._round
        if nbytes is None or flight.round is not current:
            return
        current.responses += 1
        current.nbytes += nbytes + _HEADER_BYTES
        current.seconds += self._share_clock - flight.share_clock
        current.seconds += min(flight.idle_seconds, _IDLE_FACTOR_MAX * (now - flight.sent_at))
        if current.responses >= max(current.most_in_flight, _ROUND_RESPONSES_MIN) and current.seconds > 0:
            self._round = _Round()
            self._end_round(current.nbytes / current.seconds, current.most_in_flight)

    def note_overload(self, refused_number: int) -> None:
        """Takes the number of requests that was too many. So the failures of one burst do not add up."""
        self.size = max(1, min(self.size, refused_number // 2))
        if self._starts_slowly:
            self._ceiling = self.size
        elif refused_number > 1:
            # An object store also refuses requests while it scales up, so the size may approach that number again.
            self._ceiling = min(self._ceiling, refused_number - 1)
        self._state = _Holding(0)
        self._round = _Round()

    def _advance(self, now: float) -> None:
        if self.in_flight and self._changed_at is not None:
            self._share_clock += (now - self._changed_at) / self.in_flight
        self._changed_at = now

    def _end_round(self, rate: float, most_in_flight: int) -> None:
        state = self._state
        doubled = min(2 * most_in_flight, self._ceiling)
        if isinstance(state, _Probing) and rate < _GAIN_MIN * state.earlier_rate:
            self.size = state.earlier_size
            self._state = _Holding(_HOLD_ROUNDS)
        elif isinstance(state, _Holding) and state.rounds_left:
            self._state = _Holding(state.rounds_left - 1)
        elif doubled > self.size:
            self._state = _Probing(self.size, rate)
            self.size = doubled
        else:
            self._state = _Holding(0)
