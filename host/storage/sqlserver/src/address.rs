//! The URL or connection string.
//!
//! Both are read here and not by the driver, which has no TLS of its own in this build: it would refuse `Encrypt=true`, and it does not tell
//! what it has read of the certificate's settings.

use std::{path::PathBuf, time::Duration};

use percent_encoding::percent_decode_str;
use sprag_sql::ado;

use super::options::{OpenError, Options};

const SHAPE: &str = "invalid SQL Server connection string: expected mssql://USER:PASSWORD@HOST:1433/DATABASE with \
    special characters percent-encoded, or Server=tcp:HOST,1433;Database=...;User Id=...;Password=...";

/// Keywords that tune another driver's pool, retries and buffers.
const IGNORED: &str = "persistsecurityinfo multipleactiveresultsets marsconnection commandtimeout pooling minpoolsize \
    maxpoolsize poolblockingperiod multisubnetfailover transparentnetworkipresolution ipaddresspreference \
    applicationintent packetsize workstationid wsid connectretrycount connectretryinterval enlist loadbalancetimeout \
    connectionlifetime transactionbinding typesystemversion asynchronousprocessing connectionreset driver";

/// The `Encrypt` setting, with SqlClient's meanings.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encrypt {
    /// No TLS, for servers that offer nothing that rustls accepts. The name is go-mssqldb's.
    Disable,
    /// TLS for the login if the server supports it, and for everything if the server requires it.
    Optional,
    #[default]
    Mandatory,
    /// TDS 8.0: TLS from the first byte, and the certificate is always verified.
    Strict,
}

impl Encrypt {
    pub(crate) fn is_required(self) -> bool {
        matches!(self, Self::Mandatory | Self::Strict)
    }
}

/// What an address says.
#[derive(Default)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) database: Option<String>,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) application: String,
    pub(crate) encrypt: Encrypt,
    pub(crate) connect_timeout: Option<Duration>,
    /// `Authentication` names an Entra ID method.
    wants_entra: bool,
    /// Any certificate will do.
    pub(crate) trust_any: bool,
    pub(crate) roots: Vec<PathBuf>,
    /// The name that the certificate must have, where it is not the host's.
    pub(crate) certificate_name: Option<String>,
}

fn wrong(text: &str) -> OpenError {
    OpenError::Options(text.to_owned())
}

impl Options {
    /// The server and database, without credentials. `None` if the URL is malformed.
    pub fn target(&self) -> Option<String> {
        let address = Address::read(self).ok()?;
        Some(format!("{}/{}", address.at(), address.database.as_deref().unwrap_or_default()))
    }
}

impl Address {
    pub(crate) fn read(options: &Options) -> Result<Self, OpenError> {
        let url = options.url.reveal().trim();
        let scheme = ["mssql://", "sqlserver://"].into_iter().find_map(|scheme| url.strip_prefix(scheme));
        let pairs = match scheme {
            Some(rest) => of_url(rest)?,
            None if let Some(rest) = url.strip_prefix("jdbc:sqlserver://") => {
                let (server, settings) = rest.split_once(';').unwrap_or((rest, ""));
                of_connection_string(&format!("server={};{settings}", server.replace(':', ",")))?
            }
            None if url.split('=').next().is_some_and(|start| start.contains("://")) => return Err(wrong(SHAPE)),
            None => of_connection_string(url)?,
        };
        let mut address =
            Self { port: 1433, application: "sprag".to_owned(), roots: options.extra_roots.clone(), ..Self::default() };
        let mut follows_password = false;
        for (key, value) in pairs {
            if !address.take(&key, value)? {
                // The name may be the second half of a password.
                return Err(wrong(&match (follows_password, scheme) {
                    (true, None) => {
                        "the setting after the password is not supported; put a password with a `;` in quotes"
                            .to_owned()
                    }
                    (true, Some(_)) => "the URL's first parameter is not supported".to_owned(),
                    (false, _) => format!("the connection string setting {key:?} is not supported; remove it"),
                }));
            }
            follows_password = matches!(key.as_str(), "password" | "pwd");
        }
        address.trust_any &= address.encrypt != Encrypt::Strict;
        address.problem(options.tokens.is_some()).map_or(Ok(address), |problem| Err(wrong(problem)))
    }

