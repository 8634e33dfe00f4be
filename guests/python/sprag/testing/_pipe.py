"""The pipe to `sprag test --pipe`, which runs the workflows of all test hosts in this process."""

import atexit
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import is_dataclass
from typing import Any

_PROTOCOL = 1
_REMEDY = "Install the sprag that wrote this SDK on the PATH, or set the variable SPRAG to its path"


class _Pipe:
    def __init__(self) -> None:
        # A virtual environment's programs are not on the PATH unless it is activated.
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", "")])
        self._command = os.environ.get("SPRAG") or shutil.which("sprag", path=path) or "sprag"
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        try:
            # In a session of its own, it survives an interrupt, and deletes its files when its input ends.
            self._process: Any = subprocess.Popen(
                [self._command, "test", "--pipe"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._errors,
                start_new_session=True,
            )
        except OSError as error:
            self._errors.close()
            raise self._failure(str(error)) from error
        atexit.register(self.close)

    def check_greeting(self) -> None:
        greeting = self.read()
        if greeting["protocol"] != _PROTOCOL:
            mismatch = f"sprag {greeting['version']} does not match this SDK's test host"
            raise RuntimeError(f"{mismatch}. {_REMEDY}, or run sprag build --update-sdk")

    def write(self, value: object) -> None:
        # The next read reports why the process has ended.
        with suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps(value, default=_encode).encode() + b"\n")
            self._process.stdin.flush()

    def read(self) -> Any:
        if line := self._process.stdout.readline():
            return json.loads(line)
        status = self._process.wait()
        self._errors.seek(0)
        raise self._failure(self._errors.read().decode(errors="replace").strip() or f"it ended with {status}")

    def close(self) -> None:
        atexit.unregister(self.close)
        self._process.communicate()
        self._errors.close()

    def _failure(self, cause: str) -> RuntimeError:
        return RuntimeError(f"workflow tests need `{self._command} test --pipe`, which has failed: {cause}\n{_REMEDY}")


def _encode(value: Any) -> object:
    """Gives the bindings' records and variants the form that they have in JavaScript."""
    if isinstance(value, bytes | bytearray):
        return list(value)
    if not is_dataclass(value):
        raise TypeError(f"the test host cannot send {value!r}")
    if case := type(value).__name__.partition("_")[2]:
        return {"tag": re.sub(r"(?<!^)(?=[A-Z])", "-", case).lower(), "val": getattr(value, "value", None)}
    return {re.sub(r"_(.)", lambda match: match[1].upper(), name): it for name, it in vars(value).items()}


_lock = threading.Lock()
_is_sending: ContextVar[bool] = ContextVar("is_sending", default=False)
_pipe: _Pipe | None = None


def send(request: dict[str, Any], reply: Callable[[str, Any], object]) -> dict[str, Any]:
    """Sends a request, replies to the server's questions, and returns its report."""
    if _is_sending.get():
        raise RuntimeError(
            "a stub cannot run a workflow of another TestHost. Return NO_ANSWER from the stub, run the callee "
            "afterwards, and pass its result to `host.answer`"
        )
    token = _is_sending.set(True)
    try:
        output = _exchange(request, reply)
    finally:
        _is_sending.reset(token)
    if output["tag"] == "error":
        raise RuntimeError(output["val"])
    return dict(output["val"])


def _exchange(request: dict[str, Any], reply: Callable[[str, Any], object]) -> Any:
    global _pipe
    with _lock:
        is_new = _pipe is None
        pipe = _pipe or _Pipe()
        _pipe = None
        try:
            if is_new:
                pipe.check_greeting()
            pipe.write(request)
            while (output := pipe.read())["tag"] not in ("report", "error"):
                pipe.write(reply(output["tag"], output["val"]))
        except BaseException:
            pipe.close()
            raise
        _pipe = pipe
    return output
