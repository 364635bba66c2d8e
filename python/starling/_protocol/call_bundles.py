"""Attaches a bundle to a call, and finds it there.

A flag in the call's header says where the bundle is: in an input that no argument refers to, or in a trailer of the
first buffer. A call whose bundle has an environment follows `call_format.GUARD`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from starling._protocol import bundle_format, call_format, function_pickles, wire
from starling._protocol.bundle_format import Bundle
from starling._protocol.call_format import _HEAD, Input, PickledCall
from starling._protocol.wire import Buffer, Received

_FLAGS_AT: Final = 2
_AS_INPUT: Final = 32
_AS_TRAILER: Final = 64
SETS_UP: Final = 128
HAS_BUNDLE: Final = _AS_INPUT | _AS_TRAILER


class Attachment(NamedTuple):
    """An encoded bundle that came with a call."""

    encoded: Buffer
    """The node may have sent only the header of one that is an input."""
    input_index: int | None
    sets_up: bool
    """True if later tasks may rely on the state that the call leaves in its process."""


def attach_input(call: PickledCall, bundle: Bundle, holder: Input) -> PickledCall:
    """Adds the task whose output is the bundle to the inputs. A shared function stays the last of them."""
    pieces, inputs = call
    at = len(inputs) - _has_shared_function(pieces[0])
    return [_with_flags(pieces[0], _AS_INPUT, bundle), *pieces[1:]], [*inputs[:at], holder, *inputs[at:]]


def attach_trailer(pieces: Sequence[Buffer], bundle: Bundle, sets_up: bool) -> list[Buffer]:
    """Embeds the bundle, for a call that bypasses the scheduler."""
    first = _with_flags(pieces[0], _AS_TRAILER | sets_up * SETS_UP, bundle)
    return [bundle_format.with_trailer(first, bundle.encoded), *pieces[1:]]


def mark_as_set_up(pieces: Sequence[Buffer]) -> list[Buffer]:
    """Flags a call of `client.run` that needs no bundle."""
    first = bytearray(pieces[0])
    first[_FLAGS_AT] |= SETS_UP
    return [bytes(first), *pieces[1:]]


def _with_flags(piece: Buffer, flags: int, bundle: Bundle) -> bytes:
    view = memoryview(piece)
    first, rest = (view, b"") if bundle.environment is None else (memoryview(call_format.GUARD), view)
    return b"".join((first[:_FLAGS_AT], bytes([first[_FLAGS_AT] | flags]), first[_FLAGS_AT + 1 :], rest))


def _has_shared_function(piece: Buffer) -> bool:
    at = len(call_format.GUARD) if piece[_FLAGS_AT] & call_format.GUARDED else 0
    return not _HEAD.unpack_from(piece, at)[-1]


def attachment_of(call: Received, inputs: list[Received]) -> Attachment | None:
    """The bundle of a received call. This is quick if there is none."""
    end = len(inputs)
    flags = call[_FLAGS_AT] if isinstance(call, bytes) else call.peek(_FLAGS_AT)
    if flags is None:
        # A large call comes as the last input.
        call, end = inputs[-1], end - 1
        flags = wire.pieces_of(call)[0][_FLAGS_AT]
    if not flags & HAS_BUNDLE:
        return None
    first = wire.pieces_of(call)[0]
    if flags & _AS_TRAILER:
        return Attachment(bundle_format.trailer_of(first) or b"", None, bool(flags & SETS_UP))
    index = end - 1 - _has_shared_function(first)
    return Attachment(wire.pieces_of(inputs[index])[0], index, False)


def split_head(piece: Buffer) -> tuple[bytes, memoryview]:
    """Splits the first buffer of a call into its head, and the pickle of its arguments."""
    view, at = memoryview(piece), _HEAD.size + _HEAD.unpack_from(piece)[-1]
    return bytes(view[:at]), view[at:]


def function_pickle(head: bytes) -> Buffer:
    """The pickle in a head, which is empty if the function is shared."""
    pickled = memoryview(head)[_HEAD.size :]
    return function_pickles.decompress(pickled) if _HEAD.unpack_from(head)[3] else pickled
