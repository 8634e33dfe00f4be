"""Generates the statements of a connection's transactions, savepoints and settings."""

import random
from typing import Any

import psycopg

UPDATE = "UPDATE counters SET value = (value * 31 + {number}) % 1000003 WHERE id = 0 RETURNING value"
WEIGHTS = {
    "BEGIN": 6,
    "COMMIT": 2,
    "ROLLBACK": 2,
    "SAVEPOINT {name}": 4,
    "RELEASE {name}": 1,
    "ROLLBACK TO {name}": 2,
    UPDATE: 8,
    f"{UPDATE}; SELECT 1 / ({{number}} % 2)": 1,
    "INSERT INTO counters VALUES (0, 0)": 1,
    "SET LOCAL app.tenant = '{number}'": 1,
    "SELECT set_config('app.tenant', '{number}', true)": 1,
    "SELECT set_tenant('{number}')": 2,
    "SET app.tenant = '{number}'": 1,
    "RESET app.tenant": 1,
    "SELECT value, coalesce(current_setting('app.tenant', true), '') FROM counters WHERE id = 0": 4,
}


def run_statements(connection: Any, seed: int, count: int) -> list[Any]:
    """Returns what each statement gave. The connection must be in autocommit mode."""
    generator = random.Random(seed)
    trace = []
    for number, template in enumerate(generator.choices(list(WEIGHTS), list(WEIGHTS.values()), k=count)):
        statement = template.format(number=number, name=generator.choice("aab"))
        try:
            cursor = connection.execute(statement)
            outcome = f"{cursor.statusmessage} {cursor.description and cursor.fetchall()}"
        except psycopg.Error as error:
            outcome = error.sqlstate
        trace.append([statement, outcome, connection.info.transaction_status.name])
    connection.execute(generator.choice(["COMMIT", "ROLLBACK"]))
    connection.execute("RESET ALL")
    return trace
