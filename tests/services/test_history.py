"""Two hosts and three workers move money under faults. Their history must satisfy the rules of services and `once`."""

import random
import sys
import unittest

from cluster import WORKERS
from combinations import IS_SOAK
from history import SEED, Fault, History
from hosts import needs_host
from injector import BRIEF, LONG
from postgres_server import CRASH, FAST_SHUTDOWN, PostgresServer
from transfers import Point

# These triggers each disable one safeguard, without a change to the product.
WITHOUT_HOLDER = """
CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN DELETE FROM sprag_state WHERE endpoint = NEW.endpoint AND key = NEW.key; RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER lose AFTER INSERT OR UPDATE ON sprag_state INITIALLY DEFERRED FOR EACH ROW
WHEN (NEW.endpoint = chr(1) || 'services' AND position('"state":{"held"' IN NEW.value) > 0) EXECUTE FUNCTION lose();
"""
WITHOUT_MARKER = """
CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN DELETE FROM sprag_markers WHERE marker = NEW.marker; RETURN NEW; END $$;
CREATE TRIGGER forget BEFORE INSERT ON sprag_markers FOR EACH ROW EXECUTE FUNCTION forget();
"""
WITHOUT_FENCE = """
CREATE FUNCTION scatter() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN NEW.fence = gen_random_uuid(); RETURN NEW; END $$;
CREATE TRIGGER scatter BEFORE INSERT ON sprag_fences FOR EACH ROW EXECUTE FUNCTION scatter();
"""


def plan_short(history: History) -> list[list[Fault]]:
    """Each kind of fault happens once."""
    faults, (first, second) = history.injector, history.cluster.hosts
    return [
        [(faults.block_job, 0, LONG), (faults.restart_worker, 0, True), (faults.fail_job, 0, Point.BEFORE_CREDIT)],
        [(faults.cut_off_worker, 1, Point.BEGIN), (faults.restart_worker, 1, False)],
        [
            (faults.kill_worker, 2, Point.BEFORE_CREDIT),
            (faults.fail_job, 2, Point.END),
            (faults.freeze_worker, 2, BRIEF),
        ],
        [
            (faults.kill_host, first),
            (faults.freeze_host, second, BRIEF),
            (faults.cut_database, first, BRIEF),
            (faults.deploy_host, second),
            (faults.reload_nginx,),
            (faults.kill_nginx, 1),
        ],
        [(history.send_deadly_job, "deadly")],
    ]


def plan_short_for_ledger(history: History) -> list[list[Fault]]:
    faults = history.injector
    of_ledger: list[Fault] = [(faults.kill_worker_after_commit, 2), (faults.terminate_during_job, 0)]
    of_ledger += [(faults.terminate_at_random, 5)]
    of_ledger += [(faults.restart_ledger, mode, 1) for mode in (FAST_SHUTDOWN, CRASH)]
    return [of_ledger, [(faults.kill_host, history.cluster.hosts[0])]]


def shuffle(lanes: list[list[Fault]]) -> list[list[Fault]]:
    generator = random.Random(SEED)
    return [generator.sample(lane, len(lane)) for lane in lanes]


def plan_long(history: History) -> list[list[Fault]]:
    """Each process gets each of its faults."""
    faults = history.injector
    of_worker: list[Fault] = [(faults.block_job, 40), (faults.freeze_worker, BRIEF), (faults.freeze_worker, LONG)]
    of_worker += [(faults.restart_worker, is_deployment) for is_deployment in (False, True)]
    of_worker += [
        (fault, point) for fault in (faults.kill_worker, faults.fail_job) for point in (Point.BEFORE_CREDIT, Point.END)
    ]
    of_worker += [(faults.cut_off_worker, point) for point in (Point.BEGIN, Point.BEFORE_CREDIT)]
    of_host: list[Fault] = [(faults.kill_host,), (faults.deploy_host,)]
    of_host += [
        (fault, time)
        for fault in (faults.freeze_host, faults.cut_database, faults.stall_database)
        for time in (BRIEF, LONG)
    ]
    of_nginx: list[Fault] = [
        (faults.restart_nginx,),
        (faults.reload_nginx,),
        (faults.freeze_nginx, BRIEF),
        (faults.kill_nginx, LONG),
    ]

    lanes = [[(fault, worker, *rest) for fault, *rest in of_worker] for worker in range(len(WORKERS))]
    lanes.append([(fault, host, *rest) for fault, *rest in of_host for host in history.cluster.hosts] + of_nginx)
    lanes.append([(history.send_deadly_job, f"deadly{number}") for number in range(3)])
    return lanes


