"""Creates, configures and dumps the PostgreSQL database of a recording."""

import os
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from release import psql, run

STORE = """
[store.main]
kind = "postgres"
url = "file:database.txt"
"""


@contextmanager
def temporary_database() -> Iterator[None]:
    """Points PGDATABASE to an empty database."""
    previous = os.environ["PGDATABASE"]
    psql("CREATE DATABASE recording")
    psql("CREATE ROLE fixture_handlers NOLOGIN")
    os.environ["PGDATABASE"] = "recording"
    try:
        yield
    finally:
        os.environ["PGDATABASE"] = previous
        psql("DROP DATABASE recording WITH (FORCE)")
        psql("DROP ROLE fixture_handlers")


def configure_postgres(sprag: Path, embedded_configuration: Path) -> None:
    """Writes sprag.toml and database.txt, and creates Sprag's tables."""
    configuration = embedded_configuration.read_text().replace("embedded", "main")
    store = STORE + ('sql_role = "fixture_handlers"\n' if "sql:main" in configuration else "")
    Path("sprag.toml").write_text(configuration + store)
    # The placeholders in sprag.toml can make it invalid.
    Path("schema.toml").write_text(f'[host]\nengine = "main"\n{store}')
    url = "postgres://{PGUSER}:{PGPASSWORD}@{PGHOST}:{PGPORT}/{PGDATABASE}?sslmode=disable"
    Path("database.txt").write_text(url.format_map(os.environ))
    # A host would create them while the clock is shifted, and bind a column's default to that temporary function.
    Path("schema.sql").write_text(run(sprag, "schema", "main", "--config", "schema.toml"))
    run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file=schema.sql")


def delete_components(engine: str) -> None:
    """The engine stores the components of running workflows. VACUUM also removes their bytes from the file."""
    if engine == "postgres":
        count = psql("DELETE FROM sprag_component").split()[1]
    else:
        with closing(sqlite3.connect(".sprag/engine.db", isolation_level=None)) as connection:
            count = str(connection.execute("DELETE FROM sprag_component").rowcount)
            connection.execute("VACUUM")
    if count == "0":
        raise RuntimeError("the table sprag_component is empty; find out where this release stores components")


def write_dump() -> None:
    dump = run("pg_dump", "--inserts", "--no-owner")
    # The tests load the dump without psql, so psql's backslash commands are removed.
    Path("dump.sql").write_text(re.sub(r"^\\.*\n", "", dump, flags=re.MULTILINE))
