"""Splits SQL into statements, and finds what each can do to a transaction. The host decides what is allowed.

The usual statement needs only its first word, so everything else is computed on demand.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise, takewhile

_TOKEN = re.compile(
    r"""--[^\n\r]* | /\*
    | [eE]'(?:[^'\\]++|\\.|'')*+' | (?:'[^']*')++ | (?:"[^"]*")++
    | \$((?:[^\W\d]\w*)?)\$.*?\$\1\$
    | [\w$]+ | \S""",
    re.VERBOSE | re.DOTALL,
)
_FIRST_WORD = re.compile(r"\s*([A-Za-z]+)(?:\s|$)")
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
    date date_part age timezone to_date to_timestamp make_interval md5 encode decode lag lead dense_rank first_value
    last_value percentile_cont json_build_array jsonb_build_array jsonb_array_elements jsonb_array_elements_text
    jsonb_array_length jsonb_extract_path_text jsonb_typeof concat_ws left right split_part strpos position substr
    regexp_replace char_length ceiling trunc mod power sqrt array_position array_remove array_to_string
    current_setting set_config hashtext hashtextextended""".split()
)
#: These take locks, and change no rows.
_ADVISORY_CALLS = ("pg_advisory_", "pg_try_advisory_")


@dataclass
class Effects:
    """What statements can do, according to their text. Names have no schemas."""

    #: Every word, which includes all tables and views.
    names: set[str] = field(default_factory=set)
    #: The functions that are not known to be harmless.
    calls: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    #: The settings that database functions change, as in `Statement.settings`.
    settings: dict[str, bool] = field(default_factory=dict)
    may_write: bool = False

    def add(self, other: "Effects") -> None:
        for name, value in vars(other).items():
            vars(self)[name] |= value


class Statement:
    def __init__(self, text: str, parameters: Sequence[str | None] = ()) -> None:
        self.text = text
        self._parameters = parameters
        found = _FIRST_WORD.match(text)
        #: Its first token, or an empty string if it has none.
        self.keyword: str = found[1].lower() if found else "".join(self.tokens[:1])

    @cached_property
    def tokens(self) -> list[str]:
        """In lower case, except for quoted names."""
        return [it[0] if it[0][0] == '"' else it[0].lower() for it in _scan(self.text)]

    @cached_property
    def command(self) -> str:
        """The keyword that names the statement, after any common table expressions."""
        if self.keyword == "with":
            depth = 0
            for token in self.tokens:
                depth += (token == "(") - (token == ")")
                if depth == 0 and (token in _WRITES or token in _READS):
                    return token
        return "select" if self.keyword in ("with", "(") else self.keyword

    @cached_property
    def effects(self) -> Effects:
        """Also reads the statements of a PL/pgSQL body, in which a command can begin anywhere."""
        effects = Effects(names={unquote(token) for token in self.tokens if _is_name(token)})
        for index, pair in enumerate(pairwise(self.tokens)):
            match pair:
                case (name, "(") if name not in _READING_CALLS and _is_name(name):
                    if not unquote(name).startswith(_ADVISORY_CALLS):
                        effects.calls.add(unquote(name))
                case ("insert" | "merge", "into") | ("delete", "from"):
                    effects.written.add(self._table_at(index + 2))
                case ("update", name) if name != "set" and self.tokens[index - 1] not in ("for", "key"):
                    effects.written.add(self._table_at(index + 1))
        if self.command == "truncate":
            effects.written |= effects.names
        is_read = self.command in _READS and self.tokens[:2] != ["set", "constraints"]
        effects.may_write = bool(effects.written or effects.calls) or not is_read
        return effects

    @cached_property
    def sources(self) -> set[str]:
        """The names in its FROM clauses."""
        names = set()
        is_in_from = False
        for index, token in enumerate(self.tokens):
            is_in_from = token == "from" or (is_in_from and token not in ("where", "select", "by", "for"))
            if token in ("from", "join") or (is_in_from and token == ","):
                names.add(self._table_at(index + 1))
        return names - {"select"}

    @cached_property
    def settings(self) -> dict[str, bool]:
        """The settings that it changes, each with whether the value outlasts the transaction."""
        if self.keyword == "set":
            return parse_set(self.tokens[1:])
        found = {}
        if "set_config" in self.text.lower():
            for index, token in enumerate(self.tokens):
                match self._arguments_at(index + 1) if unquote(token) == "set_config" else []:
                    case [name, _, is_local] if name[0] in "'$" and self._value_of(name):
                        found[self._value_of(name)] = self._value_of(is_local) in ("false", "f", "off", "0")
        return found

    def _arguments_at(self, index: int) -> list[str]:
        """The first token of each argument."""
        arguments = []
        depth = 0
        for token, following in pairwise(self.tokens[index:]):
            depth += (token in ("(", "[")) - (token in (")", "]"))
            if depth <= 0:
                break
            if depth == 1 and token in ("(", ","):
                arguments.append(following)
        return arguments

    def _table_at(self, index: int) -> str:
        for token, following in pairwise([*self.tokens[index:], ""]):
            if token not in (".", "only", "(") and following != ".":
                return unquote(token)
        return ""

    def _value_of(self, token: str) -> str:
        if token[0] != "$":
            return token.strip("'")
        numbered = {f"${number}": value for number, value in enumerate(self._parameters, 1)}
        return (numbered.get(token) or "").lower()


def _is_name(token: str) -> bool:
    return token[0] in '_"' or (token[0].isalpha() and token[-1] != "'")


def parse_set(tokens: list[str]) -> dict[str, bool]:
    """Takes the tokens after SET, and returns what `Statement.settings` does."""
    is_lasting = tokens[:1] != ["local"]
    if tokens[:1] in (["local"], ["session"]):
        tokens = tokens[1:]
    name = parse_setting_name(list(takewhile(lambda token: token not in ("=", "to"), tokens)))
    return {} if tokens[:1] == ["constraints"] else {name: is_lasting}


def parse_setting_name(tokens: list[str]) -> str:
    match tokens:
        case ["time", "zone", *_]:
            return "timezone"
        case ["schema", _]:
            return "search_path"
    return "".join(map(unquote, tokens)).lower()


def unquote(token: str) -> str:
    return token[1:-1].replace('""', '"') if token[0] == '"' else token


def split(text: str, parameters: Sequence[str | None] = ()) -> list[Statement]:
    """Leaves out empty statements."""
    statements = []
    start = 0
    for match in _scan(text) if ";" in text else ():
        if match[0] == ";":
            statements.append(Statement(text[start : match.start()], parameters))
            start = match.end()
    statements.append(Statement(text[start:], parameters))
    return [statement for statement in statements if statement.keyword]


def _scan(text: str) -> Iterator[re.Match[str]]:
    """Leaves out comments."""
    position = 0
    while match := _TOKEN.search(text, position):
        position = match.end()
        if match[0] == "/*":
            position = _skip_comment(text, position)
        elif not match[0].startswith("--"):
            yield match


def _skip_comment(text: str, position: int) -> int:
    depth = 1
    for boundary in _COMMENT_BOUNDARY.finditer(text, position):
        depth += 1 if boundary[0] == "/*" else -1
        if depth == 0:
            return boundary.end()
    return len(text)
