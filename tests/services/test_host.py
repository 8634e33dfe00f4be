"""Each library behind a real host."""

import base64
import json

from events import AWAIT_CANCEL, RunCounter, Step, catch, new_name, once, publish, reply, sql, wait_at
from fixture import ODD, each_client, until
from services import Row
from sites import HostTestCase, Site, await_published, send_script

FRAMES = {"typescript": r"at .+js:\d+:\d+", "python": r'File ".+", line \d+', "dotnet": r"at \S+\(.*\)"}


class ThroughHost(HostTestCase):
    @each_client
    def test_a_call_gets_the_reply(self, site: Site) -> None:
        body, call_id = '{"invoice": 820982911946154508, "amount": 19.90}', new_name()
        options = ["--type=Echo", f"--id={call_id}", f"--session={ODD}", "--correlation-id=c-1", f"--header=to={ODD}"]
        answer = site.host.print("call", "billing", *options, f"--body={body}", "--timeout=1m")
        echoed = json.loads(answer)
        self.assertEqual(base64.b64decode(echoed["body_base64"]).decode(), body)
        expected = {"id": call_id, "endpoint": "billing", "session": ODD, "correlation_id": "c-1"}
        expected |= {"attempt": 1, "delivery_count": 1, "content_type": "application/json"}
        self.assertEqual({name: echoed[name] for name in expected}, expected)
        self.assertEqual(echoed["properties"]["to"], ODD)

    @each_client
    def test_published_messages_arrive_in_order(self, site: Site) -> None:
        host, session = site.host, new_name()
        first = publish("A", json=[820982911946154508], id=session, correlation_id="c-1", properties={"count": 7})
        steps = [first, once(publish("B", text=ODD), publish("C", base64="AP8=")), reply("Dropped")]
        self.assertEqual(host.await_event(send_script(host, session, *steps))["outcome"], "completed")
        a, b, c = await_published(host, session, 3)
        self.assertEqual([it["event_type"] for it in (a, b, c)], ["A", "B", "C"])
        self.assertEqual((a["message_id"], a["correlation_id"], a["headers"]["count"]), (session, "c-1", 7))
        self.assertEqual((a["body"], b["body"], c["body_base64"]), ("[820982911946154508]", ODD, "AP8="))

    @each_client
    def test_a_timer_fires_unless_it_is_cancelled(self, site: Site) -> None:
        host, session = site.host, new_name()

        def set_timer(name: str, delay_ms: int) -> Step:
            script = {"steps": [publish(name)]}
            return {"op": "set_timer", "name": name, "delay_ms": delay_ms, "type": "Script", "json": script}

        send_script(host, session, set_timer("Cancelled", 3_600_000))
        send_script(host, session, {"op": "cancel_timer", "name": "Cancelled"}, once(set_timer("Fired", 1)))
        self.assertEqual([it["event_type"] for it in await_published(host, session, 1)], ["Fired"])
        self.assertIn("cancelled", host.print("scheduled", f"--session={session}"))

    @each_client
    def test_a_handoff_blocks_its_session_until_it_is_completed(self, site: Site) -> None:
        host, session = site.host, new_name()
        handoff = {"op": "handoff", "reason": "waits for approval", "external_id": "ticket-9"}
        event_id = send_script(host, session, once(publish("Asked"), handoff))
        self.assertEqual(host.await_event(event_id)["outcome"], "handoff")
        self.assertIn("waits for approval", host.print("events", "show", event_id))
        self.assertEqual(host.await_event(send_script(host, session, publish("Next")))["outcome"], "deferred")
        host.print("handoff", "complete", event_id)
        self.assertEqual([it["event_type"] for it in await_published(host, session, 2)], ["Asked", "Next"])

    @each_client
    def test_a_failure_shows_its_stack_trace_and_can_be_resubmitted(self, site: Site) -> None:
        host, session, row = site.host, new_name(), Row(site.database)
        job = once(row.insert, sql("DELETE FROM invoices"), publish("Repaired"))
        event_id = send_script(host, session, job)
        event = host.await_event(event_id)
        self.assertEqual((event["outcome"], event["error"]["kind"], row.count), ("failed", "exception", 0))
        self.assertIn("invoices", event["error"]["text"])
        shown = host.print("events", "show", event_id)
        self.assertRegex(shown, FRAMES[site.combination.language])

        site.database.query("CREATE TABLE invoices (number int)")
        host.print("resubmit", event_id)
        self.assertEqual([it["event_type"] for it in await_published(host, session, 1)], ["Repaired"])
        self.assertEqual((host.await_event(event_id)["outcome"], row.count), ("completed", 1))

    @each_client
    def test_a_job_outlives_its_host_and_runs_once(self, site: Site) -> None:
        for end_host in (site.host.kill, site.host.stop):
            gate, session = self.new_gate(), new_name()
            event_id = send_script(site.host, session, wait_at(gate), publish("Survived"))
            gate.await_run()
            end_host()
            site.host.start()
            gate.open()
            self.assertEqual(site.host.await_event(event_id)["outcome"], "completed")
            self.assertEqual((len(await_published(site.host, session, 1)), gate.arrivals.qsize()), (1, 0))

    @each_client
    def test_a_stop_passes_a_job_to_the_next_worker_and_a_skip_cancels_it(self, site: Site) -> None:
        host, session, runs = site.host, new_name(), RunCounter()
        event_id = send_script(host, session, runs.step, AWAIT_CANCEL)
        until(lambda: runs.count == 1)
        site.worker.process.terminate()
        site.worker.await_clean_exit()
        site.worker = site.start_worker()
        until(lambda: runs.count == 2)
        until(lambda: host.request(f"events/{event_id}")[1].get("outcome") == "pending")
        host.print("skip", event_id, "--reason=it does not end")
        self.assertEqual(host.await_event(send_script(host, session))["outcome"], "completed")
        self.assertEqual((host.await_event(event_id)["outcome"], runs.count), ("skipped", 2))


class TimeLimit(HostTestCase):
    handler_settings = 'limits = { time = "1s" }\n'

    @each_client
    def test_a_cancelled_job_fails_as_a_timeout_and_rolls_back_unless_it_succeeds(self, site: Site) -> None:
        row = Row(site.database)
        event = site.host.await_event(send_script(site.host, new_name(), once(row.insert, AWAIT_CANCEL)))
        self.assertEqual((event["outcome"], event["error"]["kind"], row.count), ("failed", "timeout", 0))
        event = site.host.await_event(send_script(site.host, new_name(), catch(AWAIT_CANCEL)))
        self.assertEqual(event["outcome"], "completed")
