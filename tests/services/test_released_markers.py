"""Every library recognises the markers and fences that tests/compatibility/markers.py recorded with a release."""

import json

from events import RunCounter, once
from fixture import each_client
from services import ROOT, Row, Service, ServiceTestCase

RECORDED = json.loads((ROOT / "tests/compatibility/0.6.0/markers.json").read_text())
REQUEST = RECORDED["request"]


def restore(service: Service, table: str) -> None:
    """Another test's job may have purged the rows, or an earlier test may have restored them."""
    for row in RECORDED[table]:
        statement = f"INSERT INTO {table} ({', '.join(row)}) VALUES ({', '.join('?' * len(row))})"
        service.database.query(f"{statement} ON CONFLICT DO NOTHING", *row.values())


class ReleasedMarkers(ServiceTestCase):
    @each_client
    def test_a_repeat_returns_the_recorded_result(self, service: Service) -> None:
        restore(service, "sprag_markers")
        row, runs = Row(service.database), RunCounter()
        result = service.run(once(runs.step, row.insert), spragkey=REQUEST["spragkey"])
        self.assertEqual(result, {"repeat": True} | RECORDED["response"])
        self.assertEqual((runs.count, row.count), (0, 0))

    @each_client
    def test_a_recorded_fence_refuses_an_earlier_delivery(self, service: Service) -> None:
        restore(service, "sprag_fences")
        row, earlier = Row(service.database), str(int(REQUEST["spragdispatched"]) - 1)
        session = {name: REQUEST[name] for name in ("spragendpoint", "spragsession")}
        self.assert_result(service.run(once(row.insert), spragdispatched=earlier, **session), "transient")
        self.assertEqual(row.count, 0)
