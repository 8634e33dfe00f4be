"""Applies `asyncio.timeout` and `wait_for` to a statement, during which the event loop cannot run its timers.

The host gets the time that is left as the statement's timeout. A statement that ends after the deadline is undone, and
its task is then cancelled as the loop would have done.
"""

import asyncio
import math
from collections.abc import Iterable
from typing import Any, NoReturn

#: The host cancels a statement that ends with this and a number of milliseconds.
TIMEOUT_DIRECTIVE = "\n--sprag:timeout="
#: The largest `statement_timeout` of PostgreSQL.
_MAX_MILLISECONDS = 2**31 - 1


class Deadline:
    def __init__(self, timeout: Any) -> None:
        self._timeout = timeout

    @property
    def seconds_left(self) -> float:
        return float(self._timeout.when() - asyncio.get_running_loop().time())

    def to_directive(self) -> str:
        return f"{TIMEOUT_DIRECTIVE}{math.ceil(min(max(self.seconds_left * 1000, 1), _MAX_MILLISECONDS))}"

    async def cancel_task(self) -> NoReturn:
        """Expires the timeout before another task can end or reschedule it, and waits for the cancellation."""
        self._timeout._timeout_handler.cancel()
        self._timeout._on_timeout()
        await asyncio.get_running_loop().create_future()
        raise AssertionError("only a cancellation ends the wait")


class Expired(asyncio.CancelledError):
    """Unwinds SQLAlchemy's synchronous code, which cannot wait for the cancellation."""

    def __init__(self, deadline: Deadline) -> None:
        super().__init__()
        self.deadline = deadline


def find() -> Deadline | None:
    """The earliest of the timeouts that would cancel the current task."""
    loop: Any = asyncio.get_running_loop()
    task = asyncio.current_task()
    # The timer of a timeout that is already due is among the ready callbacks.
    timeouts = _find_owners((handle._callback for handle in (*loop._scheduled, *loop._ready)), asyncio.Timeout)
    groups = _find_exiting_groups() if any(timeout._task is not task for timeout in timeouts) else {}
    timeouts = [timeout for timeout in timeouts if task in _follow_cancellation(timeout._task, groups)]
    return Deadline(min(timeouts, key=asyncio.Timeout.when)) if timeouts else None  # type: ignore[arg-type]


def _find_owners(callbacks: Iterable[object], cls: type) -> list[Any]:
    """The instances of `cls` whose methods are among the callbacks."""
    owners = (getattr(callback, "__self__", None) for callback in callbacks)
    return [owner for owner in owners if isinstance(owner, cls)]


def _find_exiting_groups() -> dict[object, Any]:
    """The task groups that wait for their tasks at the end of their block, by the future that they await."""
    tasks: set[Any] = asyncio.all_tasks()
    groups = _find_owners((callback for task in tasks for callback, _ in task._callbacks or ()), asyncio.TaskGroup)
    return {group._on_completed_fut: group for group in groups if not group._aborting}


def _follow_cancellation(task: Any, groups: dict[object, Any]) -> set[Any]:
    """The futures that are cancelled with a task. `shield` and `asyncio.wait` pass no cancellation on."""
    reached = set()
    pending = [task]
    while pending:
        future = pending.pop()
        if future is None or future.done() or future in reached:
            continue
        reached.add(future)
        # What a task awaits, the arguments of `gather`, and the tasks of a group.
        pending.append(getattr(future, "_fut_waiter", None))
        pending += getattr(future, "_children", ())
        pending += groups[future]._tasks if future in groups else ()
    return reached
