//! The database's address: a URL, a libpq connection string or an Npgsql connection string.
//!
//! The driver knows three of libpq's `sslmode`s and no `sslrootcert`, so both are handled here. Errors never quote a
//! value, because any part of a malformed address may belong to the password.

mod libpq;
mod npgsql;
mod time_zone;

use std::{collections::BTreeMap, fmt, net::IpAddr, path::PathBuf};

use libpq::Settings;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use time_zone::Syntax;
use tokio_postgres::config::{Host, SslMode, SslNegotiation};

use super::options::{OpenError, Options};

/// libpq's `sslmode`: whether the connection is encrypted, and what of the server's certificate is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsMode {
    /// Never encrypted.
    Disable,
    /// Encrypted where the server offers it. Nothing is checked: no protection from somebody in between.
    Prefer,
    /// Always encrypted. Nothing is checked, but that with a file of authorities it is as [`TlsMode::VerifyCa`].
    Require,
    /// Encrypted, and the certificate comes from a known authority. Its name is not looked at.
    VerifyCa,
    /// Encrypted, from a known authority, and for this host's name.
    VerifyFull,
}

impl TlsMode {
    const ALL: [(&str, Self); 6] = [
        ("disable", Self::Disable),
        // libpq tries plain text first; the driver can only try TLS first.
        ("allow", Self::Prefer),
        ("prefer", Self::Prefer),
        ("require", Self::Require),
        ("verify-ca", Self::VerifyCa),
        ("verify-full", Self::VerifyFull),
    ];
}

const EXPECTED: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE with special characters percent-encoded, \
    `host=HOST user=USER ...` or `Host=HOST;Username=USER;...`";

/// A URL, read.
pub(crate) struct Address {
    pub(crate) config: tokio_postgres::Config,
    pub(crate) mode: TlsMode,
    /// Neither `sslmode` nor another setting has chosen `mode`.
    has_default_mode: bool,
    pub(crate) roots: Vec<PathBuf>,
    /// Whether the system's CAs are trusted as well as `roots`.
    pub(crate) system_roots: bool,
    /// It is sent separately, and is no longer among the `options` of `config`.
    pub(crate) time_zone: Option<String>,
    syntax: Syntax,
}

/// One of the URL's hosts, or one address of that host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) host: Host,
    pub(crate) port: u16,
    /// `None` for a Unix socket, and for a name that has not been resolved.
    pub(crate) ip: Option<IpAddr>,
}

impl Target {
    /// Whether `other` is this address, or an address of this host.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.host == other.host && self.port == other.port && (self.ip.is_none() || self.ip == other.ip)
    }

    /// Whether a connection stays on this machine. A name is not resolved, because its addresses can change.
    fn is_local(&self) -> bool {
        let is_loopback = |ip: IpAddr| ip.to_canonical().is_loopback();
        match (&self.host, self.ip) {
            (_, Some(ip)) => is_loopback(ip),
            (Host::Tcp(name), None) => name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(is_loopback),
            #[cfg(unix)]
            (Host::Unix(_), None) => true,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.ip) {
            (Host::Tcp(name), Some(ip)) if name.parse() != Ok(ip) => write!(f, "{name}:{} ({ip})", self.port),
            (Host::Tcp(name), _) => write!(f, "{name}:{}", self.port),
            #[cfg(unix)]
            (Host::Unix(path), _) => write!(f, "{}:{}", path.display(), self.port),
        }
    }
}

impl Options {
    /// The server and database, without credentials. `None` if the URL is malformed.
    pub fn target(&self) -> Option<String> {
        let address = Address::parse(self).ok()?;
        Some(format!("{}/{}", address.at(), address.database()))
    }
}

