"""Rule 11: `sprag forget` reaches the markers. test_purge.py has the rule's other half."""

from typing import Any

from events import RunCounter, compute_digest, encode_erasure, new_key, new_name, once, publish, reply
from fixture import ODD, each_client
from services import Library, LibraryTestCase, Service, ServiceTestCase

PERSONAL = once(reply("Receipt", text="ada@example.com"), publish("SendReceipt", json={"to": "ada@example.com"}))


def forgotten(markers: int) -> dict[str, Any]:
    return {"result": "done", "reply": {"type": "sprag.forgotten", "data": {"markers": markers}}}


def read_marker(service: Service, key: str) -> tuple[Any, ...]:
    [marker] = service.database.query("SELECT session, outcome FROM sprag_markers WHERE marker = ?", key)
    return marker


class Erasures(ServiceTestCase):
    def create_marker(self, service: Service, session: str | None, endpoint: str = "billing") -> str:
        key = new_key()
        self.assert_result(service.run(PERSONAL, spragkey=key, spragsession=session, spragendpoint=endpoint), "done")
        return key

    @each_client
    def test_an_erasure_leaves_only_the_digests_of_its_sessions(self, service: Service) -> None:
        sessions = [f"{new_name()}{ODD}'", f"{new_name()}\0"]
        keys = [self.create_marker(service, session) for session in sessions * 2]
        self.assertEqual(service.send(encode_erasure(*sessions, new_name())), forgotten(4))
        for key in keys:
            self.assertEqual(read_marker(service, key), (None, f'{{"digest":"{compute_digest(key)}"}}'))
        self.assertEqual(service.send(encode_erasure(*sessions)), forgotten(0))

    @each_client
    def test_other_sessions_and_endpoints_keep_their_markers(self, service: Service) -> None:
        session = f"{new_name()}a"
        keys = [self.create_marker(service, other) for other in (session.upper(), f"{session} ", session[:-1], None)]
        keys.append(self.create_marker(service, session, "shipping"))
        before = [read_marker(service, key) for key in keys]
        self.assertEqual(service.send(encode_erasure(session)), forgotten(0))
        self.assertEqual([read_marker(service, key) for key in keys], before)
        self.assertEqual(service.send(encode_erasure(session, endpoint="shipping")), forgotten(1))

    @each_client
    def test_an_erased_marker_still_recognises_a_repeat_and_a_conflict(self, service: Service) -> None:
        session, runs = new_name(), RunCounter()
        key = self.create_marker(service, session)
        self.assertEqual(service.send(encode_erasure(session)), forgotten(1))
        self.assertEqual(service.run(once(runs.step), spragkey=key), {"result": "done", "repeat": True})
        result = service.run(once(runs.step), spragkey=key, spragdigest=compute_digest("Bob"))
        self.assert_result(result, "failed", kind="once-conflict")
        self.assertEqual(runs.count, 0)

    @each_client
    def test_markers_without_a_digest_are_erased_for_any_endpoint(self, service: Service) -> None:
        session, runs = new_name(), RunCounter()
        outcomes = ['{"reply":{"type":"Receipt","text":"ada@example.com"}}', "{}", None]
        keys = [service.insert_marker(outcome, session) for outcome in outcomes]
        self.assertEqual(service.send(encode_erasure(session)), forgotten(3))
        self.assertEqual([read_marker(service, key) for key in keys], [(None, "{}"), (None, "{}"), (None, None)])
        self.assertEqual(service.run(once(runs.step), spragkey=keys[0]), {"result": "done", "repeat": True})
        self.assertEqual(runs.count, 0)

    @each_client
    def test_a_database_without_the_table_has_no_markers(self, service: Service) -> None:
        service.database.query("ALTER TABLE sprag_markers RENAME TO hidden")
        try:
            self.assertEqual(service.send(encode_erasure("ada")), forgotten(0))
        finally:
            service.database.query("ALTER TABLE hidden RENAME TO sprag_markers")

    @each_client
    def test_an_erasure_that_the_database_refuses_is_no_success(self, service: Service) -> None:
        service.database.query("ALTER TABLE sprag_markers RENAME COLUMN session TO hidden")
        try:
            self.assertIn(service.send(encode_erasure("ada"))["result"], ("failed", "transient"))
        finally:
            service.database.query("ALTER TABLE sprag_markers RENAME COLUMN hidden TO session")


class WithoutDatabases(LibraryTestCase):
    @each_client
    def test_the_library_answers_and_not_the_handler_of_all_types(self, library: Library) -> None:
        worker = self.start_worker(library, ECHO_TYPES="*")
        self.assertEqual(worker.send(encode_erasure("ada")), forgotten(0))
