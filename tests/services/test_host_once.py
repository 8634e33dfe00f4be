"""Rules 8 to 11 of `once`, with each library behind a real host."""

import json

from events import RunCounter, Step, new_name, once, publish, reply, throw, wait_at
from fixture import each_client
from hosts import Host
from services import Row
from sites import HostTestCase, Site, await_published, send_script


def as_body(*steps: Step) -> str:
    return f"--body={json.dumps({'steps': steps})}"


def send_without_id(host: Host, session: str, *steps: Step) -> None:
    status, response = host.request("send/billing", {"type": "Script", "session": session, "body": {"steps": steps}})
    assert status == 200, response


def read_published_types(host: Host, session: str, count: int) -> list[str]:
    return [message["event_type"] for message in await_published(host, session, count)]


def restore(host: Host, backup: str) -> None:
    host.stop()
    host.print("restore", backup, "--replace")
    host.start()


def count_markers_with(site: Site, text: str) -> int:
    return len(site.database.query("SELECT 1 FROM sprag_markers WHERE strpos(concat(session, outcome), ?) > 0", text))


class OnceThroughHost(HostTestCase):
    @each_client
    def test_after_a_restore_old_jobs_do_not_repeat_and_new_messages_run(self, site: Site) -> None:
        host, session, gate, backup = site.host, new_name(), self.new_gate(), f"{new_name()}.db"
        old, new, runs = Row(site.database), Row(site.database), RunCounter()
        # The backup has one job that is running, and two messages that wait.
        running = send_script(host, session, wait_at(gate), once(runs.step, old.insert, publish("Running")))
        waiting = send_script(host, session, once(runs.step, old.insert, publish("WithId")))
        send_without_id(host, session, once(runs.step, old.insert, publish("WithoutId")))
        gate.await_run()
        host.print("backup", backup)
        gate.open()

        def send_new_messages() -> None:
            """They equal those that the restore has lost, and get the same sequence numbers."""
            for _ in range(3):
                send_without_id(host, session, once(new.insert, publish("New")))
            send_script(host, session, once(new.insert, publish("New")))
            self.assertEqual(read_published_types(host, session, 7), ["Running", "WithId", "WithoutId", *["New"] * 4])

        send_new_messages()
        self.assertNotIn("repeat", host.print("events", "show", waiting))
        restore(host, backup)
        send_new_messages()
        self.assertEqual((runs.count, old.count, new.count), (3, 3, 8))
        for event_id in (running, waiting):
            self.assertIn("repeat", host.print("events", "show", event_id))

    @each_client
    def test_after_a_restore_a_call_never_gets_the_reply_of_another_session(self, site: Site) -> None:
        host, row, backup = site.host, Row(site.database), f"{new_name()}.db"
        call_id = new_name()
        call = [
            "call",
            "billing",
            "--type=Script",
            f"--id={call_id}",
            as_body(once(row.insert, reply("R", text="Hers"))),
        ]
        host.print("backup", backup)
        self.assertIn("Hers", host.print(*call, f"--session=ada-{call_id}"))
        restore(host, backup)
        self.assertNotIn("Hers", host.print_failure(*call, f"--session=bob-{call_id}"))
        self.assertEqual((host.await_event(call_id)["error"]["kind"], row.count), ("once-conflict", 1))

    @each_client
    def test_the_same_id_in_another_session_is_a_conflict(self, site: Site) -> None:
        """A host that still has the first event refuses the second itself, as `id-reused`."""
        host, row, ada, bob, backup = site.host, Row(site.database), new_name(), new_name(), f"{new_name()}.db"
        message = {"id": new_name(), "type": "Script", "body": {"steps": [once(row.insert, publish("Mail"))]}}
        host.print("backup", backup)
        host.send("billing", session=ada, **message)
        await_published(host, ada, 1)
        restore(host, backup)
        event = host.await_event(host.send("billing", session=bob, **message))
        self.assertEqual((event["outcome"], event["error"]["kind"]), ("failed", "once-conflict"))
        self.assertEqual((row.count, host.read_all(f"peek?entity=out&session={bob}")), (1, []))

    @each_client
    def test_an_edit_of_a_committed_job_is_a_conflict(self, site: Site) -> None:
        host, row = site.host, Row(site.database)
        event_id = send_script(host, new_name(), once(row.insert, publish("Paid", json=19900)), throw("error"))
        self.assertEqual(host.await_event(event_id)["outcome"], "failed")
        host.print_failure("resubmit", event_id, as_body(once(row.insert, publish("Paid", json=1990))))
        self.assertEqual((host.await_event(event_id)["error"]["kind"], row.count), ("once-conflict", 1))

    @each_client
    def test_a_misspelt_entity_rolls_back_and_the_corrected_job_pays_once(self, site: Site) -> None:
        host, session, row = site.host, new_name(), Row(site.database)
        event_id = send_script(host, session, once(row.insert, publish("Paid", "outt")))
        error = host.await_event(event_id)["error"]
        self.assertEqual((error["kind"], row.count), ("once-refused", 0))
        self.assertIn("outt", error["text"])
        # A script is the job's code.
        host.print("resubmit", event_id, as_body(once(row.insert, publish("Paid"))))
        self.assertEqual((read_published_types(host, session, 1), row.count), (["Paid"], 1))

    @each_client
    def test_a_message_that_is_too_large_for_its_queue_rolls_back(self, site: Site) -> None:
        row, job = Row(site.database), publish("Scan", "small", text="x" * 20_000)
        error = site.host.await_event(send_script(site.host, new_name(), once(row.insert, job)))["error"]
        self.assertEqual((error["kind"], row.count), ("once-refused", 0))

    @each_client
    def test_forget_erases_the_markers_and_fails_without_a_worker(self, site: Site) -> None:
        host, sessions = site.host, [new_name() for _ in range(3)]
        for session in sessions:
            send_script(host, session, once(publish("Mail", text=f"{session}@example.com")))
            await_published(host, session, 1)

        def forget(session: str) -> list[str]:
            return ["forget", f"--session={session}", "--all-endpoints", "--reason=request 4711", "--yes"]

        host.print(*forget(sessions[0]))
        self.assertEqual([count_markers_with(site, session) for session in sessions], [0, 1, 1])
        site.worker.process.terminate()
        site.worker.await_clean_exit()
        try:
            self.assertRegex(host.print_failure(*forget(sessions[1])), "markers")
        finally:
            site.worker = site.start_worker()
        self.assertEqual(count_markers_with(site, sessions[1]), 1)
        # The worker is connected once it has run a job.
        host.await_event(send_script(host, new_name()))
        host.print(*forget(sessions[1]))
        self.assertEqual([count_markers_with(site, session) for session in sessions], [0, 0, 1])