    fn problem(&self, has_credential: bool) -> Option<&'static str> {
        Some(match has_credential {
            _ if self.host.is_empty() => "the connection string names no server",
            _ if self.trust_any && !self.roots.is_empty() => {
                "TrustServerCertificate accepts any certificate, but a CA file is set too; remove one"
            }
            true if !self.encrypt.is_required() => "`credential` requires Encrypt=True or Strict",
            true if !self.user.is_empty() || !self.password.is_empty() => {
                "with `credential`, remove the user and password from the connection string; AZURE_CLIENT_ID selects the identity"
            }
            false if self.wants_entra => {
                "the connection string asks for Entra ID; set the store's `credential`, for example to \"managed-identity\""
            }
            false if self.user.is_empty() => {
                "the connection string names no user; add one, or set the store's `credential`"
            }
            _ => return None,
        })
    }

    /// Returns false for an unknown key.
    fn take(&mut self, key: &str, value: String) -> Result<bool, OpenError> {
        match key {
            "server" | "datasource" | "address" | "addr" | "networkaddress" => self.take_server(&value)?,
            "database" | "initialcatalog" | "databasename" => self.database = Some(value).filter(|it| !it.is_empty()),
            "userid" | "uid" | "user" | "username" => self.user = value,
            "password" | "pwd" => self.password = value,
            "applicationname" | "app" => self.application = value,
            "encrypt" => self.encrypt = mode(&value)?,
            "trustservercertificate" | "trustcert" => self.trust_any = yes(key, &value)?,
            "trustservercertificateca" | "ca" => self.roots.push(value.into()),
            "hostnameincertificate" => self.certificate_name = Some(value).filter(|it| !it.is_empty()),
            "integratedsecurity" | "trustedconnection" => {
                if value.eq_ignore_ascii_case("sspi") || yes(key, &value)? {
                    return Err(wrong("Integrated Security is not supported; use a SQL login or `credential`"));
                }
            }
            "port" | "portnumber" => self.port = value.parse().map_err(|_| wrong("`Port` must be a number"))?,
            "connecttimeout" | "connectiontimeout" | "timeout" | "logintimeout" => {
                let seconds = value.parse().map_err(|_| wrong("`Connection Timeout` must be a number of seconds"))?;
                self.connect_timeout = Some(if seconds == 0 { Duration::MAX } else { Duration::from_secs(seconds) });
            }
            "authentication" => match self::key(&value).trim_start_matches("activedirectory") {
                "" | "sqlpassword" | "notspecified" => self.wants_entra = false,
                "default" | "managedidentity" | "msi" | "workloadidentity" | "serviceprincipal" => {
                    self.wants_entra = true
                }
                _ => {
                    return Err(wrong(
                        "this `Authentication` method is not supported; use a SQL login or `credential`",
                    ));
                }
            },
            _ => return Ok(IGNORED.split(' ').any(|ignored| ignored == key)),
        }
        Ok(true)
    }

    /// `tcp:host,port`, as ADO.NET has it.
    fn take_server(&mut self, value: &str) -> Result<(), OpenError> {
        let value = value.strip_prefix("tcp:").unwrap_or(value);
        let (host, port) = value.split_once(',').map_or((value, None), |(host, port)| (host, Some(port)));
        if let Some(port) = port {
            self.port = port.trim().parse().map_err(|_| wrong("the server's port in the address is not a number"))?;
        }
        let host = match host.split_once('\\') {
            Some((_, _)) if port.is_none() => {
                return Err(wrong("a named instance needs its port: Server=tcp:host,port"));
            }
            Some((host, _)) => host,
            None => host,
        };
        self.host =
            if matches!(host.trim(), "." | "(local)") { "localhost".to_owned() } else { host.trim().to_owned() };
        Ok(())
    }

    /// Host and port, for people.
    pub(crate) fn at(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

fn yes(key: &str, value: &str) -> Result<bool, OpenError> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "1" | "on" => Ok(true),
        "false" | "no" | "0" | "off" => Ok(false),
        _ => Err(OpenError::Options(format!("`{key}` must be true or false"))),
    }
}

