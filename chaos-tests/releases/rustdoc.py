"""Reads rustdoc's JSON, and prints its types as Rust with the paths that a user of the crates writes."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The format is unstable. This is the one of Rust 1.95.
FORMAT_VERSION = 57
PRELUDE = {"AsRef", "Box", "Clone", "Copy", "Default", "Eq", "Fn", "FnMut", "FnOnce", "From", "Future", "Into"}
PRELUDE |= {"IntoIterator", "Iterator", "Option", "Ord", "PartialEq", "PartialOrd", "Send", "String", "Sync", "ToString", "Unpin", "Vec"}
# rustdoc names the module that defines an item, which is often private. By default, the crate's root has the item.
PUBLIC_MODULES = {
    "futures_core::stream": "futures_util",
    "hyper::body::incoming": "hyper::body",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde",
    "tokio::io::async_read": "tokio::io",
    "tokio::io::async_write": "tokio::io",
    "tokio::net::tcp::listener": "tokio::net",
}

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and the content of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Sequence[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


class Crate:
    def __init__(self, file: Path) -> None:
        self.json = json.loads(file.read_text())
        if self.json["format_version"] != FORMAT_VERSION:
            raise ValueError(f"{file} has format {self.json['format_version']}, not {FORMAT_VERSION}")

    def item(self, item_id: int) -> Json:
        return self.json["index"][str(item_id)]

    def definition(self, item_id: int) -> str:
        return "::".join(self.json["paths"][str(item_id)]["path"])

    def exports(self, path: str, module: int | None = None) -> Iterator[tuple[str, Json]]:
        """Each public item with its path. A re-export from another crate remains a `use` item."""
        for item in map(self.item, self.item(self.json["root"] if module is None else module)["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            own_path = path if use and use["is_glob"] else f"{path}::{(use or item)['name']}"
            target = self.json["index"].get(str(use["id"]), item) if use else item
            if "module" in target["inner"]:
                yield from self.exports(own_path, target["id"])
            else:
                yield own_path, target


@dataclass(frozen=True)
class Printer:
    crate: Crate
    # The public path for each definition in Muster's crates.
    paths: Mapping[str, str]
    self_type: str = "Self"
    # Added to the bounds of each type parameter.
    more_bounds: Sequence[str] = ()

    def name(self, item_id: int) -> str:
        definition = self.crate.definition(item_id)
        crate, *modules, name = definition.split("::")
        if crate.startswith("muster"):
            if definition not in self.paths:
                raise ValueError(f"the API exposes {definition}, but does not export it")
            return self.paths[definition]
        if crate in ("core", "alloc", "std"):
            return name if name in PRELUDE or modules == ["result"] else f"std::{modules[0]}::{name}"
        return f"{PUBLIC_MODULES.get('::'.join([crate, *modules]), crate)}::{name}"

    def path(self, path: Json, more_arguments: Sequence[str] = ()) -> str:
        name = self.name(path["id"])
        kind, args = tagged(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return f"{name}({', '.join(map(self.type, args['inputs']))}){self.returns(args['output'])}"
        return name + angled([*map(self.type, args["args"]), *map(self.constraint, args["constraints"]), *more_arguments])

    def constraint(self, constraint: Json) -> str:
        kind, value = tagged(constraint["binding"])
        return str(constraint["name"]) + (f" = {self.type(value)}" if kind == "equality" else f": {self.bounds(value)}")

    def returns(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        match kind:
            case "type":
                return self.type(inner)
            case "primitive" | "generic" | "lifetime" | "param":
                return self.self_type if inner == "Self" else str(inner)
            case "resolved_path":
                return self.path(inner)
            case "borrowed_ref":
                return f"&{inner['lifetime'] or ''} {'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "tuple":
                return f"({''.join(f'{self.type(part)},' for part in inner)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "impl_trait":
                return "impl " + self.bounds(inner, self.more_bounds)
            case "dyn_trait":
                traits = [self.path(bound["trait"]) for bound in inner["traits"]]
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            # For `T::Name`, rustdoc omits the arguments of the trait.
            case "qualified_path" if not inner["trait"]["path"] and inner["self_type"] != {"generic": "Self"}:
                return f"{self.type(inner['self_type'])}::{inner['name']}"
            case "qualified_path":
                return f"<{self.type(inner['self_type'])} as {self.path(inner['trait'])}>::{inner['name']}"
        raise ValueError(f"cannot print the type {value}")

    def bounds(self, bounds: Json, more: Sequence[str] = ()) -> str:
        return " + ".join(dict.fromkeys([*map(self.bound, bounds), *more]))

    def bound(self, bound: Json) -> str:
        kind, inner = tagged(bound)
        if kind == "trait_bound":
            return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
        return f"use<{', '.join(map(self.type, inner))}>" if kind == "use" else str(inner)

    def generics(self, *scopes: Json) -> tuple[list[str], str]:
        """The named parameters of these scopes, lifetimes first, and a `where` clause with all their bounds."""
        names, bounded = [], []
        for scope in scopes:
            for parameter in scope["params"]:
                kind, inner = tagged(parameter["kind"])
                if not inner.get("is_synthetic"):
                    bounds = inner["outlives"] if kind == "lifetime" else [self.bounds(inner["bounds"], self.more_bounds)]
                    names.append(parameter["name"])
                    bounded += [f"{parameter['name']}: {bound}" for bound in bounds if bound]
            for predicate in (each["bound_predicate"] for each in scope["where_predicates"]):
                bounded.append(f"{self.type(predicate['type'])}: {self.bounds(predicate['bounds'], self.more_bounds)}")
        return sorted(names, key=lambda name: name[0] != "'"), f" where {', '.join(bounded)}" if bounded else ""
