"""An extension of Griffe that adapts the package's docstrings to the API reference."""

from __future__ import annotations

import functools
import itertools
import re
from typing import Any

import griffe

ROLE = re.compile(r":(?:attr|class|func|meth):`([\w.]+)`")


class Docstrings(griffe.Extension):  # type: ignore[misc]
    """Turns roles such as `:meth:` into links. One to something that the reference lacks fails the build."""

    def on_function_instance(self, *, func: Any, **_: Any) -> None:
        """Shows an `assignable_property` as a property."""
        if any(decorator.callable_path.endswith(".assignable_property") for decorator in func.decorators):
            attribute = griffe.Attribute(func.name, annotation=func.returns, docstring=func.docstring)
            attribute.labels.add("property")
            func.parent.set_member(func.name, attribute)

    def on_object(self, *, obj: Any, **_: Any) -> None:
        if obj.docstring is not None and not obj.is_module:
            obj.docstring.value = ROLE.sub(functools.partial(link_from, obj), obj.docstring.value)
            for section in obj.docstring.parsed:
                if section.kind is griffe.DocstringSectionKind.parameters:
                    section.value = regroup(section.value)


def regroup(parameters: list[Any]) -> list[Any]:
    """Joins those that share a description. Griffe would repeat it, each time with the first one's type and default."""
    return [
        griffe.DocstringParameter(", ".join(parameter.name for parameter in group), description=description)
        for description, group in itertools.groupby(parameters, lambda parameter: parameter.description)
    ]


def link_from(obj: Any, role: re.Match[str]) -> str:
    """The name is a member of the object's own class, a public name, or else a member of `Client`."""
    name, package = role[1].removeprefix("starling."), obj.package
    owner = obj if obj.is_class else obj.parent
    # In a class, `:func:` means the function even if a method has the same name.
    scopes = [package] if role[0].startswith(":func:") else [owner, package, package["Client"], obj.module]
    for scope in scopes:
        if name.partition(".")[0] in scope.all_members:
            target = scope[name]
            return f"[`{role[1]}`][{target.target_path if target.is_alias else target.path}]"
    return f"[`{role[1]}`][]"
