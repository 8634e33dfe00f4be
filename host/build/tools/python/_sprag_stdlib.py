"""Corrects the standard library where CPython on WASI differs silently, or fails without naming an alternative."""

import _thread
import asyncio
import contextvars
import errno
import functools
import io
import locale
import opcode
import operator
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import FrameType, ModuleType, SimpleNamespace
from typing import Any, NoReturn

import _sprag_slots
from _sprag_files import report_raw_writes, report_tree_removal, report_write
from _sprag_placeholders import explain
from _sprag_refusals import is_enforced, report

_NO_THREADS = "Call the function directly, or use asyncio or concurrent.futures.ThreadPoolExecutor."
_NO_PROCESSES = "Do the work in the handler, or call a service with sprag.http."
_NO_SIGNALS = "Use limits.time to bound a run, or sprag.set_timer to act later."
_PLAIN_FILES = "Its folders have only plain files, directories and links, without owners or extended attributes."
# The functions of `os` that WASI lacks, and that start or signal a process, or change a file as no other function can.
_PROCESS_EFFECTS = re.compile("system|execve?|fork(pty)?|posix_spawnp?|spawn[lv]p?e?|kill(pg)?")
_FILE_EFFECTS = re.compile("[fl]?chown|mkfifo|mknod|(set|remove)xattr")
_POSIX_DIRECTIVES = "aAbBcCdDeFgGhHIjmMnprRsStTuUVwWxXyYzZ%"
# The directives that glibc accepts after each modifier.
_DIRECTIVES = {"": f"{_POSIX_DIRECTIVES}klP", "E": "cCnpPrRstTuxXyYzZ%", "O": "bBCdegGhHIjklmMnpPrRsStTuUVwWyzZ%"}

_swap_task = asyncio.tasks._swap_current_task  # type: ignore[attr-defined]

#: Libraries compare process ids to notice that their state was copied, and then renew their random identifiers.
process_id = os.getpid()


def renew_process_id() -> None:
    global process_id
    process_id = int.from_bytes(os.urandom(4)) // 4 + 2


def _refusal(name: str, error: Callable[[str], Exception], api: str, alternative: str) -> Callable[..., NoReturn]:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise error(report(name, explain(api, alternative)))

    return refuse


def _not_supported(text: str) -> OSError:
    return OSError(errno.ENOTSUP, text)


def _process_refusal(error: Callable[[str], Exception], api: str) -> Callable[..., NoReturn]:
    return _refusal("subprocess", error, api, _NO_PROCESSES)


def _explain_attributes(module: Any, alternatives: dict[str, str]) -> None:
    """The attributes stay absent, because libraries test for them with `hasattr`."""
    by_name = {name: alternative for names, alternative in alternatives.items() for name in names.split()}

    def missing(name: str) -> NoReturn:
        if name in by_name:
            raise AttributeError(explain(f"{module.__name__}.{name}", by_name[name]))
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    module.__getattr__ = missing


def _replace_builtin(module: ModuleType, name: str, function: Callable[..., object]) -> None:
    # Like a built-in function, a static method does not bind `self` when a class keeps it as an attribute.
    setattr(module, name, staticmethod(function))


def _is_loading_callee(frame: FrameType) -> bool:
    """Whether the frame looks an attribute up to call it, as in `os.fork()`, and unlike `hasattr(os, "fork")`."""
    code = frame.f_code.co_code
    instructions = (code[at : at + 2] for at in range(frame.f_lasti, len(code), 2) if code[at] != opcode.opmap["CACHE"])
    operation, argument = next(instructions)
    # A callee is loaded as a method, or is followed by the empty slot for `self`.
    return opcode.opname[operation] == "LOAD_ATTR" and (
        bool(argument & 1) or opcode.opname[next(instructions)[0]] == "PUSH_NULL"
    )


