"""Rules for `query` and `eval`. Their strings become the expressions that the same operators give in Python."""

from __future__ import annotations

import ast
import functools
import importlib.util
import re
from collections.abc import Mapping
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._dask_compat.expressions_known import installed_class
from starling._frames.decline import Decline, require
from starling._frames.dtypes import FLOAT64, INT64, is_numpy
from starling._frames.expressions import Expr, is_expr, operation_of
from starling._frames.translate.frame import Frame
from starling._frames.translate.translator import Translator, rule

_TOKEN: Final = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]+`|@\w+|[&|]""")
_NAME_PREFIX: Final = "_starling_"
_ARITHMETIC: Final = {ast.Add: "Add", ast.Sub: "Sub", ast.Mult: "Mul", ast.Div: "Div"}
_WITHOUT_NUMEXPR: Final = {ast.FloorDiv: "FloorDiv", ast.Mod: "Mod", ast.Pow: "Pow"}
_COMPARISONS: Final = {ast.Lt: "LT", ast.LtE: "LE", ast.Gt: "GT", ast.GtE: "GE", ast.Eq: "EQ", ast.NotEq: "NE"}
_NULL_TESTS: Final = {"isna": "IsNa", "isnull": "IsNa", "notna": "NotNull", "notnull": "NotNull"}
_COLLECTIONS: Final = (list, tuple, set, frozenset, range, np.ndarray, pd.Index)
_REASON: Final = "this string of query or eval"


@rule("Query", "Eval")
def _evaluate(translate: Translator, expr: Expr) -> Frame:
    translate(expr.frame)
    options = expr.operand("expr_kwargs")
    require(options.keys() <= {"local_dict", "engine"}, f"{operation_of(expr).lower()} with these options")
    uses_numexpr = options.get("engine") != "python" and _has_numexpr()
    builder = _Builder(translate, expr.frame, options.get("local_dict") or {}, uses_numexpr)
    try:
        result = builder.build(expr.operand("_expr"), operation_of(expr) == "Query")
    except (SyntaxError, TypeError, ValueError, AttributeError, LookupError, ArithmeticError, NotImplementedError):
        raise Decline(_REASON) from None
    return translate(result)


@functools.cache
def _has_numexpr() -> bool:
    """pandas then uses it by default. It widens narrow numbers, and has its own `//`, `%` and `**`."""
    return importlib.util.find_spec("numexpr") is not None


