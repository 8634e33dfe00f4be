"""A worker inside an application's process: its threads, its event loop, its log and its traces."""

import asyncio
import contextvars
import logging
import sys
import threading
import unittest
from contextlib import suppress
from datetime import timedelta
from queue import Queue
from typing import Any

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sprag_client.service import Delivery, failed

from host import LIMIT, FakeHost, WorkerTestCase

DONE = {"result": "done"}


def setUpModule() -> None:
    # The tests raise exceptions on purpose.
    logging.getLogger("sprag_client.service").addHandler(logging.NullHandler())


class Jobs(WorkerTestCase):
    def test_mistakes_fail_at_the_start(self) -> None:
        self.assertRaisesRegex(ValueError, "no handlers", self.start)
        self.service.on("Test")(print)
        for options in ({"concurrency": 0}, {"concurrency": "2"}, {"concurency": 2}, {"stop_grace": 20}):
            self.assertRaisesRegex((TypeError, ValueError), next(iter(options)), self.start, **options)
        self.assertRaisesRegex(ValueError, "^token must be [^\\n]*$", self.start, token="a\nsecret")
        self.assertRaisesRegex(ValueError, "http or https", self.service.run, "billing", url="127.0.0.1:8080")
        self.start()
        self.assertRaisesRegex(RuntimeError, "before it starts", self.service.on("Late"), print)

    def test_a_job_can_stop_its_service(self) -> None:
        self.service.on("Test")(lambda delivery: delivery.reply("Healthy", json=self.service.is_healthy()))
        self.service.on("Stop")(lambda _: self.service.stop())
        self.assertFalse(self.service.is_healthy())
        thread = threading.Thread(target=self.service.run, args=["billing"], kwargs={"url": self.host.url}, daemon=True)
        thread.start()
        self.assertEqual((self.host.run()["reply"]["data"], self.host.run("Stop")), (True, DONE))
        thread.join(LIMIT)
        self.assertEqual((thread.is_alive(), self.service.is_healthy()), (False, False))
        self.assertEqual(self.host.close_codes.get(timeout=LIMIT), 1000)

    def test_only_an_overdue_job_is_a_stall(self) -> None:
        @self.service.on("Test")
        def handle(delivery: Delivery) -> None:
            with suppress(asyncio.CancelledError):
                delivery.sleep(LIMIT)
            delivery.reply("State", json=[delivery.cancelled, self.service.is_stalled(), self.service.is_healthy()])

        self.start(unhealthy_after=timedelta(0))
        self.assertEqual(self.host.run(time_ms=500)["reply"]["data"], [True, True, False])
        self.host.server.shutdown()
        self.host.socket.close(1001)
        self.assertFalse(self.service.is_stalled())

    def test_jobs_reuse_a_thread_but_share_no_context(self) -> None:
        variable, seen = contextvars.ContextVar("variable", default="unset"), set()
        self.service.on("Test")(lambda _: (seen.add((threading.current_thread(), variable.get())), variable.set("job")))
        variable.set("application")
        self.start(concurrency=4)
        self.assertEqual([self.host.run() for _ in range(5)], [DONE] * 5)
        self.assertEqual([value for _, value in seen], ["unset"])

    def test_async_handlers_share_one_loop(self) -> None:
        loops = []

        async def handle(delivery: Delivery) -> None:
            loops.append(asyncio.get_running_loop())

        self.service.on("Test")(handle)
        self.service.on("Decorated")(lambda delivery: handle(delivery))
        self.start()
        self.assertEqual([self.host.run(), self.host.run("Decorated")], [DONE, DONE])
        self.assertIs(*loops)

    def test_an_exit_or_a_stray_cancellation_fails_only_its_job(self) -> None:
        @self.service.on("AsyncExit", "Cancelled")
        async def handle(delivery: Delivery) -> None:
            raise SystemExit(3) if delivery.type == "AsyncExit" else asyncio.CancelledError

        self.service.on("Exit")(lambda _: sys.exit(3))
        self.start()
        for type in ("Exit", "AsyncExit", "Cancelled") * 2:
            self.assertEqual(self.host.run(type).get("kind"), "exception")

    def test_a_cancelled_job_lasts_until_its_thread_has_returned(self) -> None:
        began, cancelled, released = threading.Event(), threading.Event(), threading.Event()

        @self.service.on("Test")
        async def handle(delivery: Delivery) -> None:
            try:
                await asyncio.to_thread(lambda: (began.set(), released.wait(LIMIT)))
            finally:
                cancelled.set()

        @self.service.on("Other")
        async def other(delivery: Delivery) -> None:
            await asyncio.to_thread(int)

        self.start(concurrency=2)
        run = self.host.start()
        self.assertTrue(began.wait(LIMIT))
        self.host.socket.send(f'{{"frame":"done","run":"{run}"}}')
        self.assertTrue(cancelled.wait(LIMIT))
        self.assertEqual((self.host.run("Other"), self.host.results[run].qsize()), (DONE, 0))
        released.set()
        self.assertEqual(self.host.finish(run)["result"], "wait")

    def test_large_and_deeply_nested_payloads_arrive(self) -> None:
        self.service.on("Test")(lambda delivery: delivery.reply("Same", body=delivery.text))
        self.service.on("Parse")(lambda delivery: delivery.json())
        self.start()
        deep = "[" * 100_000 + '"]}"' + "]" * 100_000
        for data in (f'"{"x" * 3 * 2**20}"', deep):
            self.assertTrue(self.host.run(data=data)["reply"]["text"] == data)
        self.assertEqual(self.host.run("Parse", data=deep)["reason"], "bad-body")

    def test_an_unreadable_event_is_no_answer(self) -> None:
        self.service.on("Test")(print)
        self.start()
        result = self.host.run(spragkey="short")
        self.assertEqual((result["result"], result["cause"]), ("failed", "refused"))


