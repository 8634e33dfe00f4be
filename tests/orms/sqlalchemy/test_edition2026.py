"""The interleaving of transactions in edition 2026."""

import asyncio
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from itertools import cycle, product
from typing import Any

import psycopg
import pytest
import runs
from interleavings import interleave
from runs import READ, RESET, URL, db, increment, read_counters
from sprag import dbapi, sql

server = runs.server
SEED = int(os.environ.get("SPRAG_SEED", "1"))
IS_SOAK = bool(os.environ.get("SPRAG_SOAK"))
deliver = partial(runs.deliver, edition=2026)
succeed = partial(runs.succeed, edition=2026)


@pytest.mark.parametrize("seed", range(SEED, SEED + (200 if IS_SOAK else 2)))
def test_interleavings_match_real_connections(server: Any, seed: int) -> None:
    with ExitStack() as stack:
        expected = interleave([stack.enter_context(psycopg.connect(URL, autocommit=True)) for _ in range(3)], seed, 150)
    counters = read_counters(server)
    server.execute(RESET)
    trace: list[Any] = []
    succeed(lambda: trace.extend(interleave([dbapi.connect(autocommit=True) for _ in range(3)], seed, 150)))
    assert (trace, read_counters(server)) == (expected, counters)


def test_a_readers_rollback_repeats_no_insert() -> None:
    def code() -> None:
        reader = dbapi.connect()
        reader.execute("SELECT date(now()), md5('a') FROM counters")
        dbapi.connect(autocommit=True).execute("INSERT INTO counters (value) VALUES (1) RETURNING id")
        reader.rollback()

    succeed(code)


def test_an_open_transaction_ends_with_its_run_and_spares_the_sdks_writes(server: Any) -> None:
    connection = dbapi.connect()

    def code() -> None:
        connection.execute("SET LOCAL app.tenant = 'a'")
        connection.execute(increment(0))
        assert db.tuples("SELECT current_setting('app.tenant')") == [("",)]
        db.execute(increment(1))
        sql.execute("embedded", increment(2))
        with pytest.raises(sql.SqlFailed, match="cannot use savepoints"):
            db.execute("SAVEPOINT a")

    for _ in range(2):
        overlap, left_open = succeed(code).logs
        assert ("In edition 2027 it waits" in overlap.text, "was rolled back" in left_open.text) == (True, True)
    assert succeed(lambda: connection.execute("SELECT count(*) FROM counters").close()).logs == []
    assert read_counters(server) == [0, 2, 2]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT sum(value) FROM counters",
        "INSERT INTO counters (value) VALUES (1) RETURNING id",
        "SELECT id FROM public.counters FOR UPDATE SKIP LOCKED",
    ],
)
def test_a_result_that_an_overlap_changes_fails_the_run_even_if_caught(server: Any, statement: str) -> None:
    def code() -> None:
        first = dbapi.connect()
        first.execute("SELECT id FROM counters WHERE id = 0 FOR UPDATE")
        first.execute(increment(0))
        with suppress(BaseException):
            dbapi.connect(autocommit=True).execute(statement)
            first.rollback()

    assert deliver(code).kind == "sql-overlap"
    assert read_counters(server) == [0, 0, 0]


LOCKS = [
    "SELECT FROM counters WHERE id = 0 FOR UPDATE",
    "UPDATE counters SET value = value WHERE id = 0",
    "SELECT FROM counters_view WHERE id = 0 FOR UPDATE",
    "SELECT FROM locked_counters WHERE id = 0",
    "SELECT lock_counter(0)",
    "SELECT run('SELECT FROM counters FOR UPDATE')",
    "INSERT INTO events VALUES (0)",
    "SELECT pg_advisory_xact_lock(1)",
]
WRITES = [
    increment(0).replace("counters", "counters_view"),
    "INSERT INTO events VALUES (1)",
    f"SELECT run('{increment(0)}')",
]
OVERWRITE = "UPDATE counters SET value = %s + 1 WHERE id = 0"


async def increment_under(lock: str, pause: Callable[[], Any]) -> None:
    async with await dbapi.AsyncConnection.connect() as connection:
        await connection.execute(lock)
        row = await (await connection.execute(READ)).fetchone()
        await pause()
        await connection.execute(OVERWRITE, row)


@pytest.mark.parametrize("lock", LOCKS)
def test_tasks_wait_for_a_sleeping_transaction(server: Any, lock: str, monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    monkeypatch.setattr("time.sleep", slept.append)

    async def code() -> None:
        asyncio.get_running_loop().time = lambda: sum(slept)
        await asyncio.gather(*(increment_under(lock, lambda: asyncio.sleep(3600)) for _ in range(3)))

    succeed(code)
    assert read_counters(server) == [3, 0, 0]


@pytest.mark.parametrize(("lock", "write"), list(product(LOCKS, WRITES) if IS_SOAK else zip(LOCKS, cycle(WRITES))))
@pytest.mark.parametrize("is_same_task", [False, True])
def test_a_write_that_cannot_wait_for_a_lock_is_not_overwritten(lock: str, write: str, is_same_task: bool) -> None:
    async def write_synchronously() -> None:
        with dbapi.connect() as connection:
            connection.execute(f"{lock}; {write}" if "advisory" in lock else write)

    async def code() -> None:
        if is_same_task:
            await increment_under(lock, write_synchronously)
        else:
            await asyncio.gather(increment_under(lock, lambda: asyncio.sleep(0)), write_synchronously())

    assert deliver(code).kind == "sql-overlap"


@pytest.mark.parametrize("polls", [False, True])
def test_a_transaction_can_depend_on_a_waiting_task(server: Any, polls: bool) -> None:
    is_done = asyncio.Event()

    async def write_elsewhere() -> None:
        async with await dbapi.AsyncConnection.connect() as connection:
            await connection.execute("UPDATE customers SET credit = credit")
        is_done.set()

    async def pause() -> None:
        while not is_done.is_set():
            await (asyncio.sleep(0) if polls else asyncio.wait_for(is_done.wait(), 3600))

    async def code() -> None:
        await asyncio.gather(increment_under(LOCKS[0], pause), write_elsewhere())

    succeed(code)
    assert read_counters(server) == [1, 0, 0]
