"""Runs psycopg on the host's SQL. Each module uses only those before it:

statements, transactions (the run's savepoints), backend (one connection's session), libpq (psycopg's view of it).
"""