class ApplicationLoop(WorkerTestCase, unittest.IsolatedAsyncioTestCase):
    async def test_a_cancellation_of_run_async_lets_the_job_finish_on_this_loop(self) -> None:
        began, released = asyncio.Event(), asyncio.Event()

        @self.service.on("Test")
        async def handle(delivery: Delivery) -> None:
            began.set()
            await released.wait()

        running = asyncio.create_task(self.service.run_async("billing", url=self.host.url))
        run = await asyncio.to_thread(self.host.start)
        await asyncio.wait_for(began.wait(), LIMIT)
        running.cancel()
        self.assertTrue(await asyncio.to_thread(self.host.stopping.wait, LIMIT))
        self.assertFalse(running.done())
        released.set()
        await asyncio.wait([running], timeout=LIMIT)
        self.assertEqual((running.cancelled(), self.host.finish(run)), (True, DONE))

    async def test_blocking_calls_are_refused(self) -> None:
        self.service.on("Test")(print)
        self.assertRaisesRegex(RuntimeError, "run_async", self.service.run, "billing", url=self.host.url)
        async with self.service.start("billing", url=self.host.url) as worker:
            self.assertRaisesRegex(RuntimeError, "async with", worker.wait)


class EndedLoop(WorkerTestCase):
    def test_a_job_that_the_loop_cancels_at_its_end_waits(self) -> None:
        began = asyncio.Event()

        @self.service.on("Test")
        async def handle(delivery: Delivery) -> None:
            began.set()
            await asyncio.Event().wait()

        async def main() -> str:
            self.start()
            run = await asyncio.to_thread(self.host.start)
            await began.wait()
            return run

        self.assertEqual(self.host.finish(asyncio.run(main()))["result"], "wait")
        self.assertTrue(self.host.stopping.wait(LIMIT))


class Token(WorkerTestCase):
    def test_the_debug_log_does_not_have_it(self) -> None:
        self.service.on("Test")(lambda _: None)
        with self.assertLogs(level="DEBUG") as logs:
            self.start(token="hunter2")
            self.assertEqual(self.host.run(), DONE)
        # The fake host logs in this process too.
        ours = [it.getMessage() for it in logs.records if it.name != "websockets.server"]
        self.assertEqual([it for it in ours if "hunter2" in it], [])

    def test_a_redirect_is_not_followed(self) -> None:
        paths: Queue[str] = Queue()

        def redirect(socket: Any, request: Any) -> Any:
            paths.put(request.path)
            response = socket.respond(307, "")
            response.headers["Location"] = "/elsewhere"
            return response

        self.host = FakeHost(process_request=redirect)
        self.addCleanup(self.host.server.shutdown)
        self.service.on("Test")(print)
        with self.assertLogs("sprag_client.service") as logs:
            self.start()
            self.assertEqual([paths.get(timeout=LIMIT) for _ in range(2)], ["/api/services/billing"] * 2)
        self.assertIn("307", logs.output[0])


class Traces(WorkerTestCase):
    def test_a_job_continues_the_trace_of_its_message(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        trace.set_tracer_provider(provider)

        @self.service.on("Plain")
        def plain(delivery: Delivery) -> None:
            provider.get_tracer("application").start_span("query").end()

        @self.service.on("Async")
        async def handle(delivery: Delivery) -> None:
            plain(delivery)
            raise failed("card", "the card was refused")

        self.start()
        # The example of the W3C's Trace Context specification.
        trace_id, parent_id = 0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331
        for type, status in (("Plain", None), ("Async", "the card was refused")):
            exporter.clear()
            self.host.run(type, traceparent=f"00-{trace_id:032x}-{parent_id:016x}-01", tracestate="congo=t61rcWkgMzE")
            query, job = exporter.get_finished_spans()
            self.assertEqual((job.context.trace_id, job.parent.span_id), (trace_id, parent_id))
            self.assertEqual((job.context.trace_state["congo"], job.status.description), ("t61rcWkgMzE", status))
            self.assertEqual((job.kind, query.parent.span_id), (trace.SpanKind.CONSUMER, job.context.span_id))
        self.host.run("Plain")
        self.assertIsNone(exporter.get_finished_spans()[-1].parent)
