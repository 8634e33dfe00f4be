"""Adds a hook to the expressions with which CPython copies a set in its order without calling `set.__iter__`."""

import ast
import builtins
from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Any

from _sprag_top_level import is_own

_HOOK = "_sprag_copied"
_COPYING_FUNCTIONS = ("list", "sorted", "extend", "fromkeys")
_NEVER_SETS = (ast.Constant, ast.JoinedStr, ast.List, ast.ListComp, ast.GeneratorExp, ast.Tuple, ast.Starred)


def install(observe: Callable[[Any], object]) -> None:
    """Applies to the author's modules that are compiled later."""
    compile_source = SourceFileLoader.source_to_code

    def hook(value: object) -> object:
        if type(value) is set or type(value) is frozenset:
            observe(value)
        return value

    def source_to_code(loader: Any, data: Any, path: Any, *arguments: Any, **options: Any) -> CodeType:
        if type(path) is str and is_own(path):
            data = compile(data, path, "exec", ast.PyCF_ONLY_AST, dont_inherit=True)
            _add_hooks(data)
        return compile_source(loader, data, path, *arguments, **options)

    vars(builtins)[_HOOK] = hook
    SourceFileLoader.source_to_code = source_to_code  # type: ignore[method-assign,assignment]


def _add_hooks(tree: ast.AST) -> None:
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name), args=[first, *_]):
                if name in _COPYING_FUNCTIONS:
                    node.args[0] = _with_hook(first)
            case ast.Starred(ctx=ast.Load()) | ast.AugAssign(op=ast.Add()):
                node.value = _with_hook(node.value)


def _with_hook(value: ast.expr) -> ast.expr:
    if isinstance(value, _NEVER_SETS):
        return value
    hook = ast.copy_location(ast.Name(_HOOK, ast.Load()), value)
    return ast.copy_location(ast.Call(hook, [value], []), value)
