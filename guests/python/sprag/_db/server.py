"""What the drivers need to know about the database."""

import json
from dataclasses import dataclass, field

from wit_world.imports import sql

from .statements import Effects, Statement, parse_set, split

_DEFINITIONS = """WITH wanted AS (SELECT json_array_elements_text($1::json)::name AS name)
    SELECT name, 'view', pg_get_viewdef(oid) FROM wanted JOIN pg_class ON relname = name WHERE relkind = 'v'
        AND relnamespace::regnamespace::text NOT IN ('pg_catalog', 'information_schema')
    UNION ALL SELECT name, 'policy', 'SELECT ' || qual FROM wanted JOIN pg_policies ON tablename = name
        WHERE qual IS NOT NULL
    UNION ALL SELECT name, 'trigger', 'SELECT ' || tgfoid::regproc || '()' FROM wanted
        JOIN pg_class c ON relname = name JOIN pg_trigger ON tgrelid = c.oid WHERE NOT tgisinternal
    UNION ALL SELECT name, 'function', coalesce(nullif(prosrc, ''), 'EXECUTE') FROM wanted
        JOIN pg_proc ON proname = name WHERE pronamespace <> 'pg_catalog'::regnamespace"""


def send(text: str, parameters: list[sql.DriverParameter], *, levels: tuple[int, int] | None = None) -> sql.TextRows:
    """In a transaction, `levels` has the host's arguments `kept` and `depth`."""
    if levels:
        return sql.query_in_transaction(text, parameters, *levels)
    return sql.query_driver(text, parameters, False)


def query(text: str, *values: str, levels: tuple[int, int] | None = None) -> sql.TextRows:
    return send(text, [sql.DriverParameter(sql.DriverValue_Text(it), 0) for it in values], levels=levels)


@dataclass
class Server:
    """The host's `Catalog`. The defaults describe the embedded engine."""

    has_catalogs: bool = False
    version: int = 150000
    default_schema: str | None = "public"
    hstore: tuple[int, int] | None = None
    has_deferrable_constraints: bool = False
    immediate_constraints: str | None = None
    setters: list[str] = field(default_factory=list)
    setting_names: list[str] = field(default_factory=list)
    _definitions: dict[str, list[tuple[str, Statement]]] = field(default_factory=dict)

    @property
    def functions_change_settings(self) -> bool:
        return bool(self.setters)

    @property
    def needs_work_at_commit(self) -> bool:
        return self.has_deferrable_constraints or self.functions_change_settings

    def expand(self, direct: Effects) -> Effects:
        """Adds the effects of the views, policies, triggers and functions that the statements reach."""
        effects = Effects()
        effects.add(direct)
        previous = None
        while self.has_catalogs and effects != previous:
            previous = Effects()
            previous.add(effects)
            self._load_definitions(effects.names - self._definitions.keys())
            for name in previous.names:
                for kind, statement in self._definitions[name]:
                    _add_definition(effects, name, kind, statement)
        return effects

    def _load_definitions(self, names: set[str]) -> None:
        if names:
            rows = query(_DEFINITIONS, json.dumps(sorted(names))).rows
            self._definitions |= {name: [] for name in names}
            for name, kind, text in rows:
                self._definitions[name] += [(kind, statement) for statement in split(text)]


def _add_definition(effects: Effects, name: str, kind: str, statement: Statement) -> None:
    if (kind == "trigger" and name not in effects.written) or (kind == "function" and name not in effects.calls):
        return
    effects.add(statement.effects)
    # In PL/pgSQL, a command can follow these words without a semicolon.
    start = max((index for index, it in enumerate(statement.tokens, 1) if it in ("begin", "then", "else")), default=0)
    effects.settings |= statement.settings
    if statement.tokens[start : start + 1] == ["set"]:
        effects.settings |= parse_set(statement.tokens[start + 1 :])
    if kind == "view" and name in effects.written:
        effects.written |= statement.sources
