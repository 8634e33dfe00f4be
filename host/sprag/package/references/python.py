"""Writes the reference of the Python SDK or client with pdoc: python.py PACKAGE OUT"""

import importlib
import pkgutil
import sys
import warnings
from collections.abc import Iterator
from inspect import Parameter
from pathlib import Path
from typing import Unpack, get_args, get_origin

import pdoc
from pdoc.doc import Doc, Function, Module, Namespace, Variable

ROOT = Path(__file__).resolve().parents[4]
# The test host's bindings replace those that a build generates.
SOURCES = ["guests/python", "guests/python/sprag/testing/bindings", "host/clients/python"]

# pdoc omits what a module imports from a private one, unless `__all__` lists it.
PRIVATE_DEFINITIONS = {
    "sprag": ["_json.JsonNumber"],
    "sprag.sql": ["_sql_values.Json"],
    "sprag.testing": ["testing._values.State"],
    "sprag_client": ["_client.Options"],
}
# These have the interfaces of psycopg and the ORMs, and cannot be imported without them. The manual describes them.
DRIVERS = ("dbapi", "django", "sqlalchemy")


def expose_private_definitions(name: str) -> None:
    module = importlib.import_module(name)
    public = [member.name for member in Module(module).members.values() if not member.name.startswith("_")]
    submodules = [submodule.name for submodule in pkgutil.iter_modules(getattr(module, "__path__", []))]
    public += [submodule for submodule in submodules if not submodule.startswith("_") and submodule not in DRIVERS]
    for definition in PRIVATE_DEFINITIONS[name]:
        source, _, member = f"{name.partition('.')[0]}.{definition}".rpartition(".")
        setattr(module, member, getattr(importlib.import_module(source), member))
        public.append(member)
    vars(module)["__all__"] = public


def walk(namespace: Namespace) -> Iterator[Doc]:
    for member in namespace.members.values():
        if not member.name.startswith("_"):
            yield member
            if isinstance(member, Namespace) and not isinstance(member, Module):
                yield from walk(member)


def unwrap_options(parameter: Parameter) -> Parameter:
    """Python 3.11 would print `Unpack[Options]` as `*<class 'Options'>`."""
    if get_origin(parameter.annotation) is Unpack:
        return parameter.replace(annotation=get_args(parameter.annotation)[0])
    return parameter


def adjust(member: Doc) -> None:
    if isinstance(member, Function):
        parameters = map(unwrap_options, member.signature.parameters.values())
        member.signature = member.signature.replace(parameters=list(parameters))
    # The value of a host function is the test host's fake.
    if isinstance(member, Variable) and "functools.partial" in member.default_value_str:
        member.default_value_str = ""
    # pdoc shows no members that are inherited from a private class.
    if member.taken_from[1].startswith("_"):
        member.taken_from = (member.modulename, member.qualname)


def main() -> None:
    package, out = sys.argv[1:]
    sys.path[:0] = [str(ROOT / source) for source in SOURCES]
    # Those bindings create their records at run time.
    warnings.filterwarnings("ignore", r"Cannot determine where sprag\.(Property|context\.TraceContext)\.")
    for name in PRIVATE_DEFINITIONS:
        if name.partition(".")[0] == package:
            expose_private_definitions(name)

    for name in pdoc.extract.walk_specs([package]):
        for member in walk(Module.from_name(name)):
            is_ours = member.taken_from[0].partition(".")[0] == package
            if isinstance(member, Function) and is_ours and not member.docstring:
                sys.exit(f"{member.fullname} has no docstring")
            adjust(member)

    pdoc.render.configure(docformat="markdown", show_source=False)
    pdoc.pdoc(package, output_directory=Path(out))


if __name__ == "__main__":
    main()