/// The host, port and database of each server in a connection string. `None` if it is malformed.
pub fn addresses(connection_string: &str) -> Option<Vec<(String, u16, String)>> {
    let address = Address::parse(&Options::new(connection_string)).ok()?;
    let mut addresses = Vec::new();
    for Target { host, port, ip } in address.hosts() {
        let name = match host {
            Host::Tcp(name) => name,
            #[cfg(unix)]
            Host::Unix(path) => path.display().to_string(),
        };
        let names = [name].into_iter().chain(ip.map(|ip| ip.to_string()));
        addresses.extend(names.map(|name| (name, port, address.database())));
    }
    Some(addresses)
}

impl Address {
    /// The address to connect to.
    pub(crate) fn read(options: &Options) -> Result<Self, OpenError> {
        let invalid = |cause: &str| OpenError::Options(format!("invalid PostgreSQL connection string: {cause}"));
        let address = Self::parse(options).map_err(|cause| invalid(&cause))?;
        if address.has_default_mode && !address.hosts().iter().all(Target::is_local) {
            return Err(invalid(
                "a server on another machine needs `sslmode`; add sslmode=verify-full to verify its certificate, or \
                 sslmode=prefer to accept any server, with or without encryption",
            ));
        }
        Ok(address)
    }

    fn parse(options: &Options) -> Result<Self, String> {
        let text = options.url.reveal().trim();
        if ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme)) {
            let (base, query) = text.split_once('?').unwrap_or((text, ""));
            let settings = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
                let (key, value) = pair.split_once('=').ok_or(EXPECTED)?;
                let value = percent_decode_str(value).decode_utf8().map_err(|_| EXPECTED)?;
                Ok((key.to_owned(), value.into_owned()))
            });
            return Self::build(Syntax::Url, Some(base), &settings.collect::<Result<_, String>>()?, options);
        }
        if text.split_once('=').is_none_or(|(key, _)| key.contains([':', '"', '\''])) {
            return Err(EXPECTED.to_owned());
        }
        // A password may contain the other syntax's separator, so both are tried.
        let build = |syntax: Syntax, settings: Result<Settings, String>| Self::build(syntax, None, &settings?, options);
        match (build(Syntax::Libpq, libpq::parse(text)), build(Syntax::Npgsql, npgsql::parse(text))) {
            (Ok(_), Ok(_)) => Err("it is valid in both libpq and Npgsql syntax; use a postgres:// URL".to_owned()),
            (Ok(address), _) | (_, Ok(address)) => Ok(address),
            (_, Err(cause)) if text.contains(';') => Err(format!("{cause} (read as Npgsql syntax)")),
            (Err(cause), _) => Err(format!("{cause} (read as libpq syntax)")),
        }
    }

    /// `url` is the part of a URL before its query.
    fn build(syntax: Syntax, url: Option<&str>, written: &Settings, options: &Options) -> Result<Self, String> {
        let mut settings = Vec::new();
        for (index, (key, value)) in written.iter().enumerate() {
            settings.extend(libpq::translate(index, key, value)?);
        }
        if url.is_none() {
            // The last value of a repeated keyword counts, and an empty value means the default.
            settings = BTreeMap::from_iter(settings).into_iter().filter(|(_, value)| !value.is_empty()).collect();
        }
        let (mut mode, mut roots, mut system_roots) = (None, options.extra_roots.clone(), false);
        let mut for_driver = url.map(|url| format!("{url}?")).unwrap_or_default();
        for (key, value) in settings {
            match (key, value) {
                ("sslmode", _) => {
                    let known = TlsMode::ALL.into_iter().find(|(name, _)| *name == value);
                    let names = TlsMode::ALL.map(|(name, _)| name).join(", ");
                    mode = Some(known.ok_or_else(|| format!("`sslmode` must be one of {names}"))?.1);
                }
                ("sslrootcert", "system") => system_roots = true,
                ("sslrootcert", _) => roots.push(value.into()),
                _ => {
                    let setting = format!("{key}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
                    setting.parse::<tokio_postgres::Config>().map_err(|_| format!("invalid or unsupported `{key}`"))?;
                    for_driver += &match url {
                        Some(_) => format!("{key}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC)),
                        None => setting,
                    };
                }
            }
        }
        let has_default_mode = mode.is_none() && !system_roots && options.tokens.is_none();
        let mode = match mode {
            None | Some(TlsMode::VerifyFull) if system_roots => TlsMode::VerifyFull,
            _ if system_roots => return Err("`sslrootcert=system` requires `sslmode=verify-full`".to_owned()),
            None if options.tokens.is_some() => TlsMode::VerifyFull,
            Some(TlsMode::Disable | TlsMode::Prefer) if options.tokens.is_some() => {
                return Err("`credential` requires TLS; set `sslmode=verify-full`".to_owned());
            }
            Some(TlsMode::Require) if !roots.is_empty() => TlsMode::VerifyCa,
            mode => mode.unwrap_or(TlsMode::Prefer),
        };
        if mode == TlsMode::VerifyCa && roots.is_empty() {
            return Err("`sslmode=verify-ca` does not check the host name, so it needs the server's own CA; set \
                `sslrootcert=FILE`, or use `sslmode=verify-full` with the system's CAs"
                .to_owned());
        }
        // As in libpq, `sslrootcert` replaces the system's CAs. Without a name check they would vouch for any server.
        let system_roots = system_roots || mode == TlsMode::VerifyFull && roots.len() == options.extra_roots.len();
        // The driver's own error can repeat a part of the URL, so it goes nowhere.
        let mut config: tokio_postgres::Config = for_driver.parse().map_err(|_| EXPECTED)?;
        if config.get_hosts().is_empty() {
            let addresses: Vec<String> = config.get_hostaddrs().iter().map(ToString::to_string).collect();
            for address in addresses {
                config.host(address);
            }
        }
        config.ssl_mode(match mode {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        });
        if config.get_hosts().is_empty() {
            return Err("the host is missing".to_owned());
        }
        let (hosts, addresses, ports) =
            (config.get_hosts().len(), config.get_hostaddrs().len(), config.get_ports().len());
        if ![0, hosts].contains(&addresses) || ![0, 1, hosts].contains(&ports) {
            return Err("the numbers of hosts, ports and `hostaddr` values do not match".to_owned());
        }
        if config.get_ssl_negotiation() == SslNegotiation::Direct && config.get_ssl_mode() != SslMode::Require {
            return Err("`sslnegotiation=direct` requires `sslmode=require`, `verify-ca` or `verify-full`".to_owned());
        }
        if config.get_user().is_none() {
            return Err("the user is missing".to_owned());
        }
        if options.tokens.is_some() && config.get_password().is_some_and(|password| !password.is_empty()) {
            return Err("it has a password and the store has a `credential`; remove one".to_owned());
        }
        if let Some(database) = &options.database {
            config.dbname(database);
        }
        if options.application_name.is_some() || config.get_application_name().is_none() {
            config.application_name(options.application_name.as_deref().unwrap_or("sprag"));
        }
        let (named_zone, other_options) = time_zone::extract(config.get_options().unwrap_or_default());
        if named_zone.as_ref().is_some_and(|zone| zone.contains('\0')) {
            return Err("the time zone contains a zero byte".to_owned());
        }
        if named_zone.is_some() {
            config.options(other_options);
        }
        let time_zone = options.time_zone.clone().or(named_zone);
        // A server that is gone without a word is noticed by these, not by the operating system's two hours.
        config.keepalives_idle(std::time::Duration::from_secs(30));
        config.tcp_user_timeout(options.statement_timeout + options.connect_timeout);
        Ok(Self { config, mode, has_default_mode, roots, system_roots, time_zone, syntax })
    }

    /// The setting that names `zone`, in this connection string's syntax. It repeats nothing of the string.
    pub(crate) fn time_zone_setting(&self, zone: &str) -> String {
        self.syntax.setting(zone, self.config.get_options().is_some())
    }

    /// The hosts in the URL's order.
    pub(crate) fn hosts(&self) -> Vec<Target> {
        let ports = self.config.get_ports();
        let target = |(n, host): (usize, &Host)| Target {
            host: host.clone(),
            port: ports.get(n).or(ports.first()).copied().unwrap_or(5432),
            ip: self.config.get_hostaddrs().get(n).copied(),
        };
        self.config.get_hosts().iter().enumerate().map(target).collect()
    }

    /// The driver's settings for one address. They are copied, because the driver cannot remove a host.
    pub(crate) fn config_for(&self, target: &Target) -> tokio_postgres::Config {
        let (all, mut one) = (&self.config, tokio_postgres::Config::new());
        match &target.host {
            Host::Tcp(name) => one.host(name),
            #[cfg(unix)]
            Host::Unix(path) => match target.ip {
                Some(ip) => one.host(ip.to_string()),
                None => one.host_path(path),
            },
        };
        one.port(target.port).ssl_mode(all.get_ssl_mode()).ssl_negotiation(all.get_ssl_negotiation());
        one.channel_binding(all.get_channel_binding());
        one.keepalives(all.get_keepalives()).keepalives_idle(all.get_keepalives_idle());
        macro_rules! copy {
            ($($setter:ident = $value:expr),+) => { $(if let Some(value) = $value { one.$setter(value); })+ };
        }
        copy!(
            hostaddr = target.ip,
            user = all.get_user(),
            password = all.get_password(),
            dbname = all.get_dbname(),
            options = all.get_options().filter(|options| !options.is_empty()),
            application_name = all.get_application_name(),
            tcp_user_timeout = all.get_tcp_user_timeout().copied(),
            keepalives_interval = all.get_keepalives_interval(),
            keepalives_retries = all.get_keepalives_retries()
        );
        one
    }

    /// Hosts and ports, for people.
    pub(crate) fn at(&self) -> String {
        self.hosts().into_iter().map(|host| Target { ip: None, ..host }.to_string()).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn user(&self) -> String {
        self.config.get_user().unwrap_or_default().to_owned()
    }

    /// The database's name: the user's where the URL has none, as the server has it.
    pub(crate) fn database(&self) -> String {
        self.config.get_dbname().map_or_else(|| self.user(), str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<Address, OpenError> {
        Address::read(&Options::new(url))
    }

    #[test]
    fn modes_are_libpqs() {
        for (query, mode, driver) in [
            ("", TlsMode::Prefer, SslMode::Prefer),
            ("?sslmode=disable", TlsMode::Disable, SslMode::Disable),
            ("?sslmode=prefer&connect_timeout=3", TlsMode::Prefer, SslMode::Prefer),
            ("?sslmode=require", TlsMode::Require, SslMode::Require),
            ("?sslmode=require&sslrootcert=%2Fetc%2Fa.pem", TlsMode::VerifyCa, SslMode::Require),
            ("?application_name=x&sslmode=verify-ca&sslrootcert=a.pem", TlsMode::VerifyCa, SslMode::Require),
            ("?sslmode=verify-full", TlsMode::VerifyFull, SslMode::Require),
        ] {
            let address = read(&format!("postgres://u:p@localhost:1/d{query}")).unwrap();
            assert_eq!((address.mode, address.config.get_ssl_mode()), (mode, driver), "{query}");
        }
        let address = read("postgres://u@localhost/d?sslrootcert=%2Fetc%2Fa%20b.pem").unwrap();
        assert_eq!(address.roots, [PathBuf::from("/etc/a b.pem")]);
    }

    #[test]
    fn only_a_local_server_needs_no_sslmode() {
        for hosts in ["LocalHost", "127.0.0.2,[::1]", "%2Frun%2Fpostgresql", "db?hostaddr=127.0.0.1"] {
            assert!(read(&format!("postgres://u@{hosts}")).is_ok(), "{hosts}");
        }
        for text in [
            "postgres://u@db/d",
            "postgres://u@localhost,db/d",
            "postgres://u@localhost/d?host=db",
            "postgres://u@localhost/d?hostaddr=192.0.2.1",
            "postgres://u@db/d?sslrootcert=a.pem",
            "host=localhost.example user=u sslmode=''",
            "Host=192.0.2.1;Username=u",
        ] {
            assert!(read(text).is_err_and(|error| error.to_string().contains("needs `sslmode`")), "{text}");
            assert!(addresses(text).is_some(), "{text}");
        }
    }

    #[test]
    fn connection_strings_mean_the_same_as_the_url() {
        let expected = read("postgres://me:a%3B%20%27%5C%3D@one:1,[::1]:2/shop?sslmode=verify-full").unwrap();
        for text in [
            r"host=one,::1 port = 1,2 dbname=shop user=me password='a; \'\\=' sslmode=verify-full",
            r"password=a;\ '\\= host=old host=one,::1 port=1,2 dbname=shop user=me sslrootcert=system options=''",
            r#"Server=one:1, ::1;Port=2;Database=shop;User Id=me;Password="a; '\=";Ssl Mode=VerifyFull;"#,
            r"host=one:1,[::1]:2; db = shop; uid=me; pwd='a; ''\=' ; sslmode=verifyfull; Maximum Pool Size=5",
        ] {
            let address = read(text).unwrap();
            assert_eq!((&address.config, address.mode), (&expected.config, expected.mode), "{text}");
        }
    }

    #[test]
    fn one_address_keeps_every_other_setting() {
        let rest = "user=me password=p dbname=d options=-cx=1 application_name=a sslmode=require sslnegotiation=direct \
            channel_binding=require keepalives=0 keepalives_interval=3 keepalives_count=4";
        let both = read(&format!("host=one,two hostaddr=127.0.0.1,127.0.0.2 port=1,2 {rest}")).unwrap();
        let second = read(&format!("host=two hostaddr=127.0.0.2 port=2 {rest}")).unwrap();
        assert_eq!(both.config_for(&both.hosts()[1]), second.config);
    }

    #[test]
    fn what_is_named() {
        let address = read("postgresql://me:pass@one:1,two:2/?sslmode=prefer").unwrap();
        assert_eq!(
            (address.at(), address.user(), address.database()),
            ("one:1,two:2".into(), "me".into(), "me".into())
        );
        assert_eq!(read("postgres://me@localhost/d").unwrap().at(), "localhost:5432");
    }

    /// Whatever is wrong with it, the text does not show it.
    #[test]
    fn a_wrong_url_is_refused_without_being_shown() {
        for url in [
            "",
            "hush",
            "mysql://u:hush@h/d",
            "host=h password=hush",
            "postgres://u:hush@h:port/d",
            "postgres://u:hush@h/d?hush=hush",
            "postgres://u:hush@h/d?sslmode=hush",
            "postgres://u:hush@h/d?sslrootcert=%ffhush",
            "host=h user=u password=a hush=b",
            "host=h user=u password='hush",
            "Host=h;Username=u;Password=a;hush=b",
            "Host=h;Username=u;Password='a'hush",
            "Host=h;Username=u;Port=hush",
            "Host=h Password=hush;Username=u",
            "Host=h;Username=u;SSL Key=hush",
            "postgres://u:hush@/d",
            "postgres://u:hush@h/d?target_session_attrs=read-only",
            "host=a,b,c port=1,2 user=u password=hush",
            "host=a,b hostaddr=127.0.0.1 user=u password=hush",
            "postgres://h/d?password=hush",
        ] {
            let Err(error) = read(url) else { panic!("{url} is taken") };
            assert!(!error.to_string().contains("hush"), "{url}: {error}");
            assert!(!format!("{error:?} {:?}", Options::new(url)).contains("hush"), "{url}");
        }
    }
}