fn mode(value: &str) -> Result<Encrypt, OpenError> {
    match (key(value).as_str(), yes("encrypt", value)) {
        ("mandatory", _) | (_, Ok(true)) => Ok(Encrypt::Mandatory),
        ("optional", _) | (_, Ok(false)) => Ok(Encrypt::Optional),
        ("strict", _) => Ok(Encrypt::Strict),
        ("disable", _) => Ok(Encrypt::Disable),
        _ => Err(wrong("`Encrypt` must be True, False, Strict or Disable")),
    }
}

/// Keys compare without case, spaces, `_` and `-`.
fn key(text: &str) -> String {
    text.chars().filter(|c| !matches!(c, ' ' | '_' | '-')).flat_map(char::to_lowercase).collect()
}

type Pairs = Vec<(String, String)>;

fn of_url(rest: &str) -> Result<Pairs, OpenError> {
    let text =
        |part: &str| percent_decode_str(part).decode_utf8().map(|text| text.into_owned()).map_err(|_| wrong(SHAPE));
    let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = base.split_once('/').unwrap_or((base, ""));
    let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (name, port) = match host.strip_prefix('[') {
        Some(six) => {
            six.split_once(']').map(|(name, port)| (name, port.strip_prefix(':'))).ok_or_else(|| wrong(SHAPE))?
        }
        None => host.split_once(':').map_or((host, None), |(name, port)| (name, Some(port))),
    };
    let server = match port {
        Some(port) => format!("{},{port}", text(name)?),
        None => text(name)?,
    };
    let mut pairs = vec![
        ("server".to_owned(), server),
        ("database".to_owned(), text(database)?),
        ("user".to_owned(), text(user)?),
        ("password".to_owned(), text(password)?),
    ];
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or_else(|| wrong(SHAPE))?;
        pairs.push((key(&text(name)?), text(value)?));
    }
    Ok(pairs)
}

