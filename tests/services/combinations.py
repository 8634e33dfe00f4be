"""The combinations of language, driver and database that a run tests. As a program, it prints the languages."""

import os
from typing import NamedTuple

IS_SOAK = bool(os.environ.get("SPRAG_SOAK"))
IN_CI = [
    "typescript/drizzle/postgresql",
    "python/sqlalchemy/postgresql",
    "python/dbapi/sqlite",
    "dotnet/connection/postgresql",
]
IN_SOAK = [
    "typescript/pg/postgresql",
    "typescript/kysely/postgresql",
    "typescript/prisma/postgresql",
    "typescript/sequelize/postgresql",
    "typescript/pg/sqlite",
    "typescript/drizzle/sqlite",
    "typescript/kysely/sqlite",
    "typescript/prisma/sqlite",
    "python/psycopg2/postgresql",
    "python/dbapi/postgresql",
    "python/django/postgresql",
    "python/driver/postgresql",
    "python/sqlalchemy/sqlite",
    "python/django/sqlite",
    "dotnet/scope/postgresql",
]


class Combination(NamedTuple):
    language: str
    driver: str
    database: str

    def __str__(self) -> str:
        return "/".join(self)


def select(patterns: str) -> list[Combination]:
    """A pattern is either a whole combination, listed or not, or the first parts of listed ones."""
    listed = IN_CI + (IN_SOAK if IS_SOAK else [])
    names = [] if patterns else listed
    for pattern in patterns.replace(",", " ").split():
        found = [pattern] if pattern.count("/") == 2 else [it for it in listed if it.startswith(f"{pattern}/")]
        if not found and pattern != "none":
            raise SystemExit(f"SPRAG_SERVICES: {pattern} matches none of {', '.join(listed)}")
        names += found
    return [Combination(*name.split("/")) for name in dict.fromkeys(names)]


SELECTED = select(os.environ.get("SPRAG_SERVICES", ""))
LANGUAGES = list(dict.fromkeys(combination.language for combination in SELECTED))

if __name__ == "__main__":
    print(*LANGUAGES)
