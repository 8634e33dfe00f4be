"""A suite's database. The real driver logs in as `application`, which is also the handler's `sql_role`."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from postgres import find_programs

END = "end of output"
ROLES = """
    DO $$ BEGIN
        IF to_regrole('host') IS NULL THEN
            CREATE ROLE application LOGIN;
            CREATE ROLE host LOGIN IN ROLE application;
        END IF;
    END $$
"""
GRANTS = """
    CREATE SCHEMA harness;
    CREATE TABLE harness.gate (id int);
    GRANT USAGE ON SCHEMA harness TO application;
    GRANT ALL ON ALL TABLES IN SCHEMA public, harness TO application;
    GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO application
"""
# A case may leave a transaction open on purpose.
DISCONNECT_WRITERS = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'application' AND backend_xid IS NOT NULL
"""
WRITERS_AT_GATE = """
    SELECT pid FROM pg_locks WHERE relation = 'harness.gate'::regclass AND NOT granted
    INTERSECT SELECT pid FROM pg_locks WHERE locktype = 'transactionid'
"""


class Database:
    def __init__(self, psql: subprocess.Popen[str], port: int | None, name: str, schema: str) -> None:
        self.psql = psql
        self.port = port
        self.name = name
        self.query(f'{ROLES}; CREATE DATABASE "{name}" OWNER host;\n\\connect "{name}"\n')
        self.query(f"SET client_min_messages = warning; {schema}\n; {GRANTS}")
        self.tables = self.query("SELECT format('public.%I', tablename) FROM pg_tables WHERE schemaname = 'public'")
        dump = [find_programs() / "pg_dump", "--data-only", "--schema=public", self.url("postgres")]
        self.rows = subprocess.run(dump, check=True, capture_output=True, text=True).stdout
        # Restoring the rows must not fire triggers or check foreign keys.
        self.query("SET session_replication_role = replica")
        self.initial_tables = self.read_tables()

    def url(self, user: str) -> str:
        return f"postgres://{user}@127.0.0.1:{self.port}/{self.name}"

    def query(self, sql: str) -> list[str]:
        print(f"{sql};\n\\echo {END}", file=self.psql.stdin, flush=True)
        lines = []
        for line in self.psql.stdout:
            if line == f"{END}\n":
                return lines
            lines.append(line.rstrip("\n"))
        raise SystemExit(f"the query failed: {sql}")

    def configure(self, settings: dict[str, str]) -> None:
        """Replaces the database's default settings. Only new connections get them."""
        self.query(f'ALTER DATABASE "{self.name}" RESET ALL')
        for name, value in settings.items():
            self.query(f'ALTER DATABASE "{self.name}" SET {name} = $${value}$$')

    def reset(self) -> None:
        deletions = "".join(f"DELETE FROM {table};" for table in self.tables)
        self.query(f"{DISCONNECT_WRITERS}; {deletions}\n{self.rows}")

    def read_tables(self) -> dict[str, list[str]]:
        """Rows are text, so that no number is rounded."""
        rows = "SELECT to_json(stored::text) FROM {} stored"
        return {table: sorted(map(json.loads, self.query(rows.format(table)))) for table in self.tables}

    @contextmanager
    def close_gate(self) -> Iterator[None]:
        self.query("BEGIN; LOCK TABLE harness.gate")
        try:
            yield
        finally:
            self.query("ROLLBACK")

    def has_writer_at_gate(self) -> bool:
        return bool(self.query(WRITERS_AT_GATE))


@contextmanager
def create_database(server_url: str, name: str, schema: str) -> Iterator[Database]:
    options = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
    command = [find_programs() / "psql", *options, server_url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        yield Database(psql, urlsplit(server_url).port, name, schema)
