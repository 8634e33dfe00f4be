"""The Django database backend: `DATABASES = {"default": {"ENGINE": "sprag.django"}}`.

It is Django's PostgreSQL backend on `sprag.dbapi`, and ignores the settings for credentials and pools.
"""

# Prepares psycopg before Django imports it.
from .. import dbapi as _dbapi  # noqa: F401
