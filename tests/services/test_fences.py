"""The fence of `once`, and its waits for locks."""

import hashlib
from typing import Any

from events import RunCounter, catch, new_key, new_name, now_ms, once, reply, sql, throw, wait_at
from fixture import ODD, each_client
from services import ON_POSTGRESQL, Row, Service, ServiceTestCase


def dispatch(session: str | None, milliseconds: int, **attributes: str) -> dict[str, Any]:
    return {"spragsession": session, "spragdispatched": str(milliseconds)} | attributes


class Fences(ServiceTestCase):
    @each_client
    def test_the_fence_is_the_latest_dispatch_time_of_the_session(self, service: Service) -> None:
        session, start = f"{new_name()}{ODD}", now_ms()
        fence = hashlib.sha256(f"billing\n{session}".encode()).hexdigest()
        for time in (start, start, start + 1):
            self.assert_result(service.run(once(), **dispatch(session, time)), "done")
            stored = service.database.column("SELECT dispatched FROM sprag_fences WHERE fence = ?", fence)
            self.assertEqual(stored, [time])

    @each_client
    def test_a_stale_attempt_is_transient_and_leaves_no_marker(self, service: Service) -> None:
        for join in (False, True):
            runs, session, key, start = RunCounter(), new_name(), new_key(), now_ms()
            job = once(runs.step, join=join)
            self.assert_result(service.run(once(), **dispatch(session, start)), "done")
            for step in (job, catch(job)):
                self.assert_result(service.run(step, **dispatch(session, start - 1, spragkey=key)), "transient")
            self.assertEqual(runs.count, 0)
            self.assert_result(service.run(job, **dispatch(session, start + 1, spragkey=key)), "done")
            self.assertEqual(runs.count, 1)

    @each_client
    def test_a_repeat_is_not_stale(self, service: Service) -> None:
        session, start = new_name(), now_ms()
        first = dispatch(session, start, spragkey=new_key())
        result = service.run(once(reply("First")), **first)
        self.assert_result(service.run(once(), **dispatch(session, start + 1)), "done")
        self.assertEqual(service.run(once(), **first), result | {"repeat": True})

    @each_client
    def test_a_failed_job_does_not_raise_the_fence(self, service: Service) -> None:
        session, start = new_name(), now_ms()
        self.assert_result(service.run(once(throw("error")), **dispatch(session, start)), "failed")
        self.assert_result(service.run(once(), **dispatch(session, start - 1)), "done")

    @each_client
    def test_similar_sessions_have_separate_fences(self, service: Service) -> None:
        row, name, start = Row(service.database), new_name(), now_ms()
        sessions = [name + suffix for suffix in ("a", "A", "a ", "a\0", "\u00e4", "a\u0308")] + [None, None]
        # Each would be stale behind the one before it.
        for number, session in enumerate(sessions):
            self.assert_result(service.run(once(row.insert), **dispatch(session, start - number)), "done")
        elsewhere = dispatch(sessions[0], start - 100, spragendpoint="Billing")
        self.assert_result(service.run(once(row.insert), **elsewhere), "done")
        self.assertEqual(row.count, len(sessions) + 1)

    @each_client
    def test_a_held_job_makes_its_copy_and_its_successor_wait(self, service: Service) -> None:
        row, gate, runs = Row(service.database), self.new_gate(), RunCounter()
        session, key, start = new_name(), new_key(), now_ms()
        held = service.run_in_background(once(wait_at(gate), row.insert), **dispatch(session, start, spragkey=key))
        gate.await_run()
        waiters = [dispatch(session, start + 1, spragkey=key), dispatch(session, start + 2)]
        for waiter in [service.run_in_background(once(runs.step), **attributes) for attributes in waiters]:
            self.assert_result(waiter.finish(), "wait", cause=None)
        gate.open()
        self.assert_result(held.finish(), "done")
        for attributes in waiters:
            self.assert_result(service.run(once(runs.step), **attributes), "done")
        self.assertEqual((row.count, runs.count), (1, 1))


class PostgresLocks(ServiceTestCase):
    combinations = ON_POSTGRESQL

    @each_client
    def test_other_sessions_do_not_wait(self, service: Service) -> None:
        row, gate = Row(service.database), self.new_gate()
        sessions = [None, None, *(new_name() for _ in range(14))]
        jobs = [service.run_in_background(once(row.insert, wait_at(gate)), spragsession=it) for it in sessions]
        for _ in jobs:
            gate.await_run()
        gate.open()
        self.assertEqual([job.finish() for job in jobs], [{"result": "done"}] * 16)
        self.assertEqual(row.count, 16)

    @each_client
    def test_the_job_keeps_the_lock_timeout_of_the_application(self, service: Service) -> None:
        name = new_name()
        insert = sql(f"INSERT INTO writes VALUES ('{name}', current_setting('lock_timeout'))")
        for join in (False, True):
            self.assert_result(service.run(once(insert, join=join)), "done")
        self.assertEqual(service.database.column("SELECT value FROM writes WHERE name = ?", name), ["1h", "1h"])
