"""Dask's `Security`. Connections are always encrypted, so it can ask for encryption but not for certificates."""

from __future__ import annotations

from typing import Any, Final, NoReturn

from starling._settings import config

_CREDENTIALS: Final = {
    "tls_ca_file": "ca-file",
    **{
        f"tls_{role}_{kind}": f"{role}.{kind}" for role in ("client", "scheduler", "worker") for kind in ("cert", "key")
    },
}
_FIELDS: Final = {
    **_CREDENTIALS,
    "tls_ciphers": "ciphers",
    "tls_min_version": "min-version",
    "tls_max_version": "max-version",
}
"""Maps each attribute to its setting below `distributed.comm.tls`."""


class Security:
    """Dask's options for TLS. Clients and clusters refuse an instance that names a certificate or key."""

    def __init__(self, require_encryption: bool | None = None, **kwargs: Any) -> None:
        self.extra_conn_args = kwargs.pop("extra_conn_args", {})
        if unknown := sorted(kwargs.keys() - _FIELDS.keys()):
            raise TypeError(f"Security has no option {', '.join(unknown)}: use {', '.join(_FIELDS)}")
        if require_encryption is None:
            require_encryption = config.user_setting("distributed.comm.require-encryption")
        self.require_encryption = bool(kwargs) if require_encryption is None else require_encryption
        vars(self).update({name: config.user_setting(f"distributed.comm.tls.{key}") for name, key in _FIELDS.items()})
        vars(self).update(kwargs)

    @classmethod
    def temporary(cls, **kwargs: Any) -> Security:
        """An instance without certificates: a new cluster generates a secret instead."""
        return cls(True, **dict.fromkeys(_CREDENTIALS) | kwargs)

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise AttributeError(f"Starling has no Security.{name}: the cluster's secret protects connections, and not TLS")

    def __repr__(self) -> str:
        # A field may hold the text of a key.
        fields = "".join(f", {name}=..." for name in _FIELDS if getattr(self, name) is not None)
        return f"Security(require_encryption={self.require_encryption}{fields})"


def has_certificates(security: object) -> bool:
    """True if a `security` argument asks for more than encryption."""
    if isinstance(security, Security):
        return any(getattr(security, name) for name in _CREDENTIALS)
    return security not in (None, False, True)
