"""Begins a worker's stop when the process gets a signal."""

import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future
from types import FrameType
from typing import Any

_installed: set["Signals"] = set()


class Signals:
    """A handler that the application has installed is still called, and an ignored signal stays ignored.

    In the foreground, the worker is the program: SIGTERM and Ctrl-C only stop it, so that `run` returns. A second
    Ctrl-C calls `give_up` and interrupts the program. In the background, a signal is meant for the application, so
    SIGTERM's default action follows once every worker of the process has stopped.
    """

    def __init__(
        self, stop: Callable[[], None], give_up: Callable[[], None], ended: Future[None], is_foreground: bool
    ) -> None:
        self._stop = stop
        self._give_up = give_up
        self._ended = ended
        self._is_foreground = is_foreground
        self._pid = os.getpid()
        self._was_interrupted = False
        self._previous: dict[int, Any] = {}

    def install(self) -> None:
        _installed.add(self)
        self._ended.add_done_callback(lambda _: _installed.discard(self))
        if threading.current_thread() is not threading.main_thread():
            return
        for number in (signal.SIGTERM, signal.SIGINT) if self._is_foreground else (signal.SIGTERM,):
            # None is a handler that was not installed from Python, and that cannot be called or restored.
            if (previous := signal.getsignal(number)) not in (signal.SIG_IGN, None):
                self._previous[number] = previous
                signal.signal(number, self._handle)

    def restore(self) -> None:
        if threading.current_thread() is not threading.main_thread():
            return
        for number, previous in self._previous.items():
            if signal.getsignal(number) == self._handle:
                signal.signal(number, previous)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        previous = self._previous[number]
        # A process that a job has forked inherits this handler, but has no worker.
        running = [it for it in list(_installed) if it._pid == os.getpid() and not it._ended.done()]
        if self in running and number == signal.SIGINT and self._was_interrupted:
            self._give_up()
        elif running:
            self._was_interrupted |= number == signal.SIGINT
            if previous in (signal.SIG_DFL, signal.default_int_handler):
                return _postpone(number, running)
            self._stop()
        if previous == signal.SIG_DFL:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        else:
            previous(number, frame)


def _postpone(number: int, running: list[Signals]) -> None:
    """Stops the workers in place of a signal's default action, which would end their jobs."""

    def send_after_the_last(_: Future[None]) -> None:
        if all(it._ended.done() for it in running):
            os.kill(os.getpid(), number)

    is_for_application = not any(it._is_foreground for it in running)
    for it in running:
        it._stop()
        if is_for_application:
            it._ended.add_done_callback(send_after_the_last)
