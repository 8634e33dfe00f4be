"""A real host with one worker, and the base class of the tests that run against such a site for each library."""

import unittest
from typing import Any

from combinations import Combination
from events import Step
from fixture import until
from hosts import EMBEDDED, SERVICE, Host, needs_host
from services import BACKGROUND, Process, ResultTestCase, create_database, one_per_language

ENTITIES = """
[[endpoint]]
name = "billing"

[[queue]]
name = "out"
requires_session = true

[[queue]]
name = "small"
max_message_size = "16KiB"
"""


def send_script(host: Host, session: str, *steps: Step) -> str:
    return host.send("billing", type="Script", session=session, body={"steps": steps})


def await_published(host: Host, session: str, count: int) -> list[dict[str, Any]]:
    listing = f"peek?entity=out&session={session}"
    until(lambda: len(host.read_all(listing)) >= count)
    return host.read_all(listing)


class Site:
    """A host and a worker of one library."""

    def __init__(self, combination: Combination, handler_settings: str = "") -> None:
        self.name, self.combination, self.database = str(combination), combination, create_database("postgresql")
        self.host = Host(EMBEDDED + SERVICE + handler_settings + ENTITIES)
        self.host.start()
        self.token = self.host.create_service_token()
        self.worker = self.start_worker()

    def start_worker(self) -> Process:
        variables = {"SPRAG_URL": f"http://{self.host.address}", "SPRAG_TOKEN": self.token, "STOP_MS": 100}
        variables |= {"DRIVER": self.combination.driver, "DATABASE_URL": self.database.url}
        worker = Process(self.combination.language, **variables)
        worker.start()
        return worker

    def close(self) -> None:
        self.worker.kill()
        self.host.kill()


@needs_host
@unittest.skipUnless(one_per_language(), "SPRAG_SERVICES selects no service on PostgreSQL")
class HostTestCase(ResultTestCase):
    handler_settings = ""
    clients: list[Site]

    @classmethod
    def setUpClass(cls) -> None:
        cls.clients = list(BACKGROUND.map(lambda it: Site(it, cls.handler_settings), one_per_language()))
        for site in cls.clients:
            cls.addClassCleanup(site.close)
