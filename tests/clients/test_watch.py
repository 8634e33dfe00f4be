"""Watches a query with every client."""

import json
import tempfile
import threading
import time
from base64 import b64decode
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from apache import run_apache
from fixture import (
    LIMIT,
    Client,
    ClientTestCase,
    Host,
    Proxy,
    Request,
    Response,
    each_client,
    new_session,
    respond,
    until,
)


def watch_list(client: Client, session: str, **options: Any) -> Future[Any]:
    return client.start("watch", "orders", {"type": "List", "session": session}, **options)


def add_entry(client: Client, session: str) -> dict[str, Any]:
    return client.run("call", "orders", {"type": "Count", "session": session})


def not_modified(request: Request) -> Response:
    return Response(304, {"etag": request.headers["if-none-match"]})


def end_wait_early(request: Request) -> Response:
    request.target = request.target.replace("wait=30000ms", "wait=1ms")
    response = request.forward()
    assert response.status == 304
    return response


def ignore_condition(request: Request) -> Response:
    del request.headers["if-none-match"]
    response = request.forward()
    response.headers["sprag-etag"] = '"rewritten"'
    return response


class Watches(ClientTestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.start_clients(Host(Path(cls.enterClassContext(tempfile.TemporaryDirectory()))), "orders")

    @each_client
    def test_each_change_takes_one_request(self, client: Client) -> None:
        session = new_session()
        proxy = Proxy(self.host)
        watch = watch_list(client, session, url=proxy.url, count=3)
        entries: list[dict[str, Any]] = []
        for _ in range(2):
            self.assertEqual(client.next_item(watch), entries)
            until(lambda: len(proxy.requests) == len(entries) + 2)
            client.run("call", "orders", {"type": "Silent", "session": session})
            entries.append(add_entry(client, session))
        self.assertEqual(client.next_item(watch), entries)
        watch.result(LIMIT)
        self.assertEqual([request.query.get("wait") for request in proxy.requests], [None, "30000ms", "30000ms"])

        raw = client.next_item(watch_list(client, session, raw=True, count=1))
        self.assertEqual((raw["type"], json.loads(b64decode(raw["base64"]))), ("Listed", entries))

    def test_a_watch_waits_if_apache_changes_the_etag(self) -> None:
        self.watch_behind_apache("AddSuffix")

    def test_a_watch_waits_if_apache_removes_the_etag(self) -> None:
        self.watch_behind_apache("Remove")

    def watch_behind_apache(self, alter_etag: str) -> None:
        session = new_session()
        # Apache does not compress a short reply.
        entries = [add_entry(self.clients[0], session) for _ in range(5)]
        proxies = [Proxy(self.host, Request.forward, end_wait_early) for _ in self.clients]
        with run_apache([proxy.url for proxy in proxies], alter_etag) as urls:
            watches = {
                it: watch_list(it, session, url=url, count=2) for it, url in zip(self.clients, urls, strict=True)
            }
            until(lambda: all(len(it.requests) >= 3 for it in proxies) or any(it.done() for it in watches.values()))
            entry = add_entry(self.clients[0], session)
            for client, watch in watches.items():
                self.assertEqual([client.next_item(watch), client.next_item(watch)], [entries, [*entries, entry]])
        for proxy in proxies:
            self.assertEqual([request.query.get("wait") for request in proxy.requests], [None, "1ms", "30000ms"])

    @each_client
    def test_early_responses_are_paced_and_repeat_no_reply(self, client: Client) -> None:
        session = new_session()
        proxy = Proxy(self.host, Request.forward, end_wait_early, ignore_condition)
        started = time.monotonic()
        watch = watch_list(client, session, url=proxy.url, count=2)
        until(lambda: len(proxy.requests) >= 5)
        # The rewritten ETag causes a third early response. The shortest delays are 50, 100, 200 and 400 ms.
        self.assertGreater(proxy.requests[4].at - started, 0.7)
        entry = add_entry(client, session)
        self.assertEqual([client.next_item(watch), client.next_item(watch)], [[], [entry]])

    @each_client
    def test_the_retry_time_starts_with_each_outage(self, client: Client) -> None:
        def outlast_retry_time(request: Request) -> Response:
            time.sleep(2)
            return Response(503)

        session = new_session()
        faults = [respond(429), lambda _: None, not_modified, outlast_retry_time, not_modified]
        proxy = Proxy(self.host, Request.forward, *faults)
        watch = watch_list(client, session, url=proxy.url, count=2, retryFor=2000)
        until(lambda: len(proxy.requests) == 7 or watch.done())
        entry = add_entry(client, session)
        self.assertEqual([client.next_item(watch), client.next_item(watch)], [[], [entry]])
        is_held = ["wait" in request.query for request in proxy.requests]
        self.assertEqual(is_held, [False, True, False, False, True, False, True])

    @each_client
    def test_an_outage_beyond_the_retry_time_is_an_error(self, client: Client) -> None:
        proxy = Proxy(self.host, Request.forward, *[respond(503)] * 10)
        self.error_of(watch_list(client, new_session(), url=proxy.url, retryFor=100), "SpragError")
        self.assertLess(len(proxy.requests), 6)

    def test_a_watch_continues_after_a_kill(self) -> None:
        session = new_session()
        watches = [(client, watch_list(client, session, count=2)) for client in self.clients]
        self.assertEqual([client.next_item(watch) for client, watch in watches], [[]] * len(watches))
        self.host.kill()
        self.host.start()
        entry = add_entry(self.clients[0], session)
        self.assertEqual([client.next_item(watch) for client, watch in watches], [[entry]] * len(watches))

    @each_client
    def test_a_failed_query_ends_the_watch(self, client: Client) -> None:
        def refuse(request: Request) -> Response:
            request.target = request.target.replace("type=List", "type=Refuse")
            return request.forward()

        for faults in ([refuse], [Request.forward, refuse]):
            watch = watch_list(client, new_session(), url=Proxy(self.host, *faults).url)
            self.error_of(watch, "CallFailed", kind="out-of-stock", httpStatus=422)
        error = self.error_of(client.start("watch", "orders", {"type": "List"}), None)
        self.assertIn(error["error"], ("TypeError", "ValueError", "Argument"))

    @each_client
    def test_a_response_without_the_tag_is_an_error(self, client: Client) -> None:
        proxy = Proxy(self.host, lambda _: Response(200, {}, b"[]"))
        error = self.error_of(watch_list(client, new_session(), url=proxy.url), "SpragError")
        self.assertIn("sent no Sprag-ETag", error["dump"])
        self.assertEqual(len(proxy.requests), 1)

    def test_a_cancelled_watch_closes_its_connection(self) -> None:
        # Nothing can cancel a thread of the synchronous Python client.
        errors = {"typescript": "SpragError", "python-async": "CancelledError", "dotnet": "SpragCanceled"}
        for client in self.clients:
            if client.name in errors:
                with self.subTest(client.name):
                    self.error_of(self.cancel_held_watch(client), errors[client.name])
            if client.name == "typescript":
                self.assertIsNone(self.cancel_held_watch(client, returnsOnCancel=True).result(LIMIT))

    def cancel_held_watch(self, client: Client, **options: Any) -> Future[Any]:
        closed = threading.Event()

        def hold(request: Request) -> None:
            # Resets count as a close too.
            try:
                request.client.recv(1)
            finally:
                closed.set()

        proxy = Proxy(self.host, Request.forward, hold)
        watch = watch_list(client, new_session(), url=proxy.url, **options)
        until(lambda: len(proxy.requests) == 2)
        client.cancel(watch)
        # An attempt that is not cancelled ends after 60 seconds.
        self.assertTrue(closed.wait(LIMIT / 2))
        return watch
