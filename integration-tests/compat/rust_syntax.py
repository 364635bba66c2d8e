"""Prints the types and signatures of rustdoc's JSON in Rust's syntax, without the names of arguments."""

from collections.abc import Callable, Iterable

from rustdoc_json import Crate, Item, Json, UnusableJsonError

PRELUDE = {"boxed::Box", "option::Option", "result::Result", "string::String", "vec::Vec"}
PRELUDE_MODULES = {"clone", "cmp", "convert", "default", "iter", "marker", "ops"}


def enclose(opening: str, parts: Iterable[str], closing: str = "") -> str:
    """A list between delimiters, or nothing if it is empty."""
    text = ", ".join(parts)
    return f"{opening}{text}{closing}" if text else ""


class Printer:
    """Prints fragments of one crate's JSON. `name_of` names the workspace's own types and traits."""

    def __init__(self, crate: Crate, name_of: Callable[[Item], str]) -> None:
        self.crate, self.name_of = crate, name_of

    def name(self, reference: int) -> str:
        """A name that does not depend on private modules, whether Starling's or a dependency's."""
        if item := self.crate.resolve(reference):
            return self.name_of(item)
        path: list[str] = self.crate.paths[str(reference)]["path"]
        if self.crate.workspace.owns(path[0]):
            return f"~{path[-1]}"
        if len(path) < 3 or path[0] not in ("alloc", "core", "std"):
            return "::".join(path[:1] + path[1:][-1:])
        name = f"{path[1]}::{path[-1]}"
        return path[-1] if name in PRELUDE or path[1] in PRELUDE_MODULES else name

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def type(self, value: Json) -> str:
        """A type, or any other generic argument."""
        match value:
            case {"resolved_path": path}:
                return self.path(path)
            case {"generic": name} | {"primitive": name} | {"lifetime": name}:
                return str(name)
            case {"const": constant} | {"constant": constant}:
                return str(constant["expr"])
            case {"type": inner}:
                return self.type(inner)
            case {"tuple": types}:
                return f"({', '.join(map(self.type, types))}{',' * (len(types) == 1)})"
            case {"slice": inner}:
                return f"[{self.type(inner)}]"
            case {"array": {"type": inner, "len": length}}:
                return f"[{self.type(inner)}; {length}]"
            case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": inner}}:
                return f"&{f'{lifetime} ' if lifetime else ''}{'mut ' * is_mutable}{self.type(inner)}"
            case {"raw_pointer": {"is_mutable": is_mutable, "type": inner}}:
                return f"*{'mut' if is_mutable else 'const'} {self.type(inner)}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"dyn_trait": {"traits": traits, "lifetime": lifetime}}:
                bounds = [{"trait_bound": each} for each in traits] + [{"outlives": lifetime}] * bool(lifetime)
                return f"dyn {self.bounds(bounds)}"
            case {"function_pointer": {"header": header, "sig": signature}}:
                return f"{'unsafe ' * header['is_unsafe']}fn{self.signature(signature)}"
            case {"qualified_path": {"self_type": inner, "trait": trait, "name": name, "args": arguments}}:
                owner = f"<{self.type(inner)} as {self.path(trait)}>" if trait and trait["path"] else self.type(inner)
                return f"{owner}::{name}{self.arguments(arguments)}"
        raise UnusableJsonError(f"this kind of type is not known: {value}")

    def arguments(self, arguments: Json) -> str:
        match arguments:
            case None:
                return ""
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                return self.signature({"inputs": [("", each) for each in inputs], "output": output})
            case {"angle_bracketed": {"args": types, "constraints": constraints}}:
                return enclose("<", [*map(self.type, types), *sorted(map(self.constraint, constraints))], ">")
        raise UnusableJsonError(f"this kind of generic arguments is not known: {arguments}")

    def constraint(self, constraint: Json) -> str:
        if term := constraint["binding"].get("equality"):
            return f"{constraint['name']} = {self.type(term)}"
        return f"{constraint['name']}: {self.bounds(constraint['binding']['constraint'])}"

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound: Json) -> str:
        if trait := bound.get("trait_bound"):
            return ("?" if trait.get("modifier") == "maybe" else "") + self.path(trait["trait"])
        if "use" in bound:
            return f"use<{', '.join(name for each in bound['use'] for name in each.values())}>"
        return str(bound["outlives"])

    def signature(self, signature: Json) -> str:
        inputs = [self.type(each) for _, each in signature["inputs"]]
        if inputs and signature["inputs"][0][0] == "self":
            inputs[0] = inputs[0].replace("Self", "self") if inputs[0].endswith("Self") else f"self: {inputs[0]}"
        return f"({', '.join(inputs)})" + (f" -> {self.type(signature['output'])}" if signature["output"] else "")

    def generics(self, generics: Json) -> tuple[str, str]:
        """The list of parameters, and a `where` clause with all bounds, wherever the source has them."""
        parameters: list[str] = []
        bounds: dict[str, list[Json]] = {}
        for parameter in generics["params"]:
            name = parameter["name"]
            match parameter["kind"]:
                case {"lifetime": {"outlives": lifetimes}}:
                    parameters.append(name)
                    bounds[name] = [{"outlives": each} for each in lifetimes]
                case {"type": {"is_synthetic": False, "bounds": param_bounds, "default": default}}:
                    parameters.append(f"{name} = {self.type(default)}" if default else name)
                    bounds[name] = list(param_bounds)
                case {"const": {"type": inner, "default": default}}:
                    parameters.append(f"const {name}: {self.type(inner)}" + (f" = {default}" if default else ""))
        for predicate in generics["where_predicates"]:
            match predicate:
                case {"bound_predicate": {"type": inner, "bounds": param_bounds}}:
                    bounds.setdefault(self.type(inner), []).extend(param_bounds)
                case {"lifetime_predicate": {"lifetime": name, "outlives": lifetimes}}:
                    bounds.setdefault(name, []).extend({"outlives": each} for each in lifetimes)
                case _:
                    raise UnusableJsonError(f"this kind of predicate is not known: {predicate}")
        clause = sorted(f"{name}: {self.bounds(param_bounds)}" for name, param_bounds in bounds.items() if param_bounds)
        return enclose("<", parameters, ">"), enclose(" where ", clause)

    def declaration(self, item: Item) -> str:
        """The declaration of an item, without its name, fields and members."""
        inner = item.inner
        parameters, clause = self.generics(inner["generics"]) if "generics" in inner else ("", "")
        match item.kind:
            case "function":
                header = "async " * inner["header"]["is_async"] + "unsafe " * inner["header"]["is_unsafe"]
                return f"{header}fn{parameters}{self.signature(inner['sig'])}{clause}"
            case "constant" | "assoc_const":
                return f"const {self.type(inner['type'])}"
            case "static":
                return f"static {self.type(inner['type'])}"
            case "type_alias":
                return f"type{parameters} = {self.type(inner['type'])}{clause}"
            case "trait" | "assoc_type":
                keyword = "type" if item.kind == "assoc_type" else "unsafe " * inner["is_unsafe"] + "trait"
                return f"{keyword}{parameters}{enclose(': ', [self.bounds(inner['bounds'])])}{clause}"
            case "proc_macro":
                return f"{inner['kind']} macro{enclose(' with ', sorted(inner['helpers']))}"
            case "struct" | "enum" | "variant" | "module" | "macro":
                return f"{item.kind}{parameters}{clause}"
        raise UnusableJsonError(f"this kind of item is not known: {item.kind} {item.name}")
