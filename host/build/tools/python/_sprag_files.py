"""Read-only files inside the component.

componentize-py saves the interpreter's memory and none of its files. Serving copies of them through `open`, `stat` and
`listdir` lets the ordinary importer, `importlib.resources`, `zoneinfo` and tracebacks work unchanged at run time.
"""

import _io
import builtins
import contextlib
import errno
import io
import os
import posix
import re
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

from _sprag_refusals import report

PROJECT = "/0"
_DEFAULT_HOME = "/nonexistent"
_WRITE_FLAGS = os.O_CREAT | os.O_TRUNC | os.O_WRONLY
_MACHINE_CODE = re.compile(r"\.(so(\.\d+)*|pyd|dylib)$")

_files: dict[str, tuple[int, bytes]] = {}
_directories: dict[str, set[str]] = {}
_real_access = os.access
#: The project's files that have been opened during the build.
opened: set[str] = set()


def walk(path: str) -> Iterator[str]:
    if os.path.isfile(path):
        yield path
    for parent, directories, names in os.walk(path):
        directories[:] = [name for name in directories if name != "__pycache__"]
        yield from (f"{parent}/{name}" for name in names)


def embed(paths: Iterable[str]) -> None:
    files = {}
    for path in paths:
        # Machine code cannot run here, but its file's name tells the importer why a module is missing.
        content = b""
        if not _MACHINE_CODE.search(path):
            with open(path, "rb", buffering=0) as file:
                content = file.read()
        files[path] = (len(content), zlib.compress(content, 1))
    _files.update(files)
    for path in files:
        while (parent := os.path.dirname(path)) != "/":
            _directories.setdefault(parent, set()).add(os.path.basename(path))
            path = parent


def _find(path: object) -> str | None:
    if not _files or not path or not isinstance(path, (str, os.PathLike)):
        return None
    name = os.path.normpath(os.path.join(PROJECT, os.fsdecode(path)))
    return name if name in _files or name in _directories else None


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)


def _open(
    path: str,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    *_: object,
    **__: object,
) -> IO[Any]:
    if path in _directories:
        raise _error(errno.EISDIR, path)
    if _is_write_mode(mode):
        cause = os.strerror(errno.EROFS)
        raise OSError(errno.EROFS, report_write(path, cause) or cause, path)
    file = io.BytesIO(zlib.decompress(_files[path][1]))
    file.name = path
    return file if "b" in mode else io.TextIOWrapper(file, encoding or "utf-8", errors, newline)


def _stat(path: str, **_: object) -> os.stat_result:
    mode, size = (stat.S_IFREG | 0o444, _files[path][0]) if path in _files else (stat.S_IFDIR | 0o555, 0)
    return os.stat_result((mode, zlib.crc32(path.encode()), 0, 1, 0, 0, size, 0, 0, 0))


def _access(path: str, mode: int, **_: object) -> bool:
    return not mode & os.W_OK and (path in _directories or not mode & os.X_OK)


def _mkdir(path: str, *_: object, **__: object) -> None:
    raise _error(errno.EEXIST, path)


def _listdir(path: str) -> list[str]:
    if path in _files:
        raise _error(errno.ENOTDIR, path)
    return sorted(_directories[path])


class _DirEntry:
    def __init__(self, directory: str, name: str) -> None:
        self.name, self.path = name, f"{directory}/{name}"

    def __fspath__(self) -> str:
        return self.path

    def is_dir(self, **_: object) -> bool:
        return self.path in _directories

    def is_file(self, **_: object) -> bool:
        return self.path in _files

    def is_symlink(self) -> bool:
        return False

    is_junction = is_symlink

    def stat(self, **_: object) -> os.stat_result:
        return _stat(self.path)


class _Scandir(list[_DirEntry]):
    def __init__(self, path: str) -> None:
        super().__init__(_DirEntry(path, name) for name in _listdir(path))

    def __enter__(self) -> "_Scandir":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    close = list.clear


def _is_mounted(path: str) -> bool:
    """Whether the path is in a real directory, which the project's files must not show through."""
    return _real_access("/" + os.path.normpath(path).lstrip("/").partition("/")[0], os.F_OK)


def _is_in_granted_folder(path: str) -> bool:
    while not _real_access(path, os.F_OK):
        if path == os.path.dirname(path):
            return False
        path = os.path.dirname(path)
    return True


def _reporting(function: Callable[..., Any], find_written: Callable[..., list[Any]], name: str) -> Callable[..., Any]:
    """Reports a write that fails for want of a writable folder.

    `find_written` gets the function's arguments, and returns those that name the files to be changed."""

    def call(*args: Any, **options: Any) -> Any:
        try:
            return function(*args, **options)
        except OSError as error:
            # WASI answers a write to a read-only folder with EPERM. A directory's descriptor proves a granted folder.
            is_read_only = error.errno == errno.EPERM
            has_directory = any(value is not None for key, value in options.items() if key.endswith("dir_fd"))
            if is_read_only or (error.errno == errno.ENOENT and not has_directory):
                cause = str(error.strerror)
                # WASI also answers an absolute target with EPERM.
                if name == "symlink" and is_read_only and os.path.isabs(error.filename):
                    cause += " (a link's target must be relative)"
                for file in find_written(*args, **options):
                    if text := report_write(file, cause, is_read_only, name.endswith("dir")):
                        error.strerror = text
                        break
            raise

    return call


