"""Runs psycopg on the host's SQL. Each module uses only those before it:

statements, server, address, options, effect_scopes (messages and state in transactions), waiting, coordinator (the
run's savepoints), transactions, backend (one connection's session), libpq (psycopg's view of it) and sessions
(SQLAlchemy's transactions). imports connects them to the application's packages, and warm_up runs the ORMs before the
snapshot.
"""
