//! libpq's connection strings: `host=db user=app password='a b'`.

/// Keywords and values, under libpq's names.
pub(super) type Settings = Vec<(String, String)>;

/// Keywords that the driver or `Address` applies.
const SUPPORTED: &str = "host hostaddr port dbname user password options application_name sslmode sslrootcert \
    sslnegotiation channel_binding target_session_attrs load_balance_hosts connect_timeout tcp_user_timeout keepalives \
    keepalives_idle keepalives_interval keepalives_retries";

/// Ignoring one of these could change the server, the credentials or the security of the connection.
const UNSUPPORTED: &str = "passfile service sslcert sslkey sslpassword sslcertmode sslcrl sslcrldir sslsni requiressl \
    ssl_min_protocol_version ssl_max_protocol_version requirepeer require_auth gssencmode krbsrvname gsslib replication";

/// Splits a connection string. A value may be in single quotes, and a backslash escapes the next character.
pub(super) fn parse(text: &str) -> Result<Settings, String> {
    let mut settings = Settings::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let invalid = |cause: &str| format!("setting {} {cause}", settings.len() + 1);
        let (key, after) =
            rest.split_once('=').ok_or_else(|| invalid("has no `=`; put values with spaces in single quotes"))?;
        let after = after.trim_ascii_start();
        let quoted = after.strip_prefix('\'');
        let mut characters = quoted.unwrap_or(after).chars();
        let mut value = String::new();
        loop {
            match (characters.next(), quoted) {
                (None, Some(_)) => return Err(invalid("has no closing quote")),
                (None, None) | (Some('\''), Some(_)) => break,
                (Some(space), None) if space.is_ascii_whitespace() => break,
                (Some('\\'), _) => value.extend(characters.next()),
                (Some(character), _) => value.push(character),
            }
        }
        settings.push((key.trim_ascii_end().to_owned(), value));
        rest = characters.as_str().trim_ascii_start();
    }
    Ok(settings)
}

/// The driver's form of the setting at `index`, or None if it has no effect in Sprag.
pub(super) fn translate<'a>(index: usize, key: &'a str, value: &'a str) -> Result<Option<(&'a str, &'a str)>, String> {
    let is_in = |names: &str| names.split(' ').any(|name| name == key);
    Ok(match (key, value) {
        ("client_encoding" | "fallback_application_name" | "sslcompression", _) => None,
        ("gssencmode", "disable" | "prefer") | ("sslsni", "1") => None,
        ("keepalives_count", _) => Some(("keepalives_retries", value)),
        // Sprag writes, so every login checks that the server accepts writes.
        ("target_session_attrs", "any" | "primary" | "read-write" | "") | ("sslrootcert", "") => None,
        ("target_session_attrs", _) => {
            return Err("Sprag needs the primary; remove `target_session_attrs` or set it to `read-write`".to_owned());
        }
        ("host", _) if value.contains([';', '=']) => return Err("`host` is not a host name".to_owned()),
        _ if is_in(SUPPORTED) => Some((key, value)),
        _ if is_in(UNSUPPORTED) => return Err(format!("`{key}` is not supported")),
        // An unknown name is not shown: it may be the second half of a password.
        _ => return Err(format!("setting {} has an unknown name; check its spelling and the quoting", index + 1)),
    })
}