def _patch_os(module: Any) -> None:
    _replace_builtin(module, "getpid", lambda: process_id)
    users = "A handler has no operating system user; read settings with sprag.config."
    queries = {"wait waitpid pipe getppid": _NO_PROCESSES, "getuid geteuid getgid getegid getlogin": users}
    _explain_attributes(module, queries)
    missing = module.__getattr__

    def find(name: str) -> Any:
        """A function with an effect stays absent for a feature test, and a call of it is refused."""
        if _PROCESS_EFFECTS.fullmatch(name):
            refusal, text = "subprocess", explain(f"os.{name}", _NO_PROCESSES)
        elif _FILE_EFFECTS.fullmatch(name):
            refusal, text = f"os.{name}", explain(f"os.{name}", _PLAIN_FILES)
        else:
            return missing(name)
        # Programs also pass these on, as in `to_thread(os.system, ...)`, and libraries do not test for them.
        if name in ("system", "execv", "execve", "kill") and is_enforced():
            return _process_refusal(_not_supported, f"os.{name}")
        raise AttributeError(report(refusal, text) if _is_loading_callee(sys._getframe(1)) else text)

    module.__getattr__ = find
    # These would look for `execv` among the module's globals, which `__getattr__` does not serve.
    for name in ("execl", "execle", "execlp", "execlpe", "execvp", "execvpe"):
        _replace_builtin(module, name, lambda *_, **__: module.execv())


def _patch_time(module: Any) -> None:
    musl_strftime = time.strftime

    def directive(match: re.Match[str], moment: time.struct_time) -> str:
        flags, width, modifier, letter = match.groups()
        flags = {"k": "_", "l": "_"}.get(letter, "") + flags
        padding = re.sub(r"[#^]", "", flags)[-1:] or ("_" if letter in ("e", "s") else "")
        if not letter or letter not in _DIRECTIVES[modifier]:
            text = match[0].upper() if "^" in flags else match[0]
            return text.rjust(int(width or 0), "0" if padding == "0" else " ")
        text = musl_strftime("%" + {"k": "H", "l": "I", "P": "p"}.get(letter, letter), moment)
        if text.strip().isdigit():
            digits, size = str(int(text)), max(int(width or 0), 0 if padding == "-" else len(text))
            return digits.rjust(size, " " if padding in ("_", "-") else "0")
        if letter == "P" or ("#" in flags and letter in "pZ"):
            text = text.lower()
        elif "^" in flags or ("#" in flags and letter in "aAbBh"):
            text = text.upper()
        return text.rjust(int(width or 0), "0" if padding == "0" else " ")

    def strftime(format: str, moment: Any = None, /) -> str:
        """Adds the directives and flags of glibc, for which the C library here returns an empty string."""
        moment = time.localtime() if moment is None else moment
        if not unusual(format):
            return musl_strftime(format, moment)
        return re.sub(r"%([-_0^#]*)([0-9]*)([EO]?)([\x01-\x7f]?)", lambda match: directive(match, moment), format)

    unusual = re.compile(f"%(?![{_POSIX_DIRECTIVES}])").search
    _replace_builtin(module, "strftime", strftime)
    # The C library subtracts the time at which the interpreter was prepared, which gives negative values.
    module.process_time = module.thread_time = time.perf_counter
    module.process_time_ns = module.thread_time_ns = time.perf_counter_ns
    _explain_attributes(module, {"tzset": "Local time is UTC; use zoneinfo.ZoneInfo for other zones."})


def _patch_locale(module: Any) -> None:
    set_locale = module._setlocale

    def set_known_locale(category: int, name: str | None = None) -> Any:
        # The C library accepts every name, and then formats as in the C locale.
        if name and not all(part.partition(".")[0] in ("C", "POSIX") for part in name.split(";")):
            raise locale.Error(explain(f"the locale {name}", "Format numbers and dates with the babel package."))
        return set_locale(category, name)

    module._setlocale = set_known_locale


def _patch_threading(module: Any) -> None:
    def wait(condition: Any, timeout: float | None = None) -> bool:
        """Events, queues, semaphores and futures all wait here."""
        if not condition._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        if timeout is None:
            raise RuntimeError("deadlock: " + explain("waiting for another thread", _NO_THREADS))
        time.sleep(max(timeout, 0))
        return False

    module.Condition.wait = wait
    module.get_native_id = module.get_ident
    module.Thread.native_id = module.Thread.ident
    module.Thread.start = _refusal("thread", RuntimeError, "threading.Thread.start", _NO_THREADS)
    for name in ("start_new", "start_new_thread", "start_joinable_thread"):
        _replace_builtin(_thread, name, _refusal("thread", RuntimeError, f"_thread.{name}", _NO_THREADS))