def plan_long_for_ledger(history: History) -> list[list[Fault]]:
    """The ledger's faults run beside all others that need no operator."""
    faults = history.injector
    needs_operator = (faults.fail_job, faults.cut_off_worker, history.send_deadly_job)
    lanes = [[fault for fault in lane if fault[0] not in needs_operator] for lane in plan_long(history)]
    of_ledger: list[Fault] = [(faults.terminate_during_job, worker) for worker in range(len(WORKERS))]
    of_ledger += [(faults.terminate_at_random, 20)] * 4 + [(faults.kill_worker_after_commit, 2)]
    of_ledger += [(faults.restart_ledger, mode, time) for mode in (FAST_SHUTDOWN, CRASH) for time in (0, BRIEF, LONG)]
    return [*lanes, of_ledger]


@needs_host
@unittest.skipUnless(WORKERS, "SPRAG_SERVICES selects no service on PostgreSQL")
class Histories(unittest.TestCase):
    maxDiff = 4000

    def setUp(self) -> None:
        self.history = History()
        self.addCleanup(self.history.close)
        self.history.cluster.start()

    def check_history(self, lanes: list[list[Fault]]) -> None:
        violations, counts = self.history.run(lanes), self.history.count()
        print(f"{counts} ... ", end="", file=sys.stderr)
        self.assertEqual(violations, [], f"SPRAG_SEED={SEED}")
        # The faults must have had their effects.
        self.assertTrue(counts["overlaps"] and counts["repeats"] and counts["deaths"], counts)
        failed = {it for it in self.history.injector.failed_on_purpose if not it.is_to_be_skipped}
        self.assertTrue(failed & self.history.resubmitted)

    def test_a_short_history(self) -> None:
        self.check_history(plan_short(self.history))

    @unittest.skipUnless(IS_SOAK, "takes minutes")
    def test_a_long_history(self) -> None:
        self.check_history(shuffle(plan_long(self.history)))

    @unittest.skipUnless(IS_SOAK, "tests the check itself")
    def test_the_check_fails_without_the_holder(self) -> None:
        cluster = self.history.cluster
        cluster.engine.execute_script(WITHOUT_HOLDER)
        violations = self.history.run([[(self.history.injector.kill_host, host) for host in cluster.hosts]])
        self.assertRegex("\n".join(violations), r"\S+ on .+ overlapped ")

    @unittest.skipUnless(IS_SOAK, "tests the check itself")
    def test_the_check_fails_without_the_marker(self) -> None:
        self.history.ledger.execute_script(WITHOUT_MARKER)
        violations = self.history.run([[(self.history.injector.fail_job, 0, Point.END)]])
        self.assertRegex("\n".join(violations), r"completed \S+ was applied 2 times")

    @unittest.skipUnless(IS_SOAK, "tests the check itself")
    def test_the_check_fails_without_the_fence(self) -> None:
        self.history.ledger.execute_script(WITHOUT_FENCE)
        violations = self.history.run([[(self.history.injector.cut_off_worker, 0, Point.BEGIN)]])
        self.assertRegex("\n".join(violations), r"skipped \S+ committed after")


@needs_host
@unittest.skipUnless(WORKERS, "SPRAG_SERVICES selects no service on PostgreSQL")
class LedgerFaults(unittest.TestCase):
    """The application's database loses its connections and restarts. No event may need an operator."""

    maxDiff = 4000

    def setUp(self) -> None:
        server = PostgresServer()
        self.addCleanup(server.stop)
        self.history = History(server)
        self.addCleanup(self.history.close)
        self.history.cluster.start()

    def check_history(self, lanes: list[list[Fault]]) -> None:
        violations, counts = self.history.run(lanes), self.history.count()
        print(f"{counts} ... ", end="", file=sys.stderr)
        self.assertEqual((violations, self.history.resubmitted), ([], set()), f"SPRAG_SEED={SEED}")
        # The faults must have had their effects.
        self.assertTrue(counts["transient"] and counts["repeats"], counts)

    def test_a_short_history(self) -> None:
        self.check_history(plan_short_for_ledger(self.history))

    @unittest.skipUnless(IS_SOAK, "takes minutes")
    def test_a_long_history(self) -> None:
        self.check_history(shuffle(plan_long_for_ledger(self.history)))
