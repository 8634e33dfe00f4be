"""A handler's SQL on the embedded engine, against the same statements in CPython's sqlite3."""

import shutil
import sqlite3
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from components import LANGUAGES, SOURCES
from processes import Host, run_command
from report import Report

from .costs import Cost, Stopwatch, Unit, check, compare_costs
from .projects import call, new_project, replace_once

PER_STATEMENT = Unit("µs per statement", 1e6, 1)
PER_ROW = Unit("µs per row", 1e6, 2)
# The imports of guests/workflows' SQL handlers, so that no further interpreter is prepared.
IMPORTS = "sql,config"
TABLE = """CREATE TABLE item (
    id INTEGER PRIMARY KEY, name TEXT NOT NULL, quantity INTEGER NOT NULL, price DOUBLE PRECISION NOT NULL,
    active BOOLEAN NOT NULL);
"""
COLUMNS = ("id", "name", "quantity", "price", "active")
SELECT_ONE = "SELECT quantity FROM item WHERE id = $1"
SELECT_ALL = f"SELECT {', '.join(COLUMNS)} FROM item ORDER BY id"
RESULTS_PER_ROUND = 3

Item = tuple[int, str, int, float, bool]


def create_items(options: Namespace) -> list[Item]:
    count = 1_000 if options.quick else 10_000
    return [(number, f"item {number}", number % 97, number / 4, number % 2 == 0) for number in range(count)]


def write_migration(items: list[Item]) -> str:
    """Python's literals for these values are also SQL's."""
    return f"{TABLE}INSERT INTO item VALUES {', '.join(map(repr, items))};\n"


@contextmanager
def start_handler(sprag: Path, language: str, handler: str, items: list[Item]) -> Iterator[Host]:
    with new_project(sprag, language, IMPORTS) as project:
        shutil.copy(SOURCES / f"{handler}{LANGUAGES[language][0]}", project.source)
        config = project.directory / "sprag.toml"
        text = replace_once(config.read_text(), 'time = "5s"', 'time = "1m", sql_time = "1m"')
        config.write_text(f'host.migrations = "migrations"\n{text}')
        (project.directory / "migrations").mkdir()
        (project.directory / "migrations/001_items.sql").write_text(write_migration(items))
        run_command([sprag, "build"], project.directory)
        run_command([sprag, "migrate"], project.directory)
        with project.start_run() as host:
            host.wait_for_handler("Work")
            yield host


@contextmanager
def open_sqlite(items: list[Item]) -> Iterator[sqlite3.Connection]:
    """Like a handler's, its statements read a file in WAL mode, within one transaction."""
    with tempfile.TemporaryDirectory() as directory, closing(sqlite3.connect(f"{directory}/items.db")) as database:
        database.executescript(f"PRAGMA journal_mode = WAL; {write_migration(items)}")
        database.execute("BEGIN")
        yield database


def repeat(operation: Callable[[], object], times: int, expected: object) -> None:
    for _ in range(times):
        check("the result of the SQL", operation(), expected)


def measure_handler(host: Host, body: object, expected: object, calls: int, units: int) -> Cost:
    stopwatch = Stopwatch()
    repeat(partial(call, host, "Work", body), calls, expected)
    return stopwatch.read().per(calls * units)


def measure_sqlite(read: Callable[[], object], expected: object, times: int, units: int) -> Cost:
    cpu, wall = time.process_time(), time.monotonic()
    repeat(read, times, expected)
    return Cost(time.process_time() - cpu, time.monotonic() - wall).per(times * units)


def sum_quantities(database: sqlite3.Connection, count: int) -> int:
    statement = SELECT_ONE.replace("$1", "?")
    return sum(database.execute(statement, (number,)).fetchall()[0][0] for number in range(count))


def compare_statements(options: Namespace, report: Report, name: str) -> None:
    items = create_items(options)
    count = len(items)
    total = sum(quantity for _, _, quantity, _, _ in items)
    with start_handler(options.sprag, "rust", "sql_statements", items) as host, open_sqlite(items) as database:
        handler = partial(measure_handler, host, {"statement": SELECT_ONE, "count": count}, total, 1, count)
        sqlite = partial(measure_sqlite, partial(sum_quantities, database, count), total, 1, count)
        handler()
        sqlite()
        compare_costs(report, name, PER_STATEMENT, options.rounds, handler, "CPython's sqlite3", sqlite)


def compare_rows(options: Namespace, report: Report, name: str, language: str) -> None:
    """The warm-up checks every row. A measured run returns only the last, so that no reply adds to the time."""
    items = create_items(options)
    rows = [dict(zip(COLUMNS, item, strict=True)) for item in items]
    count = len(items)
    with start_handler(options.sprag, language, "sql_rows", items) as host, open_sqlite(items) as database:

        def read(skip: int) -> list[Item]:
            return database.execute(SELECT_ALL).fetchall()[skip:]

        check("the handler's rows", call(host, "Work", {"statement": SELECT_ALL, "skip": 0}), rows)
        check("sqlite3's rows", read(0), items)
        body = {"statement": SELECT_ALL, "skip": count - 1}
        handler = partial(measure_handler, host, body, rows[-1:], RESULTS_PER_ROUND, count)
        sqlite = partial(measure_sqlite, partial(read, count - 1), items[-1:], RESULTS_PER_ROUND, count)
        compare_costs(report, name, PER_ROW, options.rounds, handler, "CPython's sqlite3", sqlite)
