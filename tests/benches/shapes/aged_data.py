"""Fills an installation with release 0.4.0.

The host writes every workflow and failure, but only 1,000 completed events. SQL replaces those with numbered copies,
which have their own ids, sessions, hashes and times. The statements are for the schemas of 0.4.0, which never change.
"""

import hashlib
import json
import re
from dataclasses import dataclass
from pathlib import Path

from aged_installation import Installation, api, call, expect
from processes import Host, request
from workload import BATCH

SESSIONS = 50
SESSION_EVENTS = 20
# The last events of each session are calls.
SESSION_CALLS = 2
# Within the shortest default retention, so that no purge disturbs the measurements.
HISTORY_MS = 6 * 86_400_000
TIME_COLUMNS = {"at", "enqueued_at", "recorded_at", "started_at", "expires_at"}
ID_COLUMNS = {"event_id", "message_id", "source_id", "session"}


@dataclass(frozen=True)
class Size:
    events: int
    workflows: int
    failures: int

    @property
    def copies(self) -> int:
        return self.events // (SESSIONS * SESSION_EVENTS)


def copied_session(copy: int, number: int) -> str:
    """Copy 1 is the oldest."""
    return f"{copy}-s{number}"


def send(host: Host, event_type: str, messages: list[tuple[str, str]]) -> None:
    """Sends messages with these sessions and ids, and waits until the queue is empty."""
    for start in range(0, len(messages), BATCH):
        batch = [
            {"type": event_type, "session": session, "id": message_id, "body": {"amount": 1}}
            for session, message_id in messages[start : start + BATCH]
        ]
        request(host.port, "/api/send", {"entity": "q", "messages": batch}, host.token)
        wait_for_backlog(host, 2 * BATCH)
    wait_for_backlog(host, 0)


def wait_for_backlog(host: Host, at_most: int) -> None:
    host.server.wait_until(lambda: api(host, "/api/endpoints")["items"][0]["active"] <= at_most, 0.2)


def write_originals(host: Host) -> None:
    sessions = [f"s{number}" for number in range(SESSIONS)]
    sent = SESSION_EVENTS - SESSION_CALLS
    send(host, "Work", [(session, f"{session}-{n}") for n in range(1, sent + 1) for session in sessions])
    for n in range(sent + 1, SESSION_EVENTS + 1):
        for session in sessions:
            expect(f"call {n} of {session}", call(host, session, f"{session}-{n}"), n)


def derive(*parts: str) -> str:
    """As `derived` in host/core/src/identity.rs."""
    return hashlib.sha256("".join(f"{len(part)}:{part}" for part in parts).encode()).hexdigest()


def hash_id(message_id: str) -> int:
    """As `id_hash` in host/storage/embedded/src/id_hash.rs."""
    return int.from_bytes(hashlib.sha256(f"1\x1fq\x1f{message_id}".encode()).digest()[:8], "little", signed=True)


