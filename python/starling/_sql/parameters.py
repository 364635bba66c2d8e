"""Encodes SQL query parameters as JSON."""

from __future__ import annotations

import datetime
import decimal
import numbers
import uuid
from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

Parameters: TypeAlias = "Sequence[Any] | Mapping[str, Any]"
"""The values of `?` or `$1`, `$2`, ... in their order, or those of `$name` by their names."""

_DECIMAL128_DIGITS_MAX = 38
_DECIMAL256_DIGITS_MAX = 76


def encode_parameters(parameters: Parameters) -> dict[str, object]:
    """The values by their names. Positional ones are named `1`, `2` and so on."""
    if isinstance(parameters, Mapping):
        return {name: _encode_value(name, value) for name, value in parameters.items()}
    if not isinstance(parameters, Sequence) or isinstance(parameters, (str, bytes, bytearray)):
        raise TypeError(f"the parameters are a {type(parameters).__qualname__}: pass a list or a dict of values")
    return encode_parameters({str(position): value for position, value in enumerate(parameters, 1)})


def _encode_value(name: str, value: Any) -> object:
    if type(value).__module__ == "numpy":
        value = _from_numpy(value)
    if value is None or type(value).__name__ in ("NAType", "NaTType"):
        return "null"
    if isinstance(value, bool):
        return {"boolean": value}
    if isinstance(value, int) and -(2**63) <= value < 2**63:
        return {"integer": value}
    if isinstance(value, str):
        return {"string": value}
    if isinstance(value, uuid.UUID):
        return {"string": str(value)}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"bytes": value.hex()}
    if isinstance(value, (list, tuple)):
        return {"list": [_encode_value(name, item) for item in value]}
    return {"cast": _string_and_type(name, value)}


def _from_numpy(value: Any) -> Any:
    """Converts a NumPy value to Python. Nanosecond times become pandas scalars, since `tolist` would give integers."""
    if not hasattr(value, "tolist"):
        return value
    if value.dtype.name not in ("datetime64[ns]", "timedelta64[ns]"):
        return value.tolist()
    if value.ndim > 0:
        return list(value)
    import pandas

    return pandas.Timestamp(value) if value.dtype.kind == "M" else pandas.Timedelta(value)


def _string_and_type(name: str, value: object) -> tuple[str, str]:
    """A string that Arrow casts to the value, and the value's type in Arrow."""
    if isinstance(value, (int, decimal.Decimal)):
        return _decimal_and_type(name, decimal.Decimal(value))
    if isinstance(value, numbers.Real):
        return repr(float(value)), "Float64"
    if isinstance(value, datetime.datetime):
        unit = "Nanosecond" if getattr(value, "nanosecond", 0) else "Microsecond"
        if value.utcoffset() is None:
            return value.isoformat(), f"Timestamp({unit}, None)"
        return value.astimezone(datetime.timezone.utc).isoformat(), f'Timestamp({unit}, Some("UTC"))'
    if isinstance(value, datetime.date):
        return value.isoformat(), "Date32"
    if isinstance(value, datetime.time) and value.tzinfo is None:
        return value.isoformat(), "Time64(Microsecond)"
    if isinstance(value, datetime.timedelta):
        nanoseconds = value.microseconds * 1000 + getattr(value, "nanoseconds", 0)
        return f"{value.days} days {value.seconds} seconds {nanoseconds} nanoseconds", "Interval(MonthDayNano)"
    raise TypeError(
        f"parameter {name} is a {type(value).__qualname__}: pass None, a boolean, number, string, bytes, date, "
        "datetime, timedelta, time without a zone, or a list of these"
    )


def _decimal_and_type(name: str, value: decimal.Decimal) -> tuple[str, str]:
    _, digits, exponent = value.as_tuple()
    if isinstance(exponent, int):
        scale = max(-exponent, 0)
        precision = max(len(digits) + max(exponent, 0), scale)
        if precision <= _DECIMAL256_DIGITS_MAX:
            bits = 128 if precision <= _DECIMAL128_DIGITS_MAX else 256
            return f"{value:f}", f"Decimal{bits}({precision}, {scale})"
    raise ValueError(f"parameter {name} is not a finite number of up to {_DECIMAL256_DIGITS_MAX} digits: pass a float")
