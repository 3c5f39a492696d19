"""Records what a release offers to Rust programs, as a program that uses all of it:

    python3 tests/api/record_api.py CHECKOUT > tests/api/released.rs

The check compiles that program against today's code, with only the features `client` and `tokio`. It names each public item, calls each
function from one with the same signature, and reads each field. It does not match exhaustively, so new variants and fields are allowed.
A signature with a type of another package is recorded by its name only.

The items come from rustdoc's JSON, which is unstable. Only recording needs it.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Where programs find each crate.
ROOTS = {"ringkv": "ringkv"} | {f"ringkv_{name}": f"ringkv::{name}" for name in ("base", "wire", "tls", "client")}
# Implementations that programs rely on, and that a change can take away unnoticed.
TRAITS = {"Clone", "Copy", "Debug", "Default", "Display", "Eq", "Error", "Hash", "Iterator", "Ord", "Send", "Sync"}
HEAD = """//! Everything that the last release offers to Rust programs. `tests/api/record_api.py` wrote this file; do not edit it.
#![allow(warnings, clippy::all)]"""


class Unnameable(Exception):
    """A signature has a type that this program cannot name."""


def documents(checkout: Path, target: str) -> Iterator[Json]:
    """Rustdoc's JSON of each crate that programs can reach."""
    flags = {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": "-Z unstable-options --output-format json", "CARGO_TARGET_DIR": target}
    packages = [name for name in ROOTS if name == "ringkv" or (checkout / "src/base/Cargo.toml").exists()]
    command = ["cargo", "doc", "--lib", "--no-deps", "--no-default-features", "--features", "ringkv/tokio"]
    command += [f"--package={name.replace('_', '-')}" for name in packages]
    subprocess.run(command, cwd=checkout, env=os.environ | flags, check=True)
    for name in packages:
        yield json.loads(Path(target, "doc", f"{name}.json").read_text())


def walk(document: Json, module: Json, path: str) -> Iterator[tuple[str, Json | None]]:
    """The public items below a module, with their paths. None stands for an item of another crate."""
    for number in module["inner"]["module"]["items"]:
        item = document["index"][str(number)]
        name, use = item["name"], item["inner"].get("use")
        if use:
            assert not use["is_glob"], f"{path} exports a glob"
            name, item = use["name"], document["index"].get(str(use["id"]))
        if name:
            yield f"{path}::{name}", item
            if item and "module" in item["inner"]:
                yield from walk(document, item, f"{path}::{name}")


class Writer:
    """Writes the items of one crate as Rust."""

    def __init__(self, document: Json, public: dict[str, str]) -> None:
        self.document = document
        # The path that programs use, by the path of the definition.
        self.public = public
        self.self_type = ""

    def item(self, number: int) -> Json:
        item: Json = self.document["index"][str(number)]
        return item

    def path(self, path: Json) -> str:
        defined = self.document["paths"].get(str(path["id"]), {"path": [""]})["path"]
        name = f"std::{defined[1]}::{defined[-1]}" if defined[0] in ("core", "alloc", "std") else self.public.get("::".join(defined))
        if name is None:
            raise Unnameable
        return name + self.arguments(path["args"])

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        if call := arguments.get("parenthesized"):
            return f"({', '.join(map(self.type, call['inputs']))}){self.output(call['output'])}"
        angled = arguments["angle_bracketed"]
        words = [one.get("lifetime") or (self.type(one["type"]) if "type" in one else one["const"]["expr"]) for one in angled["args"]]
        words += [f"{one['name']} = {self.type(one['binding']['equality']['type'])}" for one in angled["constraints"]]
        return f"<{', '.join(words)}>" if words else ""

    def output(self, output: Json | None) -> str:
        return f" -> {self.type(output)}" if output else ""

    def bounds(self, bounds: list[Json]) -> str:
        traits = [one["trait_bound"] for one in bounds if "trait_bound" in one]
        words = ["?" * (one["modifier"] == "maybe") + self.path(one["trait"]) for one in traits]
        words += [one["outlives"] for one in bounds if "outlives" in one]
        return " + ".join(words)

    def type(self, given: Json) -> str:
        match next(iter(given.items())):
            case "primitive", name:
                return str(name)
            case "generic", name:
                return self.self_type if name == "Self" else str(name)
            case "resolved_path", path:
                return self.path(path)
            case "borrowed_ref", to:
                inner = self.type(to["type"])
                lifetime = f"{to['lifetime']} " if to["lifetime"] else ""
                return f"&{lifetime}{'mut ' * to['is_mutable']}" + (f"({inner})" if " + " in inner else inner)
            case "slice", inner:
                return f"[{self.type(inner)}]"
            case "array", array if array["len"].isalnum():
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "tuple", parts:
                return f"({''.join(self.type(part) + ',' for part in parts)})"
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
            case "dyn_trait", dyn:
                return "dyn " + " + ".join([self.path(one["trait"]) for one in dyn["traits"]] + [dyn["lifetime"]] * bool(dyn["lifetime"]))
        raise Unnameable

    def generics(self, *all_generics: Json) -> tuple[str, str]:
        """The parameters in angle brackets, and the where clause."""
        parameters, clauses = [], []
        for generics in all_generics:
            for one in generics["params"]:
                kind = one["kind"]
                if "const" in kind:
                    parameters.append(f"const {one['name']}: {self.type(kind['const']['type'])}")
                elif "lifetime" in kind:
                    parameters.append(one["name"])
                elif not kind["type"]["is_synthetic"]:
                    parameters.append(f"{one['name']}: {self.bounds(kind['type']['bounds'])}")
            predicates = [one["bound_predicate"] for one in generics["where_predicates"]]
            clauses += [f"{self.type(one['type'])}: {self.bounds(one['bounds'])}" for one in predicates]
        parameters.sort(key=lambda parameter: not parameter.startswith("'"))
        return f"<{', '.join(parameters)}>" if parameters else "", f" where {', '.join(clauses)}" if clauses else ""

    def call(self, path: str, function: Json, *outer: Json) -> str:
        """A function with the same signature that calls this one."""
        inputs = [self.type(given) for _, given in function["sig"]["inputs"]]
        output = self.output(function["sig"]["output"])
        parameters, clause = self.generics(*outer, function["generics"])
        if inputs and function["sig"]["inputs"][0][0] == "self" and inputs[0].startswith("&") and not inputs[0].startswith("&'"):
            # Outside of a method, the result's lifetime is not taken from `self`.
            inputs[0] = "&'s " + inputs[0][1:]
            output = re.sub("&(?!')", "&'s ", output.replace("'_", "'s"))
            parameters = f"<'s, {parameters[1:] or '>'}"
        arguments = ", ".join(f"a{at}" for at in range(len(inputs)))
        signature = ", ".join(f"a{at}: {given}" for at, given in enumerate(inputs))
        # A constant that is no argument's cannot be inferred.
        constants = [one["name"] for one in function["generics"]["params"] if "const" in one["kind"]]
        path += f"::<{', '.join(constants)}>" if constants else ""
        is_async = function["header"]["is_async"]
        return f"{'async ' * is_async}fn f{parameters}({signature}){output}{clause} {{ {path}({arguments}){'.await' * is_async} }}"

    def fields(self, pattern: str, kind: Json | str, generics: Json) -> str:
        """A function that matches a struct or a variant, and checks the types of its public fields."""
        numbers = [] if isinstance(kind, str) else kind["tuple"] if "tuple" in kind else next(iter(kind.values()))["fields"]
        fields = [self.item(number) for number in numbers if number is not None]
        names = "".join(f"{field['name']}: a{at}, " for at, field in enumerate(fields))
        checks = "".join(f"let _: &{self.type(field['inner']['struct_field'])} = a{at}; " for at, field in enumerate(fields))
        return f"fn f{self.generics(generics)[0]}(a: &{self.self_type}) {{ if let {pattern} {{ {names}.. }} = a {{ {checks}}} }}"

    def members(self, path: str, inner: Json) -> Iterator[str]:
        """Uses of a type's fields, variants, methods and traits."""
        names = [one["name"] for one in inner["generics"]["params"]]
        self.self_type = path + (f"<{', '.join(names)}>" if names else "")
        variants = [self.item(number) for number in inner.get("variants", [])]
        shapes = [(f"{path}::{one['name']}", one["inner"]["variant"]["kind"]) for one in variants]
        for pattern, kind in [(path, inner["kind"])] if "kind" in inner else shapes:
            try:
                yield self.fields(pattern, kind, inner["generics"])
            except Unnameable:
                yield f"use {pattern} as _;"
        for block in (self.item(number)["inner"]["impl"] for number in inner["impls"]):
            if not block["trait"]:
                yield from self.methods(path, block)
        if all(name.startswith("'") for name in names):
            blocks = [self.item(number)["inner"]["impl"] for number in inner["impls"]]
            traits = [one["trait"] for one in blocks if one["trait"] and not one["blanket_impl"] and not one["is_negative"]]
            bounds = " + ".join(sorted({self.path(one) for one in traits if one["path"].split("::")[-1] in TRAITS}))
            yield f"fn is<T: {bounds}>() {{}} fn f{self.generics(inner['generics'])[0]}() {{ is::<{self.self_type}>() }}"

    def methods(self, path: str, block: Json) -> Iterator[str]:
        for item in map(self.item, block["items"]):
            name, function = f"{path}::{item['name']}", item["inner"].get("function")
            try:
                self.self_type = self.type(block["for"])
                yield self.call(name, function, block["generics"]) if function else f"fn f() {{ let _ = {name}; }}"
            except Unnameable:
                yield f"fn f() {{ let _ = {name}; }}"

    def uses(self, path: str, item: Json | None) -> Iterator[str]:
        kinds: Json = item["inner"] if item else {"extern": {}}
        kind, inner = next(iter(kinds.items()))
        try:
            if kind == "function":
                yield self.call(path, inner)
            elif kind == "constant":
                yield f"const C: {self.type(inner['type'])} = {path};"
            elif kind in ("struct", "enum") and path in self.public.values():
                yield from self.members(path, inner)
            else:
                raise Unnameable
        except Unnameable:
            yield f"use {path} as _;"


def main(checkout: Path) -> None:
    with tempfile.TemporaryDirectory() as target:
        crates = list(documents(checkout, os.environ.get("CARGO_TARGET_DIR", target)))
    roots = [crate["index"][str(crate["root"])] for crate in crates]
    items = [(crate, *found) for crate, root in zip(crates, roots, strict=True) for found in walk(crate, root, ROOTS[root["name"]])]
    defined = [(crate["paths"].get(str(item["id"])), path) for crate, path, item in items if item]
    public = {"::".join(entry["path"]): path for entry, path in defined if entry}
    print(HEAD)
    for crate, path, item in sorted(items, key=lambda entry: entry[1]):
        for use in Writer(crate, public).uses(path, item):
            print(f"const _: () = {{ {use} }};")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