def age(copy: int, size: Size) -> int:
    return (size.copies - copy) * (HISTORY_MS // size.copies)


# A key, a version, a value and a time of expiry.
StateRow = tuple[str, int, bytes, int | None]


def copy_state(rows: list[StateRow], size: Size) -> list[StateRow]:
    """Each row is a session's counter, or the record of a call."""
    copies: list[StateRow] = []
    for copy in range(1, size.copies + 1):
        for key, version, value, expires_at in rows:
            if expires_at is None:
                copies.append((f"{copy}-{key}", version, value, None))
                continue
            head, reply = value.split(b"\n", 1)
            record = json.loads(head)
            call_id = f"{copy}-{record['event_id']}"
            record |= {"event_id": call_id, "fingerprint": derive("Work", call_id.rpartition("-")[0])[:16]}
            copied = json.dumps(record, separators=(",", ":")).encode() + b"\n" + reply
            copies.append(
                (f"$sprag/call/{derive('call', call_id)[:32]}", version, copied, expires_at - age(copy, size))
            )
    return copies


def replace_with_copies(table: str, columns: list[str], keys: dict[str, str]) -> str:
    """`keys` has the expressions for the columns that are neither ids nor times, but differ between copies."""
    values = {column: column for column in columns}
    values |= {column: f"{column} - age" for column in TIME_COLUMNS & set(columns)}
    values |= {column: f"number || '-' || {column}" for column in ID_COLUMNS & set(columns)}
    return f"""
        CREATE TEMP TABLE original AS SELECT * FROM {table};
        DELETE FROM {table};
        INSERT INTO {table} ({", ".join(columns)})
            SELECT {", ".join((values | keys).values())} FROM copies CROSS JOIN original ORDER BY number;
        DROP TABLE original;
    """


def create_copies_table(size: Size) -> str:
    rows = ", ".join(f"({copy}, {age(copy, size)})" for copy in range(1, size.copies + 1))
    return f"CREATE TEMP TABLE copies (number integer PRIMARY KEY, age bigint); INSERT INTO copies VALUES {rows};"


def multiply_embedded(installation: Installation, size: Size) -> None:
    offset = f"(number - 1) * {SESSIONS * SESSION_EVENTS}"
    tables = {
        "event": {"id": f"id + {offset}", "hash": "hash_id(number || '-' || event_id)"},
        "history": {"event": f"event + {offset}"},
    }
    with installation.open_file() as file:
        file.create_function("hash_id", 1, hash_id)
        file.executescript("PRAGMA cache_size = -262144;" + create_copies_table(size))
        for table, keys in tables.items():
            columns = [name for (name,) in file.execute("SELECT name FROM pragma_table_info(?)", [table])]
            file.executescript(replace_with_copies(table, columns, keys))
        [(endpoint,)] = file.execute("SELECT id FROM endpoint WHERE name = 'q'")
        file.execute("BEGIN")
        rows = file.execute(f"DELETE FROM state WHERE endpoint = {endpoint} RETURNING key, version, value, expires_at")
        file.executemany(f"INSERT INTO state VALUES ({endpoint}, ?, ?, ?, ?)", copy_state(rows.fetchall(), size))
        file.execute("COMMIT")


def multiply_postgres(installation: Installation, size: Size) -> None:
    identity = "sha256(convert_to(concat_ws(chr(31), 1, 'q', number || '-' || message_id), 'UTF8'))"
    for table, key in {"sprag_history": "event", "sprag_event": "hash", "sprag_inbox": "hash"}.items():
        query = (
            f"SELECT column_name FROM information_schema.columns WHERE table_name = '{table}' AND is_identity = 'NO'"
        )
        columns = installation.psql(query).split()
        installation.psql(create_copies_table(size) + replace_with_copies(table, columns, {key: identity}))
    deleted = installation.psql(
        "DELETE FROM sprag_state WHERE endpoint = 'q' RETURNING key, version, value, expires_at"
    )
    rows = [
        (bytes.fromhex(key).decode(), int(version), bytes.fromhex(value), int(expires_at) if expires_at else None)
        for key, version, value, expires_at in re.findall(r"\\x(\w+)\|(\d+)\|\\x(\w+)\|(\d*)", deleted)
    ]
    lines = [f"q,{key},{version},\\x{value.hex()},{at or ''}\n" for key, version, value, at in copy_state(rows, size)]
    installation.psql(f"COPY sprag_state FROM STDIN (FORMAT csv);\n{''.join(lines)}\\.\n")


def check_copies(host: Host, size: Size) -> None:
    """The host must treat a copy as a message that it has processed."""
    session = copied_session(size.copies, 0)
    expect("a copied event's history", len(api(host, f"/api/events/{session}-1")["history"]), 1)
    expect("a copied call's answer", call(host, session, f"{session}-{SESSION_EVENTS}"), SESSION_EVENTS)
    send(host, "Work", [(session, f"{session}-1")])
    expect("the counter after a duplicate", call(host, session, f"{session}-next"), SESSION_EVENTS + 1)


def fill(installation: Installation, released: Path, size: Size) -> None:
    with installation.run(released, is_filling=True) as host:
        write_originals(host)
    (multiply_postgres if installation.database else multiply_embedded)(installation, size)
    with installation.run(released, is_filling=True) as host:
        check_copies(host, size)
        send(host, "Approval", [(f"w{number}", f"w{number}") for number in range(size.workflows)])
        send(host, "Charge", [(f"f{number}", f"f{number}") for number in range(size.failures)])
    if installation.database:
        # Autovacuum would have done this long ago.
        installation.psql("VACUUM ANALYZE; CHECKPOINT")
