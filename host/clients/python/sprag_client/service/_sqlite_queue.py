"""Runs a process's jobs on each SQLite database in turn. SQLite's own lock is not fair, so waiting jobs can starve."""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from ._failures import locked

_STALL_SECONDS = 1
_lock = threading.Lock()
#: The first future of a queue belongs to the running job.
_queues: dict[str, deque[Future[None]]] = {}


@contextmanager
def take_turn(path: str, wait: Callable[[Future[None], float], None]) -> Iterator[None]:
    """Gives up only if the queue stops moving, so a backlog of short jobs fails none of them."""
    turn: Future[None] = Future()
    with _lock:
        queue = _queues.setdefault(path, deque())
        queue.append(turn)
        if len(queue) == 1:
            turn.set_result(None)
    try:
        while not turn.done():
            running = queue[0]
            wait(turn, _STALL_SECONDS)
            if queue[0] is running and not turn.done():
                raise locked("the SQLite database is locked by another message's job")
        yield
    finally:
        with _lock:
            queue.remove(turn)
            if not queue:
                del _queues[path]
            elif not queue[0].done():
                queue[0].set_result(None)
