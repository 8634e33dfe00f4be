"""The Django database backend: `DATABASES = {"default": {"ENGINE": "sprag.django"}}`.

It is Django's PostgreSQL backend on `sprag.dbapi`, and ignores the settings that name a server, a user or a pool.
"""

# Prepares psycopg before Django imports it.
from .. import dbapi as _dbapi  # noqa: F401
