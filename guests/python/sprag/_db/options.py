"""The options of a connection, and the settings with which it starts."""

import os
import re
from collections.abc import Iterable, Mapping

_OPTION = re.compile(r"(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")
#: These describe the real connection, which is the host's.
_HOST_SETTINGS = re.compile(r"application_name|client_encoding|jit|idle_\w+|transaction_timeout|tcp_\w+")
_VARIABLES = {"datestyle": "PGDATESTYLE", "timezone": "PGTZ"}
#: Those of libpq, and then those that psycopg, psycopg2 and asyncpg add. Most describe the host's own connection.
_PARAMETERS = re.compile(
    r"host|hostaddr|port|dbname|user|password|passfile|service|servicefile|require_auth|channel_binding|connect_timeout"
    r"|client_encoding|(fallback_)?application_name|keepalives(_idle|_interval|_count)?|tcp_user_timeout|replication"
    r"|ssl(mode|negotiation|compression|cert|certmode|key|keylogfile|password|rootcert|crl|crldir|sni)|require(ssl|peer)"
    r"|(ssl_)?(min|max)_protocol_version|gss(encmode|lib|delegation)|krbsrvname|scram_(client|server)_key|oauth_\w+"
    r"|target_session_attrs|load_balance_hosts"
    r"|prepare_threshold|connection_factory|database|ssl|direct_tls|timeout|command_timeout|loop|async_fallback"
    r"|(prepared_)?statement_cache_size|prepared_statement_name_func|max_cached_statement_lifetime"
    r"|max_cacheable_statement_size|(connection|record)_class"
)


def find_unknown(parameters: Iterable[str]) -> str | None:
    return next((name for name in parameters if not _PARAMETERS.fullmatch(name)), None)


def resolve_settings(options: str | None, server_settings: Mapping[str, object]) -> dict[str, str]:
    """Takes libpq's `options` and asyncpg's `server_settings`. Call it only in a run, as it reads variables."""
    text = os.environ.get("PGOPTIONS", "") if options is None else options
    given = [(name, re.sub(r"\\(.)", r"\1", value)) for name, value in _OPTION.findall(text)]
    given += [(name, os.environ[variable]) for name, variable in _VARIABLES.items() if os.environ.get(variable)]
    settings = {name.lower().replace("-", "_"): str(value) for name, value in [*given, *server_settings.items()]}
    return {name: value for name, value in settings.items() if not _HOST_SETTINGS.fullmatch(name)}
