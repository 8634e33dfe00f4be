//! Translates Npgsql's connection strings, `Host=db;Username=app;Password="a;b"`, to libpq's settings.

use std::collections::BTreeMap;

use sprag_sql::ado;

use super::libpq::Settings;

/// Keywords that tune Npgsql's own pool, buffers, timeouts and logging.
const IGNORED: &str = "pooling minimumpoolsize minpoolsize maximumpoolsize maxpoolsize connectionidlelifetime \
    connectionpruninginterval connectionlifetime loadbalancetimeout commandtimeout cancellationtimeout \
    internalcommandtimeout hostrecheckseconds keepalive tcpkeepalive tcpkeepalivetime tcpkeepaliveinterval \
    readbuffersize writebuffersize socketreceivebuffersize socketsendbuffersize maxautoprepare autoprepareminusages \
    noresetonclose multiplexing enlist encoding clientencoding persistsecurityinfo logparameters includeerrordetail \
    includefailedbatchedcommand arraynullabilitymode loadtablecomposites servercompatibilitymode \
    trustservercertificate includerealm";

/// Ignoring one of these could change the credentials or the security of the connection.
const UNSUPPORTED: &str = "passfile sslcertificate sslkey sslpassword checkcertificaterevocation requireauth \
    integratedsecurity kerberosservicename krbsrvname";

pub(super) fn parse(text: &str) -> Result<Settings, String> {
    let mut settings = BTreeMap::new();
    for (index, (written, value)) in ado::split(text, ado::Braces::Literal)?.into_iter().enumerate() {
        let key = written.replace(' ', "").to_ascii_lowercase();
        let is_in = |names: &str| names.split(' ').any(|name| name == key);
        let choice = value.to_ascii_lowercase().replace('-', "");
        let (name, value) = match key.as_str() {
            "host" | "server" => ("host", value),
            "port" => ("port", value),
            "database" | "db" => ("dbname", value),
            "username" | "userid" | "uid" | "user" => ("user", value),
            "password" | "psw" | "pwd" => ("password", value),
            "applicationname" => ("application_name", value),
            "timeout" => ("connect_timeout", value),
            "options" => ("options", value),
            "searchpath" => ("search_path", value),
            "timezone" => ("timezone", value),
            "rootcertificate" => ("sslrootcert", value),
            "sslmode" => ("sslmode", choice.replace("verify", "verify-")),
            "sslnegotiation" => ("sslnegotiation", choice),
            "channelbinding" => ("channel_binding", choice),
            "gssencryptionmode" => ("gssencmode", choice),
            "targetsessionattributes" => ("target_session_attrs", choice.replace("read", "read-")),
            "loadbalancehosts" => ("load_balance_hosts", choice.replace("true", "random").replace("false", "disable")),
            _ if is_in(IGNORED) || (is_in(UNSUPPORTED) && matches!(choice.as_str(), "" | "false")) => continue,
            _ if is_in(UNSUPPORTED) => return Err(format!("`{written}` is not supported")),
            // An unknown name is not shown: it may be the second half of a password.
            _ => return Err(format!("setting {} has an unknown name; put values with a `;` in quotes", index + 1)),
        };
        settings.insert(name, value);
    }
    settings.retain(|_, value| !value.is_empty());
    for parameter in ["search_path", "timezone"] {
        if let Some(value) = settings.remove(parameter) {
            let value = value.replace('\\', r"\\").replace(' ', r"\ ");
            settings.entry("options").or_default().push_str(&format!(" -c {parameter}={value}"));
        }
    }
    if let Some(hosts) = settings.remove("host") {
        let port = settings.remove("port").unwrap_or_default();
        let (hosts, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(|host| split_port(host.trim(), &port)).unzip();
        settings.extend([("host", hosts.join(",")), ("port", ports.join(","))]);
    }
    Ok(settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Each host may have its own port: `db:5433`, `[::1]:5433`.
fn split_port<'a>(host: &'a str, default_port: &'a str) -> (&'a str, &'a str) {
    let own_port = host.rsplit_once(':').filter(|(name, _)| name.ends_with(']') || !name.contains(':'));
    let (name, port) = own_port.unwrap_or((host, default_port));
    (name.trim_matches(['[', ']']), port)
}