def run_inline(function: Callable[..., object], /, *args: object, **options: object) -> Future[object]:
    """Runs a worker thread's task at once, which is one of the orders that threads could produce."""
    future: Future[object] = Future()
    future.set_running_or_notify_cancel()
    # A worker thread does not have its submitter's event loop.
    loop = asyncio._get_running_loop()
    task = _swap_task(loop, None) if loop else None
    asyncio._set_running_loop(None)
    try:
        future.set_result(function(*args, **options))
    except BaseException as error:
        future.set_exception(error)
    finally:
        asyncio._set_running_loop(loop)
        if loop:
            _swap_task(loop, task)
    return future


def _patch_thread_pool(module: Any) -> None:
    def submit(pool: Any, function: Callable[..., object], /, *args: object, **options: object) -> Future[object]:
        if pool._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")

        def work() -> object:
            # A worker thread has context variables of its own.
            if not hasattr(pool, "_worker"):
                worker, pool._variables = pool._create_worker_context(), contextvars.Context()
                pool._variables.run(worker.initialize)
                pool._worker = worker
            return pool._variables.copy().run(function, *args, **options)

        return run_inline(work)

    async def shutdown_default_executor(loop: Any, timeout: float | None = None) -> None:
        """The original starts a thread to wait for the workers."""
        loop._executor_shutdown_called = True

    module.ThreadPoolExecutor.submit = submit
    asyncio.BaseEventLoop.shutdown_default_executor = shutdown_default_executor  # type: ignore[assignment,method-assign]


def _patch_multiprocessing(module: Any) -> None:
    def factory(name: str) -> Callable[..., object]:
        return lambda _, *args, **options: getattr(threading, name)(*args, **options)

    # With one process, the locks of `threading` are equivalent.
    for name in ("Lock", "RLock", "Condition", "Semaphore", "BoundedSemaphore", "Event"):
        setattr(module.BaseContext, name, factory(name))
    for name in ("Pool", "Manager", "Pipe", "Queue", "JoinableQueue", "SimpleQueue", "Value", "Array", "Barrier"):
        setattr(module.BaseContext, name, _process_refusal(NotImplementedError, f"multiprocessing.{name}"))
    module.process.BaseProcess.start = _process_refusal(NotImplementedError, "multiprocessing.Process.start")


def _patch_process_pool(module: Any) -> None:
    module._check_system_limits = _refusal(
        "subprocess", NotImplementedError, "ProcessPoolExecutor", "Use ThreadPoolExecutor instead."
    )


def _import_compute() -> Any:
    """The contract's `compute` interface, or None if the world lacks it."""
    if not find_spec("wit_world.imports.compute"):
        return None
    compute: Any = import_module("wit_world.imports.compute")
    # `_sprag_main` replaces `call_import` while top-level code runs, but this interface is allowed there.
    compute.componentize_py_runtime = SimpleNamespace(call_import=compute.componentize_py_runtime.call_import)
    return compute


