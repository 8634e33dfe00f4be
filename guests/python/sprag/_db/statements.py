"""Splits SQL into statements, and finds what each can do to a transaction. The host decides what is allowed."""

import re
from collections.abc import Sequence
from functools import cached_property
from itertools import pairwise

_TOKEN = re.compile(
    r"""--[^\n\r]* | /\*
    | [eE]'(?:[^'\\]++|\\.|'')*+' | (?:'[^']*')++ | (?:"[^"]*")++
    | \$((?:[^\W\d]\w*)?)\$.*?\$\1\$
    | [\w$]+ | \S""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_BOUNDARY = re.compile(r"/\*|\*/")
_WRITES = frozenset(("insert", "update", "delete", "merge"))
_READS = frozenset(("select", "values", "table", "show", "set"))
#: Keywords and types that can precede a parenthesis, and built-in functions that change no rows.
_READING_CALLS = frozenset(
    """select from join on using where and or not in exists any some all as by having case when then else union except
    intersect values lateral over filter group distinct between like ilike limit offset first array row cast numeric
    decimal varchar char timestamp time coalesce nullif greatest least count sum avg min max bool_and bool_or string_agg
    array_agg json_agg jsonb_agg to_json to_jsonb row_to_json json_build_object jsonb_build_object row_number rank abs
    round floor ceil concat lower upper length substring replace trim now statement_timestamp date_trunc extract to_char
    unnest cardinality array_length generate_series to_tsvector to_tsquery plainto_tsquery websearch_to_tsquery ts_rank
    current_setting set_config""".split()
)
_ADVISORY = ("pg_advisory_", "pg_try_advisory_")


class Statement:
    def __init__(self, text: str, tokens: list[str]) -> None:
        self.text = text
        #: In lower case, except for quoted names.
        self.tokens = tokens

    @cached_property
    def command(self) -> str:
        """The keyword that names the statement, after any common table expressions."""
        if self.tokens[0] == "with":
            depth = 0
            for token in self.tokens:
                depth += (token == "(") - (token == ")")
                if depth == 0 and (token in _WRITES or token in _READS):
                    return token
        return "select" if self.tokens[0] in ("with", "(") else self.tokens[0]

    @cached_property
    def writes(self) -> bool:
        if self.command not in _READS:
            return True
        return "with" in self.tokens and any(a == "(" and b in _WRITES for a, b in pairwise(self.tokens))

    @cached_property
    def may_write(self) -> bool:
        """Also true if it calls a function that is not known to be harmless, or can fire deferred triggers."""
        if self.tokens[:2] == ["set", "constraints"]:
            return True
        return self.writes or any(not (name in _READING_CALLS or name.startswith(_ADVISORY)) for name in self._calls)

    @cached_property
    def _calls(self) -> list[str]:
        return [a for a, b in pairwise(self.tokens) if b == "(" and (a[0].isalpha() or a[0] in '_"')]

    @cached_property
    def tables(self) -> set[str]:
        """The names of the tables that it uses, without schemas. May include other names."""
        names = set()
        is_table = False
        is_in_from = False
        for (previous, token), following in zip(pairwise(self.tokens), [*self.tokens[2:], ""], strict=False):
            is_in_from = previous == "from" or (is_in_from and previous not in ("where", "select", "by", "for"))
            is_table = is_table or previous in ("from", "join", "update", "into") or (is_in_from and previous == ",")
            if is_table and token not in (".", "only", "(") and following != ".":
                names.add(unquote(token))
                is_table = False
        return names - {"select", "of", "skip", "nowait", "set", "limit", ")"}

    @cached_property
    def updated_tables(self) -> set[str]:
        """Includes the tables in which it changes or deletes existing rows."""
        is_plain_insert = self.command == "insert" and "update" not in self.tokens and "delete" not in self.tokens
        return self.tables if self.writes and not is_plain_insert else set()

    @cached_property
    def locks(self) -> set[str]:
        """The tables whose rows it locks explicitly. All advisory locks count as one table."""
        names = {"advisory locks" for name in self._calls if name.startswith(_ADVISORY)}
        if any(a == "for" and b in ("update", "share", "no", "key") for a, b in pairwise(self.tokens)):
            names |= self.tables
        return names

    @property
    def probes_locks(self) -> bool:
        """Whether another transaction's lock changes its result instead of delaying it."""
        skips = ("skip", "locked") in pairwise(self.tokens)
        return skips or "nowait" in self.tokens or any(name.startswith("pg_try_") for name in self._calls)

    def find_settings(self, parameters: Sequence[str | None]) -> list[str]:
        """The names that it passes to SET LOCAL or set_config."""
        match self.tokens:
            case ["set", "local", "time", "zone", *_]:
                return ["timezone"]
            case ["set", "local", *rest] if "=" in rest or "to" in rest:
                end = rest.index("=") if "=" in rest else rest.index("to")
                return ["".join(map(unquote, rest[:end])).lower()]
        names = []
        if "set_config" in self.text.lower():
            numbered = {f"${number}": value for number, value in enumerate(parameters, 1)}
            for function, argument in zip(self.tokens, self.tokens[2:], strict=False):
                name = argument[1:-1] if argument[0] == "'" else numbered.get(argument)
                if name and unquote(function) == "set_config":
                    names.append(name.lower())
        return names


def unquote(token: str) -> str:
    return token[1:-1].replace('""', '"') if token[0] == '"' else token


def split(text: str) -> list[Statement]:
    """Leaves out empty statements."""
    statements = []
    tokens: list[str] = []
    start = 0
    position = 0
    while match := _TOKEN.search(text, position):
        token = match[0]
        position = match.end()
        if token == ";":
            statements.append(Statement(text[start : match.start()], tokens))
            start = position
            tokens = []
        elif token == "/*":
            position = _skip_comment(text, position)
        elif not token.startswith("--"):
            tokens.append(token if token[0] == '"' else token.lower())
    statements.append(Statement(text[start:], tokens))
    return [statement for statement in statements if statement.tokens]


def _skip_comment(text: str, position: int) -> int:
    depth = 1
    for boundary in _COMMENT_BOUNDARY.finditer(text, position):
        depth += 1 if boundary[0] == "/*" else -1
        if depth == 0:
            return boundary.end()
    return len(text)
