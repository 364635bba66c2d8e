"""A Griffe extension that adapts the package's docstrings to the API reference."""

from __future__ import annotations

import functools
import itertools
import re
from typing import Any

import griffe

ROLE = re.compile(r":(?:attr|class|func|meth):`([\w.]+)`")


class Docstrings(griffe.Extension):  # type: ignore[misc]
    """Turns roles such as `:meth:` into links. A link to an undocumented name fails the build."""

    def on_function_instance(self, *, func: Any, **_: Any) -> None:
        """Shows an `assignable_property` as a property."""
        if any(decorator.callable_path.endswith(".assignable_property") for decorator in func.decorators):
            attribute = griffe.Attribute(func.name, annotation=func.returns, docstring=func.docstring)
            attribute.labels.add("property")
            func.parent.set_member(func.name, attribute)

    def on_object(self, *, obj: Any, **_: Any) -> None:
        if obj.docstring is not None and not obj.is_module:
            obj.docstring.value = ROLE.sub(functools.partial(resolve_role, obj), obj.docstring.value)
            for section in obj.docstring.parsed:
                if section.kind is griffe.DocstringSectionKind.parameters:
                    section.value = merge_parameters(section.value)


def merge_parameters(parameters: list[Any]) -> list[Any]:
    """Merges parameters that share a description. Griffe would repeat it, with the first one's type and default."""
    return [
        griffe.DocstringParameter(", ".join(parameter.name for parameter in group), description=description)
        for description, group in itertools.groupby(parameters, lambda parameter: parameter.description)
    ]


def resolve_role(obj: Any, role: re.Match[str]) -> str:
    """Resolves a role to a link. Looks in the object's own class, then the public names, then `Client`."""
    name, package = role[1].removeprefix("starling."), obj.package
    owner = obj if obj.is_class else obj.parent
    # In a class, `:func:` means the function even if a method has the same name.
    scopes = [package] if role[0].startswith(":func:") else [owner, package, package["Client"], obj.module]
    for scope in scopes:
        if name.partition(".")[0] in scope.all_members:
            target = scope[name]
            return f"[`{role[1]}`][{target.target_path if target.is_alias else target.path}]"
    return f"[`{role[1]}`][]"