def _derive_key(empty: Any, key: bytes, salt: bytes, iterations: int, length: int) -> bytes:
    """PBKDF2 from RFC 8018, section 5.2, for a handler whose contract lacks `compute`."""
    inner, outer = empty.copy(), empty.copy()
    if len(key) > empty.block_size:
        empty.update(key)
        key = empty.digest()
    key = key.ljust(empty.block_size, b"\0")
    inner.update(bytes(byte ^ 0x36 for byte in key))
    outer.update(bytes(byte ^ 0x5C for byte in key))
    derived = b""
    while len(derived) < length:
        link, block = salt + (len(derived) // empty.digest_size + 1).to_bytes(4), 0
        for _ in range(iterations):
            first, second = inner.copy(), outer.copy()
            first.update(link)
            second.update(first.digest())
            link = second.digest()
            block ^= int.from_bytes(link)
        derived += block.to_bytes(empty.digest_size)
    return derived[:length]


def _patch_hashlib(module: Any) -> None:
    compute = _import_compute()

    def pbkdf2_hmac(hash_name: str, password: bytes, salt: bytes, iterations: int, dklen: int | None = None) -> bytes:
        """CPython takes this function from OpenSSL."""
        empty = module.new(hash_name)
        length = empty.digest_size if dklen is None else operator.index(dklen)
        if empty.name.startswith("shake"):
            raise ValueError(f"unsupported hash type {hash_name}")
        for name, value in [("iteration value", operator.index(iterations)), ("key length", length)]:
            if value < 1:
                raise ValueError(f"{name} must be greater than 0.")
            if value >= 2**31:
                raise OverflowError(f"{name} is too great.")
        key, salt = bytes(memoryview(password)), bytes(memoryview(salt))
        if compute is None:
            return _derive_key(empty, key, salt, iterations, length)
        algorithm = {"blake2b": "blake2b512", "blake2s": "blake2s256"}.get(empty.name, empty.name.replace("_", "-"))
        return bytes(compute.pbkdf2(algorithm, key, salt, iterations, length))

    _replace_builtin(module, "pbkdf2_hmac", pbkdf2_hmac)
    _explain_attributes(module, {"scrypt": "Use hashlib.pbkdf2_hmac instead."})


def _patch_sqlite(module: Any) -> None:
    """SQLite opens its files in C, so `_sprag_files` does not see that."""
    real_connect = module.Connection.__init__

    def explain_failure(path: str, cause: str, is_uri: bool) -> str:
        query = ""
        if is_uri:
            path, _, query = re.sub("^file:(//[^/]*)?", "", path).partition("?")
        return cause if "mode=ro" in query.split("&") else report_write(path, cause) or cause

    def connect(connection: object, database: Any, *args: object, **options: object) -> None:
        try:
            real_connect(connection, database, *args, **options)
        except module.OperationalError as error:
            if error.sqlite_errorcode == module.SQLITE_CANTOPEN:
                error.args = (explain_failure(os.fsdecode(database), str(error), bool(options.get("uri"))),)
            raise

    def initialize_error(error: Exception, *args: object) -> None:
        """Only the error of `ATTACH` and `VACUUM INTO` names their file."""
        if args and (found := re.fullmatch("unable to open database: (.+)", str(args[0]))):
            error.args = (explain_failure(found[1], found[0], found[1].startswith("file:")),)

    _sprag_slots.replace(module.Connection, "__init__", connect)
    module.OperationalError.__init__ = initialize_error


def _patch_shutil(module: Any) -> None:
    remove_tree = module.rmtree

    @functools.wraps(remove_tree)
    def rmtree(path: Any, *args: object, **options: object) -> None:
        if options.get("dir_fd") is None:
            report_tree_removal(path)
        remove_tree(path, *args, **options)

    module.rmtree = rmtree


def _patch_tempfile(module: Any) -> None:
    # Libraries ask for the directory when they are imported, and the build has none of the handler's folders.
    module._get_default_tempdir = lambda: os.environ.get("TMPDIR", "/tmp")


ON_IMPORT = {
    "concurrent.futures.process": _patch_process_pool,
    "concurrent.futures.thread": _patch_thread_pool,
    "hashlib": _patch_hashlib,
    "multiprocessing.context": _patch_multiprocessing,
    "shutil": _patch_shutil,
    "sqlite3": _patch_sqlite,
    "tempfile": _patch_tempfile,
}


class _PatchingFinder:
    """Patches modules when they are imported, so that handlers which do not use them stay as small as they are."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec: Any = PathFinder.find_spec(name, path) if name in ON_IMPORT else None
        if spec:
            execute = spec.loader.exec_module

            def execute_and_patch(module: ModuleType) -> None:
                execute(module)
                ON_IMPORT[name](module)

            spec.loader.exec_module = execute_and_patch
        return spec  # type: ignore[no-any-return,unused-ignore]


def install() -> None:
    _patch_os(os)
    _sprag_slots.replace(io.FileIO, "__init__", report_raw_writes(io.FileIO.__init__))
    _patch_time(time)
    _patch_locale(locale)
    _patch_threading(threading)
    _explain_attributes(signal, {"alarm setitimer pause pthread_kill pthread_sigmask sigwait": _NO_SIGNALS})
    subprocess.Popen.__init__ = _process_refusal(_not_supported, "subprocess")  # type: ignore[method-assign]
    for name in ON_IMPORT.keys() & sys.modules.keys():
        ON_IMPORT[name](sys.modules[name])
    sys.meta_path.insert(0, _PatchingFinder)