def report_raw_writes(initialize: Callable[..., None]) -> Callable[..., None]:
    """Wraps `FileIO.__init__`, through which every file object opens its file."""

    def find_written(_: object, file: object, mode: str = "r", *__: object, **___: object) -> list[object]:
        return [file] if _is_write_mode(mode) else []

    return _reporting(initialize, find_written, "FileIO")


def report_tree_removal(path: Any) -> None:
    """`rmtree` lists a directory first, so it tries no write where there is none to list."""
    if not os.path.lexists(path):
        report_write(path, os.strerror(errno.ENOENT), is_directory=True)


def _is_write_mode(mode: str) -> bool:
    return not set(mode).isdisjoint("wax+")


def report_write(file: Any, cause: str, is_read_only: bool = False, is_directory: bool = False) -> str | None:
    """Returns the refusal's text, or None if the write has failed for an ordinary reason."""
    if isinstance(file, int):
        return None
    path = os.path.abspath(os.fsdecode(file))
    if path == os.devnull or (not is_read_only and _is_in_granted_folder(path)):
        return None
    # The rest of the path can differ between messages.
    folder = "/".join(path.split("/")[:2])
    # Libraries keep optional caches in the home directory, which a system user on Linux lacks too. The root is only
    # reached as the parent of another directory.
    if folder in (_DEFAULT_HOME, "/"):
        return None
    # The working directory is the root, so `abspath` puts the project's own files there.
    if _find(folder) or "/" not in os.fsdecode(file) or (folder == path and not is_directory):
        folder = "."
    advice = "Use io.BytesIO, or grant the handler a writable folder" + ("" if folder == "." else f" at {folder}")
    return report(f"folder:{folder}", f"{cause}: a handler can write only to its writable folders. {advice}")


def _overlay(modules: list[Any], name: str, embedded: Callable[..., Any]) -> None:
    original = getattr(modules[0], name)

    def open_and_record(*args: Any, **options: Any) -> Any:
        file = original(*args, **options)
        if PROJECT not in _directories and (path := os.path.normpath(str(file.name))).startswith(f"{PROJECT}/"):
            opened.add(path)
        return file

    real = open_and_record if name == "open" else original

    def dispatch(*args: Any, **options: Any) -> Any:
        if not args and (keyword := next((key for key in ("file", "path") if key in options), None)):
            args = (options.pop(keyword),)
        if not args or options.get("dir_fd") is not None:
            return real(*args, **options)
        if path := _find(args[0]):
            return embedded(path, *args[1:], **options)
        try:
            return real(*args, **options)
        except FileNotFoundError:
            # The working directory is `/`, so `abspath` turns the project's `data/a` into `/data/a`. And during the
            # build, the project's files are mounted but not yet embedded.
            in_project = os.path.normpath(f"{PROJECT}/{os.fsdecode(args[0])}")
            # Libraries search for configuration files from the working directory, so it has to exist.
            if in_project == PROJECT and embedded is _stat and args[0]:
                return _stat("/")
            if in_project == PROJECT or _is_mounted(os.fsdecode(args[0])):
                raise
            if _find(in_project):
                return embedded(in_project, *args[1:], **options)
            if PROJECT not in _directories:
                with contextlib.suppress(OSError):
                    return real(in_project, *args[1:], **options)
            raise

    for module in modules:
        setattr(module, name, dispatch)


# On import, because some standard modules keep their own reference to `open`.
_overlay([builtins, io, _io], "open", _open)
_overlay([os, posix], "stat", _stat)
_overlay([os, posix], "lstat", _stat)
_overlay([os, posix], "access", _access)
_overlay([os, posix], "mkdir", _mkdir)
_overlay([os, posix], "listdir", _listdir)
_overlay([os, posix], "scandir", _Scandir)
# These are all the functions of `posix` on WASI that change a file by its path, except `chmod`, which does nothing.
_WRITTEN_PATHS: dict[str, Callable[..., list[Any]]] = {
    "open": lambda path, flags, *_, **__: [path] if flags & _WRITE_FLAGS else [],
    "mkdir rmdir remove unlink truncate utime": lambda path, *_, **__: [path],
    "rename replace": lambda src, dst, **_: [src, dst],
    "link symlink": lambda src, dst, *_, **__: [dst],
}
for _names, _find_written in _WRITTEN_PATHS.items():
    for _name in _names.split():
        # Like a built-in function, a static method does not bind `self` when a class keeps it as an attribute.
        vars(os)[_name] = vars(posix)[_name] = staticmethod(_reporting(getattr(os, _name), _find_written, _name))