class _Builder:
    def __init__(self, translate: Translator, frame: Expr, variables: Mapping[str, Any], uses_numexpr: bool) -> None:
        self._translate, self._frame, self._variables, self._uses_numexpr = translate, frame, variables, uses_numexpr
        self._tokens: dict[str, str] = {}

    def build(self, text: str, is_filter: bool) -> Expr:
        require(type(text) is str and _NAME_PREFIX not in text and self._frame._meta.columns.nlevels == 1, _REASON)
        lines = [line.strip() for line in text.splitlines() if line.strip()]
        for line in lines:
            (statement,) = ast.parse(_TOKEN.sub(self._replace_token, line).strip()).body
            if isinstance(statement, ast.Expr) and len(lines) == 1:
                value = self._series(statement.value)
                return self._make("Filter", self._frame, value) if is_filter else value
            match statement:
                case ast.Assign([ast.Name(name)]) if not is_filter and name not in self._tokens:
                    self._frame = self._make("Assign", self._frame, name, self._series(statement.value))
                case _:
                    raise Decline(_REASON)
        return self._frame

    def _replace_token(self, match: re.Match[str]) -> str:
        token = match[0]
        if token[0] in "'\"":
            # Releases of pandas differ in how they read these.
            require("`" not in token, _REASON)
            return token
        if token in ("&", "|"):
            # pandas gives them the precedence of these.
            return " and " if token == "&" else " or "
        self._tokens[name := f"{_NAME_PREFIX}{len(self._tokens)}"] = token
        return f" {name} "

    def _make(self, operation: str, *operands: Any) -> Expr:
        self._translate.require_unchanged(operation)
        expr = installed_class(operation)(*operands)
        # Invalid operands raise here.
        require(expr._meta.ndim, _REASON)
        return expr

    def _series(self, node: ast.expr) -> Expr:
        value = self._value(node)
        require(is_expr(value), _REASON)
        return value

    def _constant(self, node: ast.expr) -> Any:
        value = self._value(node)
        require(not is_expr(value), _REASON)
        return value

    def _value(self, node: ast.expr) -> Any:
        """An expression or a constant."""
        match node:
            case ast.Constant(value) if type(value) in (bool, int, float, str):
                return value
            case ast.List(items) | ast.Tuple(items) if not any(isinstance(item, ast.Name) for item in items):
                return list(map(self._constant, items))
            case ast.Name(name):
                return self._lookup(name)
            case ast.UnaryOp(ast.USub(), ast.Constant(value)) if type(value) in (int, float):
                return ast.literal_eval(node)
            case ast.UnaryOp(ast.USub(), operand):
                return self._make("Neg", self._number(self._series(operand)))
            case ast.UnaryOp(ast.Not() | ast.Invert(), operand):
                return self._make("Invert", self._series(operand))
            case ast.BoolOp(word, operands):
                combine = functools.partial(self._make, "And" if isinstance(word, ast.And) else "Or")
                return functools.reduce(combine, map(self._series, operands))
            case ast.BinOp(left, symbol, right):
                operation = (_ARITHMETIC | ({} if self._uses_numexpr else _WITHOUT_NUMEXPR))[type(symbol)]
                return self._binary(operation, self._number(self._value(left)), self._number(self._value(right)))
            case ast.Compare(first, symbols, others):
                tests = map(self._compare, symbols, [first, *others], others)
                return functools.reduce(functools.partial(self._make, "And"), tests)
            case ast.Attribute(ast.Attribute(owner, "dt"), name):
                return self._make("PropertyMap", self._series(owner), "dt", name)
            case ast.Call(ast.Attribute(ast.Attribute(owner, "str"), name), args, keywords):
                kwargs = {item.arg: self._constant(item.value) for item in keywords}
                return self._make(
                    "FunctionMap", self._series(owner), "str", name, tuple(map(self._constant, args)), kwargs
                )
            case ast.Call(ast.Attribute(owner, name), [], []) if name in _NULL_TESTS:
                return self._make(_NULL_TESTS[name], self._series(owner))
            case ast.Call(ast.Attribute(owner, "isin"), [values], []):
                return self._is_in(self._series(owner), self._constant(values))
        raise Decline(_REASON)

    def _lookup(self, name: str) -> Any:
        token = self._tokens.get(name, name)
        if token.startswith("@"):
            value = self._variables[token[1:]]
            require(pd.api.types.is_scalar(value) or isinstance(value, _COLLECTIONS), _REASON)
            return value
        column = self._make("Projection", self._frame, token.strip("`"))
        # pandas converts the constants beside `float32`.
        require(column._meta.dtype != np.float32, _REASON)
        return column

    def _number(self, value: Any) -> Any:
        if not is_expr(value):
            require(type(value) in (int, float), _REASON)
            return value
        dtype = value._meta.dtype
        require(
            is_numpy(dtype) and (dtype in (INT64, FLOAT64) or (dtype.kind == "i" and not self._uses_numexpr)), _REASON
        )
        return value

    def _binary(self, operation: str, left: Any, right: Any) -> Expr:
        are_scalars = [not is_expr(item) and pd.api.types.is_scalar(item) for item in (left, right)]
        require((is_expr(left) and (is_expr(right) or are_scalars[1])) or (are_scalars[0] and is_expr(right)), _REASON)
        return self._make(operation, left, right)

    def _compare(self, symbol: ast.cmpop, left_node: ast.expr, right_node: ast.expr) -> Expr:
        left, right = self._value(left_node), self._value(right_node)
        is_equality = isinstance(symbol, (ast.Eq, ast.NotEq))
        if is_equality and not is_expr(left):
            left, right = right, left
        # pandas turns equality with a string or a list into membership, which is never missing.
        if isinstance(symbol, (ast.In, ast.NotIn)) or (is_equality and isinstance(right, (str, list))):
            require(is_expr(left) and not (is_equality and ast.BinOp in (type(left_node), type(right_node))), _REASON)
            test = self._is_in(left, [right] if isinstance(right, str) else right)
            return test if isinstance(symbol, (ast.In, ast.Eq)) else self._make("Invert", test)
        return self._binary(_COMPARISONS[type(symbol)], left, right)

    def _is_in(self, series: Expr, values: Any) -> Expr:
        require(isinstance(values, _COLLECTIONS), _REASON)
        return self._make("Isin", series, values)
