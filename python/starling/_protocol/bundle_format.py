"""A bundle: the user's modules that a call needs, and the environment and the folder in which it runs."""

from __future__ import annotations

import contextvars
import functools
import hashlib
import json
import struct
import types
import zlib
from collections.abc import Mapping
from typing import Final, NamedTuple

from starling._protocol.wire import Buffer

NOTICE_TOPIC: Final = "starling.python.code"
"""The internal topic in which workers tell the sender of a bundle what they use instead of its contents."""
_MAGIC: Final = b"\0bundle\0"
_HASH_BYTES: Final = 16
DIGEST_BYTES: Final = len(_MAGIC) + _HASH_BYTES
_TRAILER_END: Final = struct.Struct("<I6s")
_MARK: Final = b"bundle"


class Source(NamedTuple):
    """One version of a module."""

    path: str
    """The file on the client, or an empty string for a namespace package."""
    text: str
    is_package: bool

    def compile(self) -> types.CodeType:
        """The module's code, which is empty if the text is not valid."""
        try:
            return compile(self.text, self.path, "exec", dont_inherit=True)
        except (SyntaxError, ValueError):
            return compile("", self.path, "exec")


class Environment(NamedTuple):
    """The files from which uv builds an environment, as pairs of a name and a text."""

    files: tuple[tuple[str, str], ...]


class Folder(NamedTuple):
    """The working directory of a program that has a local cluster. Only that cluster's processes enter it."""

    program_id: str
    serial: int
    """The number of times that the program has moved."""
    path: str
    """An empty string if the directory has been deleted."""
    imports: tuple[tuple[str, str], ...] = ()
    """The modules that the program has imported since it left the cluster's first directory, each with its own."""


class ExpectedVariable(NamedTuple):
    """A variable that a call reads, and whose value in the client may not be that of a new import."""

    module: str
    path: tuple[str, ...]
    digest: str
    advice: str
    """For the error, if the worker has another value."""


class Details(NamedTuple):
    """The part of a bundle that 0.5.0 ignores."""

    folder: Folder | None = None
    variables: tuple[ExpectedVariable, ...] = ()
    packages: tuple[str, ...] = ()
    """If there are `variables`: the top-level names of the user's modules."""
    checksums: tuple[tuple[str, int], ...] = ()
    """The name and the checksum of each module that the call needs, if they are too large to send."""
    references: tuple[str, ...] = ()
    """In the bundle of a value: the references of its pickle, which count for each call that takes the value."""

    @classmethod
    def decode(cls, text: bytes) -> Details:
        folder, variables, packages, checksums, references, *_ = json.loads(text)
        return cls(
            None if folder is None else Folder(*folder[:3])._replace(imports=tuple(map(tuple, folder[3]))),
            tuple(ExpectedVariable(module, tuple(path), digest, advice) for module, path, digest, advice in variables),
            tuple(packages),
            tuple((name, checksum) for name, checksum in checksums),
            tuple(references),
        )


NO_DETAILS: Final = Details()


class Bundle:
    """An immutable bundle.

    The encoding is a header with a hash, which is the bundle's `digest`, and then compressed JSON. Any details follow
    as plain JSON, which `zlib.decompress` ignores.
    """

    def __init__(
        self, sender: str, sources: Mapping[str, Source], environment: Environment | None, details: Details = NO_DETAILS
    ) -> None:
        self.sender = sender
        """Identifies the client in notices. After a reload, a slash and a new tag follow its id."""
        self.sources, self.environment, self.details = sources, environment, details

    @functools.cached_property
    def encoded(self) -> bytes:
        files = self.environment and self.environment.files
        text = json.dumps([self.sender, self.sources, files], sort_keys=True).encode()
        details = b"" if self.details == NO_DETAILS else json.dumps(self.details).encode()
        digest = hashlib.blake2b(text + details, digest_size=_HASH_BYTES).digest()
        return _MAGIC + digest + zlib.compress(text) + details

    @functools.cached_property
    def digest(self) -> bytes:
        return self.encoded[:DIGEST_BYTES]

    @classmethod
    def decode(cls, encoded: Buffer) -> Bundle:
        decompressor = zlib.decompressobj()
        sender, sources, files = json.loads(decompressor.decompress(encoded[DIGEST_BYTES:]))
        environment = None if files is None else Environment(tuple((name, text) for name, text in files))
        details = Details.decode(decompressor.unused_data) if decompressor.unused_data else NO_DETAILS
        bundle = cls(sender, {name: Source(*source) for name, source in sources.items()}, environment, details)
        bundle.encoded = bytes(encoded)
        return bundle


def client_of(sender: str) -> str:
    """The id of the client in the `sender` of a bundle."""
    return sender.partition("/")[0]


running: Final[contextvars.ContextVar[Bundle | None]] = contextvars.ContextVar("running_bundle", default=None)
"""On a worker: the bundle of the call that is running."""


def with_trailer(pickled: Buffer, content: bytes) -> bytes:
    """Appends bytes to a pickle. Pickle ignores what follows its STOP opcode, and so do earlier releases."""
    return b"".join((pickled, content, _TRAILER_END.pack(len(content), _MARK)))


def trailer_of(piece: Buffer) -> Buffer | None:
    """What :func:`with_trailer` has appended, if anything."""
    if piece[-len(_MARK) :] != _MARK:
        return None
    end = len(piece) - _TRAILER_END.size
    return piece[end - _TRAILER_END.unpack_from(piece, end)[0] : end]
