"""Continues an import past its errors, to find all the packages, extensions and files that the handler needs.

Without its variables or a native package, top-level code stops early. A survey skips each statement of the author's
modules that fails. Its memory is discarded.
"""

import __future__

import ast
import sys
from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from types import ModuleType

from _sprag_extensions import listed
from _sprag_placeholders import is_guarded
from _sprag_top_level import is_own


def install(on_error: Callable[[BaseException], None]) -> None:
    execute = SourceFileLoader.exec_module

    def execute_statements(loader: SourceFileLoader, module: ModuleType) -> None:
        if not is_own(loader.path) or loader.name.partition(".")[0] in listed:
            return execute(loader, module)
        source = loader.get_data(loader.path)
        # This also caches the module's bytecode.
        flags = loader.source_to_code(source, loader.path).co_flags & __future__.annotations.compiler_flag
        for statement in ast.parse(source, loader.path).body:
            code = compile(ast.Module([statement], []), loader.path, "exec", flags, dont_inherit=True)
            try:
                exec(code, vars(module))
            except (Exception, SystemExit) as error:
                if isinstance(statement, ast.Import | ast.ImportFrom) and _is_certain(error):
                    raise
                if isinstance(error, ImportError) and is_guarded(sys._getframe()):
                    raise
                on_error(error)

    SourceFileLoader.exec_module = execute_statements  # type: ignore[method-assign,assignment]


def _is_certain(error: BaseException) -> bool:
    """Whether no variable and no placeholder could make the import succeed."""
    if type(error) is ModuleNotFoundError:
        return error.name is not None and error.name not in sys.stdlib_module_names
    return isinstance(error, SyntaxError)
