"""The workload of the history check: transfers between accounts, and the rules that their history must satisfy."""

import json
import random
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum, auto
from itertools import pairwise
from typing import Any

from databases import Database
from events import EXIT, Blocker, Step, catch, once, publish, sql

ACCOUNTS = 2000
OPENING_BALANCE = 1_000_000
# The trigger runs in the COMMIT and holds its lock until the end of it, so `position` is the order of the commits.
SCHEMA = f"""
CREATE TABLE accounts AS SELECT id, {OPENING_BALANCE} AS balance FROM generate_series(1, {ACCOUNTS}) AS id;
ALTER TABLE accounts ADD PRIMARY KEY (id);
CREATE TABLE applied (transfer text NOT NULL);
CREATE TABLE commits (position serial PRIMARY KEY, transfer text NOT NULL);
CREATE FUNCTION record_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  PERFORM pg_advisory_xact_lock(1);
  INSERT INTO commits (transfer) VALUES (NEW.transfer);
  RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER record_commit AFTER INSERT ON applied DEFERRABLE INITIALLY DEFERRED
FOR EACH ROW EXECUTE FUNCTION record_commit();
"""


class Point(StrEnum):
    """The points at which a job calls the `JobServer`."""

    BEGIN = auto()
    BEFORE_CREDIT = auto()
    END = auto()


@dataclass(eq=False)
class Transfer:
    session: str
    number: int
    payer: int
    payee: int
    amount: int
    # Each job of this transfer takes this many seconds at this point.
    pause: float
    pause_point: Point
    is_deadly: bool = False
    # A fault sets this. The transfer's next jobs then fail, and the operator skips it.
    is_to_be_skipped: bool = False
    # It is released, unless a fault engages it.
    blocker: Blocker = field(default_factory=Blocker)

    @property
    def id(self) -> str:
        return f"{self.session}-{self.number}"

    def encode(self, url: str, may_join: bool) -> str:
        """The body of its `Script`. A job fails with the error of `once` even if it catches it to report its end."""

        def call(point: Point) -> Step:
            return {"op": "get", "url": f"{url}/{self.id}/{point}"}

        transaction = once(
            sql(f"UPDATE accounts SET balance = balance - {self.amount} WHERE id = {self.payer}"),
            call(Point.BEFORE_CREDIT),
            sql(f"UPDATE accounts SET balance = balance + {self.amount} WHERE id = {self.payee}"),
            sql(f"INSERT INTO applied VALUES ('{self.id}')"),
            publish("Transferred", "transferred", text=self.id),
            join=may_join and self.number % 2 == 1,
        )
        steps = [call(Point.BEGIN), EXIT if self.is_deadly else self.blocker.step, catch(transaction), call(Point.END)]
        return json.dumps({"steps": steps})


def plan_transfer(seed: int, session: str, number: int) -> Transfer:
    """One in six takes longer than a session's lock lasts, so that it outlives the claim of a host that fails."""
    generator = random.Random(f"{seed} {session} {number}")
    payer, payee = generator.sample(range(1, ACCOUNTS + 1), 2)
    pause = 8 if generator.random() < 1 / 6 else generator.uniform(0, 2)
    transfer = Transfer(session, number, payer, payee, generator.randint(1, 1000), pause, generator.choice(list(Point)))
    transfer.blocker.release()
    return transfer


def find_violations(
    transfers: list[Transfer], ledger: Database, events: list[dict[str, Any]], published: list[dict[str, Any]]
) -> list[str]:
    outcomes = {event["event_id"]: event["outcome"] for event in events}
    by_id = {transfer.id: transfer for transfer in transfers}
    commits = [by_id[it] for it in ledger.column("SELECT transfer FROM commits ORDER BY position")]
    messages = [by_id[message["body"]] for message in published]
    commit_counts, message_counts = Counter(commits), Counter(messages)
    violations = []

    for transfer in transfers:
        outcome, applied, sent = outcomes.get(transfer.id), commit_counts[transfer], message_counts[transfer]
        is_skipped = transfer.is_to_be_skipped or transfer.is_deadly
        if outcome != ("skipped" if is_skipped else "completed"):
            violations.append(f"{transfer.id} has the outcome {outcome}")
        if applied != 1 and not (is_skipped and applied == 0):
            violations.append(f"{outcome} {transfer.id} was applied {applied} times")
        if sent != (0 if is_skipped else 1):
            violations.append(f"{outcome} {transfer.id} was published {sent} times")

    for verb, history in (("committed", commits), ("was published", messages)):
        for earlier, later in pairwise(sorted(history, key=lambda transfer: transfer.session)):
            if earlier.session == later.session and later.number < earlier.number:
                violations.append(f"{outcomes.get(later.id)} {later.id} {verb} after {earlier.id}")

    balances = dict(ledger.query("SELECT id, balance FROM accounts"))
    if sum(balances.values()) != ACCOUNTS * OPENING_BALANCE:
        violations.append(f"the accounts hold {sum(balances.values())} in total")
    for transfer in commit_counts:
        balances[transfer.payer] += transfer.amount
        balances[transfer.payee] -= transfer.amount
    return violations + [f"account {it} has a wrong balance" for it in balances if balances[it] != OPENING_BALANCE]
