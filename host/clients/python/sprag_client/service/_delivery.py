"""The message that a handler gets, and what the handler can do with it."""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Unpack

from .._protocol import present
from ._arguments import check_name, check_optional, check_text, to_milliseconds, to_time
from ._database import AsyncDatabase, Database, Transaction
from ._effects import Content, Effects, write_message
from ._event import Event
from ._failures import after_once, has_result, report, report_refused
from ._once import Marker, prepare_commit_check, run_once
from ._results import Result
from ._tables import Purger
from ._text import to_json

_LONGEST_TIMER = timedelta(days=3650)
_current_job: ContextVar[Effects | None] = ContextVar("sprag_job", default=None)


class Delivery(Event):
    """One delivery of a message. Its effects commit with the host's record of the message, if the handler succeeds."""

    def __init__(
        self,
        fields: dict[str, Any],
        purger: Purger,
        keep_since: int | None = None,
        find_problem: Callable[[Event, Effects], str | None] = lambda event, effects: None,
    ) -> None:
        """@private"""
        super().__init__(**fields)
        self._purge = partial(purger.purge_if_due, dispatched=self.dispatched, keep_since=keep_since)
        self._find_problem = find_problem
        self._effects = Effects()
        self._job_effects: Effects | None = None
        self._once_began = False
        self._once_ended = False
        self._job_returned = False
        #: Describes each effect that came after `once`.
        self._refused: list[str] = []
        self._once_error: BaseException | None = None
        self._check_commit: Callable[[], None] | None = None
        self._call_blocking: Callable[[Callable[[], Result]], Awaitable[Result]] = asyncio.to_thread
        self._marker = Marker()
        self._is_finished = False
        self._cancelled = threading.Event()
        self._cancellation = ""

    @property
    def cancelled(self) -> bool:
        """Whether the job should end: its time limit has passed, its worker is stopping, or it is no longer wanted.

        A handler that returns has succeeded even then. To leave its work unfinished, it must raise.
        """
        return self._cancelled.is_set()

    def raise_if_cancelled(self) -> None:
        """Raises `asyncio.CancelledError` if the job is cancelled. Call it between the steps of a plain handler."""
        if self.cancelled:
            raise asyncio.CancelledError(self._cancellation)

    def sleep(self, seconds: float) -> None:
        """`time.sleep` for a plain handler. It raises `asyncio.CancelledError` as soon as the job is cancelled."""
        self._cancelled.wait(seconds)
        self.raise_if_cancelled()

    def reply(self, type: str, **content: Unpack[Content]) -> None:
        """Replies to the caller or the message's reply address, with `json=` or `body=`. A second reply is an error."""
        self._add(Effects(reply=write_message(type, content, {})))

    def publish(
        self,
        entity: str,
        type: str,
        *,
        id: str | None = None,
        session: str | None = None,
        at: datetime | timedelta | None = None,
        reply_to: str | None = None,
        **content: Unpack[Content],
    ) -> None:
        """Publishes to a queue or topic, with `json=` or `body=`. `at` is a time with a time zone, or a delay."""
        members = {"entity": check_name("entity", entity), "at": to_time("at", at)}
        members |= check_optional(id=id, session=session, reply_to=reply_to)
        self._add(Effects(publish=[write_message(type, content, members)]))

    def set_timer(self, name: str, delay: timedelta, type: str, **content: Unpack[Content]) -> None:
        """Sends a message to this endpoint and session after a delay. Replaces the session's timer of this name."""
        members = {"name": check_name("name", name), "delay_ms": to_milliseconds("delay", delay)}
        if delay > _LONGEST_TIMER:
            raise ValueError(f"delay must be at most {_LONGEST_TIMER.days} days")
        self._add(Effects(timers=[write_message(type, content, members)]))

    def cancel_timer(self, name: str) -> None:
        """Cancels the session's timer of this name, if there is one."""
        self._add(Effects(timers=[to_json({"name": check_name("name", name), "cancel": True})]))

    def handoff(
        self, reason: str, external_id: str | None = None, expected_by: datetime | timedelta | None = None
    ) -> None:
        """Leaves the message to an external system, which settles it later. The session waits until then."""
        members = {"reason": check_text("reason", reason), "expected_by": to_time("expected_by", expected_by)}
        self._add(Effects(handoff=to_json(present(members) | check_optional(external_id=external_id))))

    def once(self, database: Database, job: Callable[[], object]) -> None:
        """Calls `job()` in a transaction, unless it has committed for this message before.

        The effects that the job adds are stored, and a repeat adds them again. An effect from another thread or
        task while the job runs fails `once`, unless that has the job's context. An error that leaves `once` decides
        the message's result, even if the handler catches it.

        Afterwards, the handler can only reply or hand off. Publishing, a timer or a discard fails the message.
        """
        self._begin_once()
        with self._end_once():
            if not isinstance(database, Database):
                raise TypeError("once needs an adapter such as SQLAlchemy(session); an async one needs once_async")
            if find_running_loop():
                raise RuntimeError("once would block the event loop; use a plain handler, or once_async")
            self._run_once(database, job)

    def once_async(self, database: AsyncDatabase, job: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, None]:
        """`once` for an async handler, with an async adapter and an async job. Await it."""

        async def run() -> None:
            with self._end_once():
                if not isinstance(database, AsyncDatabase):
                    raise TypeError("once_async needs AsyncSQLAlchemy or AsyncDriver; other adapters need once")
                self._call_blocking = database._call
                await database._run(lambda sync, resolve: self._run_once(sync, partial(resolve, job)))

        # Outside the coroutine, so that a forgotten `await` fails the message.
        self._begin_once()
        return run()

    def _begin_once(self) -> None:
        self._check_unfinished()
        if self._once_began:
            error = RuntimeError("once was already called for this message; put all of its SQL in one job")
            self._once_error = self._once_error or error
            raise error
        self._once_began = True

    @contextmanager
    def _end_once(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._once_error = self._once_error or error
            raise
        finally:
            self._once_ended = True

    def _run_once(self, database: Database, job: Callable[[], object]) -> None:
        def collect_effects(transaction: Transaction) -> Effects:
            effects = self._job_effects = Effects()
            token = _current_job.set(effects)
            try:
                returned = job()
                if inspect.isawaitable(returned) or inspect.isgenerator(returned):
                    raise TypeError("the job returned before it had run; pass a plain function, or use once_async")
                # An ORM's flush hooks can publish, and their messages belong to the job.
                transaction.flush()
                self._job_returned = True
            finally:
                self._job_effects = None
                _current_job.reset(token)
            # The error of a nested `once` or of a refused effect may not have left the job.
            if self._once_error:
                raise self._once_error
            return effects

        def find_problem(job_effects: Effects) -> str | None:
            effects = Effects()
            effects.extend(self._effects)
            effects.extend(job_effects)
            return self._find_problem(self, effects)

        self._effects.extend(run_once(database, self, self._marker, collect_effects, find_problem, self._purge))
        if database._join:
            self._check_commit = prepare_commit_check(database, self, self._marker.late_purge)
        elif self._marker.late_purge:
            self._marker.late_purge(database._transaction)

    def _add(self, effects: Effects) -> None:
        self._check_unfinished()
        self._effects.check_compatible(effects)
        # An error of `once` has already decided the result, and says more.
        if (effects.publish or effects.timers) and self._is_outcome_fixed() and not self._once_error:
            self._refused += [message.describe() for message in effects.list_messages()]
            raise after_once(self._refused)
        job_effects = self._job_effects
        # This is either concurrent code, whose effect must not be stored, or a worker of the job, whose effect must be.
        if job_effects is not None and _current_job.get() is not job_effects:
            error = RuntimeError(
                "an effect was added from outside the job while the job of once was running. Add it before or after "
                "once, or return the worker's result to the job and add it there"
            )
            self._once_error = self._once_error or error
            raise error
        (job_effects or self._effects).extend(effects)

    def _is_outcome_fixed(self) -> bool:
        is_committing = self._job_returned and not self._once_ended
        return is_committing or self._marker.is_found or self._marker.is_written

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise RuntimeError("the handler has returned, and its result has been sent")

    def _cancel(self, text: str) -> None:
        self._cancellation = text
        self._cancelled.set()

    def _finish(self, error: BaseException | None) -> Result:
        self._is_finished = True
        error = self._once_error or error
        if self._once_began and not self._once_ended:
            # It may still commit.
            return report_refused(error or RuntimeError("the handler returned before once had ended; await it"))
        if has_result(error, "discard") and self._is_outcome_fixed():
            self._refused.append(f"the discard: {error}")
        if self._refused:
            failure = after_once(self._refused)
            failure.__cause__ = error
            result = replace(report(failure), cause="after-commit")
        elif error is None:
            result = self._confirm_success()
        else:
            result = report(error, self.cancelled and isinstance(error, asyncio.CancelledError))
            # For a joined transaction, a missing marker would prove nothing: another task may still be committing.
            if not result.is_success and (self._marker.is_found or self._marker.is_written):
                result = replace(result, cause="after-commit")
        return replace(result, is_repeat=self._marker.is_found)

    def _confirm_success(self) -> Result:
        if self._check_commit:
            try:
                self._check_commit()
            except Exception as error:
                return report_refused(error)
        return self._effects.to_result()

    async def _finish_async(self, error: BaseException | None) -> Result:
        """`_finish` for a handler on an event loop, which the commit check must not block."""
        if error is None and self._check_commit:
            return await self._call_blocking(lambda: self._finish(None))
        return self._finish(error)


def find_running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