fn of_connection_string(text: &str) -> Result<Pairs, OpenError> {
    let pairs = ado::split(text, ado::Braces::Quote).map_err(|_| wrong(SHAPE))?;
    let pair = |(name, value): (&str, _)| if name.contains(';') { Err(wrong(SHAPE)) } else { Ok((key(name), value)) };
    pairs.into_iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<Address, OpenError> {
        Address::read(&Options::new(url))
    }

    #[test]
    fn a_url_and_a_connection_string_say_the_same() {
        for text in [
            "mssql://me:p%40%3Bss@db.example:1444/shop%20one?encrypt=true&trust_server_certificate=yes&application_name=x",
            "Server=tcp:db.example,1444;Initial Catalog=shop one;User Id=me;Password='p@;ss';Encrypt=Mandatory;TrustServerCertificate=True;Application Name=x;",
            "data source=db.example,1444; database={shop one}; UID=me; pwd=\"p@;ss\"; trust_cert=true; app=x",
        ] {
            let address = read(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(
                (address.at().as_str(), address.database.as_deref()),
                ("db.example:1444", Some("shop one")),
                "{text}"
            );
            assert_eq!((address.user.as_str(), address.password.as_str()), ("me", "p@;ss"), "{text}");
            assert_eq!(
                (address.encrypt, address.trust_any, address.application.as_str()),
                (Encrypt::Mandatory, true, "x"),
                "{text}"
            );
        }
    }

    /// A56: who does not ask for plain text gets TLS, and the certificate is checked.
    #[test]
    fn encryption_is_the_default() {
        let address = read("mssql://u:p@h").unwrap();
        assert!(address.encrypt.is_required() && !address.trust_any);
        assert_eq!((address.port, address.database), (1433, None));
        assert!(!read("Server=.;User=u;Password=p;Encrypt=false").unwrap().encrypt.is_required());
        let address = read("mssql://u:p@[::1]:7/d?ca=%2Fa.pem&hostnameincertificate=x").unwrap();
        assert_eq!((address.at().as_str(), address.roots.as_slice()), ("[::1]:7", &[PathBuf::from("/a.pem")][..]));
        assert_eq!(address.certificate_name.as_deref(), Some("x"));
    }

    #[test]
    fn azure_portal_formats_are_accepted() {
        for text in [
            "Server=tcp:s.database.windows.net,1433;Initial Catalog=d;Persist Security Info=False;User ID=u;Password=a}://;\
             MultipleActiveResultSets=False;Encrypt=True;TrustServerCertificate=False;Connection Timeout=30;",
            "Driver={ODBC Driver 18 for SQL Server};Server=tcp:s.database.windows.net,1433;Database=d;Uid=u;\
             Pwd={a}}://};Encrypt=yes;TrustServerCertificate=no;Connection Timeout=30;",
            "jdbc:sqlserver://s.database.windows.net:1433;database=d;user=u;password={a}}://};encrypt=true;\
             trustServerCertificate=false;hostNameInCertificate=*.database.windows.net;loginTimeout=30;",
            "server=s.database.windows.net;user id=u;password=a}://;port=1433;database=d;Connect Timeout=30;\
             ConnectRetryCount=3;Authentication=SqlPassword;Enlist=False;Load Balance Timeout=0",
        ] {
            let address = read(text).unwrap();
            assert_eq!(Options::new(text).target().unwrap(), "s.database.windows.net:1433/d");
            assert_eq!((&*address.password, address.connect_timeout), ("a}://", Some(Duration::from_secs(30))));
            let node = "n.tr1.westus1-a.worker.database.windows.net";
            assert_eq!(super::super::tls::Tls::new(&address).unwrap().server_name(node).unwrap().to_str(), node);
        }
    }

    #[test]
    fn errors_name_the_setting() {
        for (setting, expected) in [
            ("Failover Partner=x", "failoverpartner"),
            ("Connection Timeout=soon", "`Connection Timeout`"),
            ("Authentication=\"Active Directory Default\"", "set the store's `credential`"),
            ("Authentication=Active Directory Interactive", "`Authentication`"),
        ] {
            let error = read(&format!("Server=h;Password=p;User=u;{setting}")).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_quote_is_written_twice() {
        let address = read("Server=h;User=u;Password=\"a\"\"b'c=\"; Encrypt=no").unwrap();
        assert_eq!((address.password.as_str(), address.encrypt), ("a\"b'c=", Encrypt::Optional));
        assert_eq!(read("Server=h;User=u;Password=Zm9v==").unwrap().password, "Zm9v==");
    }

    /// Whatever is wrong with it, the text does not show it.
    #[test]
    fn a_wrong_address_is_refused_without_being_shown() {
        for text in [
            "",
            "hush",
            "postgres://u:hush@h/d",
            "mssql://u:hush@h:port/d",
            "mssql://u:hush@/d",
            "mssql://:hush@h/d",
            "mssql://u:hush@h/d?encrypt=hush",
            "mssql://u:hush@h/d?hush=hush",
            "mssql://u:%ffhush@h/d",
            "Server=h;User=u;Password='hush",
            "Server=h;User=u;Password=a;hush;Encrypt=true",
            "Server=h\\hush;User=u;Password=hush",
            "Server=h;Integrated Security=SSPI;Password=hush",
            "Server=h;User=u;Password=hush;TrustServerCertificate=yes;TrustServerCertificateCA=/a.pem",
        ] {
            let Err(error) = read(text) else { panic!("{text} is taken") };
            assert!(!error.to_string().contains("hush"), "{text}: {error}");
            assert!(!format!("{error:?} {:?}", Options::new(text)).contains("hush"), "{text}");
        }
    }
}
