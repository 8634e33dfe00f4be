//! Who may do what: roles, tokens and one-time links.
//!
//! A token is 32 random bytes, so its SHA-256 says nothing about it and needs no salt; only that is kept, in a file of the data folder that its
//! owner alone can read. The host's own token, which `.sprag/host.json` has, is an owner's and changes with each start. A one-time link carries a
//! ticket in its fragment, which no browser sends anywhere; the page exchanges it, once, for a token of its own.
//!
//! *Invariant:* no token is ever written, logged or listed. What comes of a link may do what the link's maker may, under the same name, and ends with
//! the token that the link was made with.

pub(crate) mod errors;
mod scope;
pub(crate) mod shared;
mod stored;

use std::{
    io,
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sprag_api::time::Time;
use sprag_core::{
    ids::{EndpointName, EntityName},
    time::Timestamp,
};

use crate::{
    ingress::Encoding,
    limit::OF_A_TOKEN,
    problem::{FORBIDDEN, Problem},
};

/// How long a one-time link can be used.
pub(crate) const TICKET_LASTS: Duration = Duration::from_secs(10 * 60);
/// How long a browser stays signed in that came by a one-time link.
pub(crate) const SIGNED_IN: Duration = Duration::from_secs(12 * 60 * 60);
/// Most tokens that are kept, and most browsers that are signed in by a link.
const MOST: usize = 1_000;
const LONGEST_NAME: usize = 64;
/// Starts the value of an application token.
pub(crate) const APP_PREFIX: &str = "sprag-app-";

/// A token's permissions. An owner has all of them. Operators and deployers have those of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Views everything except tokens, handler logs and masked data.
    Reader,
    /// Sends messages, acts on events and endpoints, and views handler logs.
    Operator,
    /// Deploys, rolls back and promotes handlers, and views shadow reports.
    Deployer,
    /// Manages tokens, purges data, takes backups and views masked data.
    Owner,
    /// Sends to, calls and queries the token's entities and their endpoints, and nothing else.
    App,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Deployer => "deployer",
            Self::Owner => "owner",
            Self::App => "app",
        }
    }

    /// Whether this role has all permissions of `other`.
    pub(crate) fn includes(self, other: Self) -> bool {
        match self {
            Self::Owner => true,
            // Deployed code gets a handler's secrets and unmasked data, which operators cannot see.
            Self::Operator => matches!(other, Self::Reader | Self::Operator | Self::App),
            Self::Deployer => matches!(other, Self::Reader | Self::Deployer),
            Self::Reader | Self::App => other == self,
        }
    }

    /// Requests per second of a token that has no rate of its own. `None` is unlimited.
    pub fn default_rate(self) -> Option<NonZeroU32> {
        (self != Self::App).then_some(OF_A_TOKEN)
    }
}

/// The authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Access {
    pub name: String,
    pub role: Role,
    /// The endpoint that the token is restricted to; null for all endpoints.
    pub endpoint: Option<EndpointName>,
    /// Expiry time; null if it never expires.
    pub expires_at: Option<Time>,
    /// The sign-in link that was used, as named in the audit log.
    pub link: Option<String>,
    #[serde(skip)]
    pub(crate) ground: Ground,
    /// An identity provider can grant both operator and deployer, and neither includes the other.
    #[serde(skip)]
    pub(crate) second_role: Option<Role>,
    /// The entities of an application.
    #[serde(skip)]
    pub(crate) entities: Vec<EntityName>,
    /// Requests per second. `None` is unlimited.
    #[serde(skip)]
    pub(crate) rate: Option<NonZeroU32>,
}

/// The token that an access comes from in the end, which it does not outlive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ground {
    /// The host's own, as long as the process.
    Host,
    /// One that is kept, until it is revoked.
    Kept(Hash),
    /// An identity provider's: nobody tells of its end but itself.
    Provider,
}

impl Access {
    /// Whether the host's own token was shown, and not what came of it.
    pub(crate) fn is_local(&self) -> bool {
        self.ground == Ground::Host && self.link.is_none()
    }

    pub(crate) fn needs(&self, role: Role) -> Result<(), Problem> {
        self.needs_either(role, None)
    }

    pub(crate) fn needs_either(&self, role: Role, alternative: Option<Role>) -> Result<(), Problem> {
        let has = |role| self.role.includes(role) || self.second_role.is_some_and(|second| second.includes(role));
        if has(role) || alternative.is_some_and(has) {
            return Ok(());
        }
        let needed = if role == Role::App { "operator or app" } else { role.name() };
        let needed = alternative.map_or_else(|| needed.to_owned(), |other| format!("{needed} or {}", other.name()));
        let detail =
            format!("this needs the role {needed}; the token {:?} has the role {}", self.name, self.role.name());
        Err(Problem::new(FORBIDDEN, detail))
    }

    /// The endpoint that a request is about, within what the token may see.
    pub(crate) fn only(&self, asked: Option<EndpointName>) -> Result<Option<EndpointName>, Problem> {
        match (&self.endpoint, asked) {
            (None, asked) => Ok(asked),
            (Some(only), None) => Ok(Some(only.clone())),
            (Some(only), Some(asked)) if *only == asked => Ok(Some(asked)),
            (Some(only), Some(asked)) => Err(self.limited(only, &format!("endpoint {asked}"))),
        }
    }

    /// Refuses what a token for one endpoint must not touch.
    pub(crate) fn unlimited(&self, what: &str) -> Result<(), Problem> {
        self.endpoint.as_ref().map_or(Ok(()), |only| Err(self.limited(only, what)))
    }

    pub(crate) fn limited(&self, only: &EndpointName, what: &str) -> Problem {
        Problem::new(
            FORBIDDEN,
            format!("the token {:?} is restricted to endpoint {only} and cannot access {what}", self.name),
        )
    }

    /// Whether something of this endpoint may be seen.
    pub(crate) fn sees(&self, endpoint: Option<&EndpointName>) -> bool {
        self.endpoint.as_ref().is_none_or(|only| endpoint == Some(only))
    }
}

/// A token without its secret value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenLine {
    pub name: String,
    pub role: Role,
    pub endpoint: Option<EndpointName>,
    /// The queues and topics of an application token; empty for other roles.
    #[serde(default)]
    pub entities: Vec<EntityName>,
    /// The limit in requests per second on each host; null if there is none.
    pub rate: Option<NonZeroU32>,
    pub created_at: Time,
    pub created_by: String,
    pub expires_at: Option<Time>,
}

/// What a new token permits.
#[derive(Clone)]
pub(crate) struct Grant {
    pub role: Role,
    pub endpoint: Option<EndpointName>,
    pub entities: Vec<EntityName>,
    /// `None` is the role's default.
    pub rate: Option<NonZeroU32>,
}

/// A new token. Its value is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    pub token: String,
    #[serde(flatten)]
    pub line: TokenLine,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// A token that has been revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revoked {
    pub count: u64,
    /// Tokens created with this one. They stay valid, so that services outlive their creator's access.
    pub made: Vec<String>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Kept {
    /// SHA-256, in hex.
    sha256: String,
    #[serde(flatten, with = "stored")]
    line: TokenLine,
}

/// A hash of a token, which can only be compared, in a time that does not depend on where two differ.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Hash([u8; 32]);

impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (left, right)| difference | (left ^ right)) == 0
    }
}

impl Eq for Hash {}

impl Hash {
    /// An application token is hashed after a NUL byte, which no HTTP header can contain. A host that does not know
    /// the role therefore finds no match, however the token is presented.
    fn of(token: &str) -> Self {
        let domain = if token.starts_with(APP_PREFIX) { "\0" } else { "" };
        Self(Sha256::new_with_prefix(domain).chain_update(token).finalize().into())
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    hash: Hash,
    #[serde(with = "stored")]
    line: TokenLine,
}

impl Entry {
    fn access(&self) -> Access {
        let line = &self.line;
        Access {
            name: line.name.clone(),
            role: line.role,
            endpoint: line.endpoint.clone(),
            expires_at: line.expires_at,
            link: None,
            ground: Ground::Kept(self.hash),
            second_role: None,
            entities: line.entities.clone(),
            rate: line.rate,
        }
    }
}

/// What a one-time link carries, until it is exchanged.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Ticket {
    hash: Hash,
    until: Timestamp,
    /// What its maker may, with the link's name.
    #[serde(with = "shared::StoredAccess")]
    access: Access,
}

/// A token that came of a link.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Browser {
    hash: Hash,
    #[serde(with = "shared::StoredAccess")]
    access: Access,
}

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
struct Credentials {
    entries: Vec<Entry>,
    tickets: Vec<Ticket>,
    browsers: Vec<Browser>,
}

/// All tokens of a host.
pub(crate) struct Tokens {
    own: Hash,
    operator: String,
    file: Option<PathBuf>,
    credentials: Mutex<Credentials>,
    /// A copy of the sessions that are valid on every host.
    shared_browsers: Mutex<Vec<Browser>>,
}

/// Why a token was not made or revoked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the token {0:?} already exists; revoke it or choose another name")]
    Exists(String),
    #[error("invalid token name {0:?}; use 1 to {LONGEST_NAME} letters, digits or `-_.@`")]
    Name(String),
    #[error("the limit of {MOST} tokens is reached; revoke one first")]
    Full,
    #[error("the tokens cannot be written to {0}: {1}")]
    Write(PathBuf, io::Error),
}

impl Tokens {
    /// Reads those that are kept. A file that cannot be understood is an error: to go on without it would lock its holders out without a word.
    pub(crate) fn open(own: &str, operator: &str, file: Option<PathBuf>) -> Result<Self, (PathBuf, String)> {
        let entries = match &file {
            Some(path) => read(path).map_err(|why| (path.clone(), why))?,
            None => Vec::new(),
        };
        let credentials = Mutex::new(Credentials { entries, ..Credentials::default() });
        Ok(Self {
            own: Hash::of(own),
            operator: operator.to_owned(),
            file,
            credentials,
            shared_browsers: Mutex::default(),
        })
    }

    /// What the holder of the host's own token may do.
    pub(crate) fn own(&self) -> Access {
        let name = self.operator.clone();
        Access {
            name,
            role: Role::Owner,
            endpoint: None,
            expires_at: None,
            link: None,
            ground: Ground::Host,
            second_role: None,
            entities: Vec::new(),
            rate: Role::Owner.default_rate(),
        }
    }

    /// Whose token this is; None when it is nobody's, its time is over, or what it came from was revoked.
    pub(crate) fn whose(&self, token: &str) -> Option<Access> {
        let shown = Hash::of(token);
        if self.own == shown {
            return Some(self.own());
        }
        // All are looked at, so that the time says nothing about which one it is.
        let access = {
            let (own, shared) = (self.credentials.lock(), self.shared_browsers.lock());
            let kept =
                own.entries.iter().fold(None, |found, entry| if entry.hash == shown { Some(entry) } else { found });
            let browsers = own.browsers.iter().chain(shared.iter());
            let browser = browsers.fold(None, |found, it| if it.hash == shown { Some(&it.access) } else { found });
            kept.map(Entry::access).or(browser.map(|session| {
                // A browser session has the rate of the token that created it.
                let token = own.entries.iter().find(|entry| session.ground == Ground::Kept(entry.hash));
                Access { rate: token.map_or(session.role.default_rate(), |entry| entry.line.rate), ..session.clone() }
            }))
        };
        access.filter(|access| self.holds(access))
    }

    /// Whether an access that was right once still is.
    pub(crate) fn holds(&self, access: &Access) -> bool {
        let now = sprag_clock::now();
        access.expires_at.is_none_or(|until| now < until.0)
            && match access.ground {
                Ground::Host | Ground::Provider => true,
                Ground::Kept(hash) => self.credentials.lock().entries.iter().any(|entry| entry.hash == hash),
            }
    }

    /// Those that are kept, without themselves.
    pub(crate) fn list(&self) -> Vec<TokenLine> {
        self.credentials.lock().entries.iter().map(|entry| entry.line.clone()).collect()
    }

    pub(crate) fn create(
        &self,
        name: &str,
        Grant { role, endpoint, entities, rate }: Grant,
        lasts: Option<Duration>,
        by: &str,
    ) -> Result<(String, TokenLine), Error> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        if name.is_empty() || name.len() > LONGEST_NAME || !name.chars().all(allowed) {
            return Err(Error::Name(name.to_owned()));
        }
        let token = random(if role == Role::App { APP_PREFIX } else { "sprag-" });
        let now = sprag_clock::now();
        let line = TokenLine {
            name: name.to_owned(),
            role,
            endpoint,
            entities,
            rate: rate.or(role.default_rate()),
            created_at: now.into(),
            created_by: by.to_owned(),
            expires_at: lasts.map(|lasts| now.after(lasts).into()),
        };
        let entries = &mut self.credentials.lock().entries;
        entries.retain(|entry| entry.line.expires_at.is_none_or(|until| now < until.0));
        if entries.iter().any(|entry| entry.line.name == name) {
            return Err(Error::Exists(name.to_owned()));
        }
        if entries.len() >= MOST {
            return Err(Error::Full);
        }
        entries.push(Entry { hash: Hash::of(&token), line: line.clone() });
        if let Err(error) = self.write(entries) {
            entries.pop();
            return Err(error);
        }
        Ok((token, line))
    }

    /// Answers which tokens were made under its name; None: there is no such token.
    pub(crate) fn revoke(&self, name: &str) -> Result<Option<Vec<String>>, Error> {
        let entries = &mut self.credentials.lock().entries;
        let Some(at) = entries.iter().position(|entry| entry.line.name == name) else {
            return Ok(None);
        };
        let revoked = entries.remove(at);
        if let Err(error) = self.write(entries) {
            entries.insert(at, revoked);
            return Err(error);
        }
        let made = entries.iter().filter(|entry| entry.line.created_by == name);
        Ok(Some(made.map(|entry| entry.line.name.clone()).collect()))
    }

    /// What a one-time link of this maker carries, and the name of the link: the start of the ticket's hash, which says nothing about it.
    pub(crate) fn ticket(&self, maker: &Access) -> (String, String) {
        let ticket = random("");
        let (hash, now) = (Hash::of(&ticket), sprag_clock::now());
        let link = hex(&hash.0[..4]);
        let tickets = &mut self.credentials.lock().tickets;
        tickets.retain(|ticket| now < ticket.until);
        if tickets.len() >= MOST {
            tickets.remove(0);
        }
        let access = Access { link: Some(link.clone()), ..maker.clone() };
        tickets.push(Ticket { hash, until: now.after(TICKET_LASTS), access });
        (ticket, link)
    }

    /// The token of a browser that came by a link, which works this once, and what it may do.
    pub(crate) fn exchange(&self, ticket: &str) -> Option<(String, Access)> {
        let shown = Hash::of(ticket);
        let now = sprag_clock::now();
        let ticket = {
            let tickets = &mut self.credentials.lock().tickets;
            let at = tickets.iter().position(|ticket| ticket.hash == shown && now < ticket.until)?;
            tickets.remove(at)
        };
        if !self.holds(&ticket.access) {
            return None;
        }
        let until = Time(now.after(SIGNED_IN));
        let expires_at = Some(ticket.access.expires_at.map_or(until, |makers| makers.min(until)));
        let access = Access { expires_at, ..ticket.access };
        let token = random("sprag-browser-");
        let browsers = &mut self.credentials.lock().browsers;
        browsers.retain(|browser| browser.access.expires_at.is_none_or(|until| now < until.0));
        if browsers.len() >= MOST {
            browsers.remove(0);
        }
        browsers.push(Browser { hash: Hash::of(&token), access: access.clone() });
        Some((token, access))
    }

    /// Whole or not at all, and on the disk before anybody is told of it.
    fn write(&self, entries: &[Entry]) -> Result<(), Error> {
        let Some(path) = &self.file else { return Ok(()) };
        let kept: Vec<Kept> =
            entries.iter().map(|entry| Kept { sha256: hex(&entry.hash.0), line: entry.line.clone() }).collect();
        write(path, &kept).map_err(|error| Error::Write(path.clone(), error))
    }
}

fn write(path: &Path, kept: &[Kept]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(folder)?;
    let mut text = serde_json::to_vec_pretty(kept)?;
    text.push(b'\n');
    sprag_files::replace(path, &text, sprag_files::Readers::Owner)
}

fn read(path: &Path) -> Result<Vec<Entry>, String> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error.to_string()),
    };
    let kept: Vec<Kept> = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    kept.into_iter()
        .map(|kept| {
            let hash = Encoding::Hex.decode(&kept.sha256).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            let hash = hash.ok_or_else(|| format!("the hash of {:?} is invalid", kept.line.name))?;
            Ok(Entry { hash: Hash(hash), line: kept.line })
        })
        .collect()
}

fn random(prefix: &str) -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    format!("{prefix}{}", hex(&bytes))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn grant(role: Role, endpoint: Option<EndpointName>) -> Grant {
        Grant { role, endpoint, entities: Vec::new(), rate: None }
    }

    fn tokens(file: Option<PathBuf>) -> Tokens {
        Tokens::open("own", "root", file).expect("a file that can be read")
    }

    #[test]
    fn the_hosts_own_token_is_an_owners_and_nothing_near_it_is() {
        let tokens = tokens(None);
        assert_eq!(tokens.whose("own").map(|access| (access.role, access.is_local())), Some((Role::Owner, true)));
        for other in ["", "ow", "own ", "Own"] {
            assert_eq!(tokens.whose(other), None, "{other:?}");
        }
    }

    #[test]
    fn tokens_outlive_the_process_and_only_their_hashes_are_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("data/tokens.json");
        let first = tokens(Some(path.clone()));
        let (token, line) =
            first.create("ann", grant(Role::Operator, Some("billing".into())), None, "root").expect("a new token");
        let text = std::fs::read_to_string(&path).expect("written");
        assert!(!text.contains(&token) && !text.contains(token.trim_start_matches("sprag-")), "{text}");
        assert_eq!(std::fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
        let second = tokens(Some(path.clone()));
        let access = second.whose(&token).expect("known");
        assert_eq!((access.name.as_str(), access.role, access.is_local()), ("ann", Role::Operator, false));
        assert_eq!(second.list(), [line]);
        assert_eq!(second.revoke("ann").expect("written"), Some(Vec::new()));
        assert_eq!(second.revoke("ann").expect("nothing to write"), None);
        assert_eq!(second.whose(&token), None);
        assert_eq!(tokens(Some(path)).list(), []);
    }

    /// Release 0.2.0 knows only these fields and three roles, and looks a token up by its plain SHA-256.
    #[test]
    fn the_stored_form_keeps_entities_and_rates_in_released_fields() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens.json");
        let first = tokens(Some(path.clone()));
        let app = Grant { entities: vec!["orders".into()], ..grant(Role::App, None) };
        let (secret, _) = first.create("shop", app, None, "root").unwrap();
        first.create("ci", Grant { rate: NonZeroU32::new(5), ..grant(Role::Owner, None) }, None, "root").unwrap();
        let (deployer, _) = first.create("release", grant(Role::Deployer, None), None, "root").unwrap();
        let stored: Vec<serde_json::Map<_, _>> = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        for (record, role) in stored.iter().zip(["reader", "owner", "reader"]) {
            let mut fields = Vec::from_iter(record.keys());
            fields.sort();
            assert_eq!(fields, ["created_at", "created_by", "endpoint", "expires_at", "name", "role", "sha256"]);
            assert_eq!(record["role"], role);
            assert_ne!(record["sha256"], hex(&Sha256::digest(&secret)));
        }
        let second = tokens(Some(path));
        assert_eq!(second.list(), first.list());
        assert_eq!(second.whose(&deployer).map(|access| access.role), Some(Role::Deployer));
        assert_eq!(second.whose(&secret).map(|access| (access.role, access.rate)), Some((Role::App, None)));
    }

    #[test]
    fn names_are_unique_and_plain() {
        let tokens = tokens(None);
        tokens.create("ann", grant(Role::Reader, None), None, "root").expect("a new token");
        assert!(matches!(tokens.create("ann", grant(Role::Owner, None), None, "root"), Err(Error::Exists(_))));
        for name in ["", "a b", "a\n", "é", &"a".repeat(65)] {
            assert!(
                matches!(tokens.create(name, grant(Role::Reader, None), None, "root"), Err(Error::Name(_))),
                "{name:?}"
            );
        }
    }

    #[test]
    fn a_token_ends_when_its_time_is_over() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tokens.json");
        let (token, _) = tokens(Some(path.clone()))
            .create("ann", grant(Role::Reader, None), Some(Duration::from_secs(60)), "root")
            .expect("a new token");
        assert!(tokens(Some(path.clone())).whose(&token).is_some());
        let _much_later = sprag_clock::VirtualClock::stopped(Timestamp(i64::MAX), 0).inject();
        assert_eq!(tokens(Some(path)).whose(&token), None);
    }

    #[test]
    fn a_link_works_once() {
        let tokens = tokens(None);
        let (ticket, link) = tokens.ticket(&tokens.own());
        assert_eq!(tokens.exchange("another"), None);
        let (token, access) = tokens.exchange(&ticket).expect("the first time");
        assert_eq!(tokens.exchange(&ticket), None, "the second time");
        assert_eq!((access.name.as_str(), access.role, access.link.as_ref()), ("root", Role::Owner, Some(&link)));
        assert!(!access.is_local(), "it has a limit as others have");
        assert_eq!(tokens.whose(&token), Some(access));
        assert_eq!(tokens.list(), [], "it is nobody's to keep");
        assert_eq!(tokens.whose(&ticket), None, "a ticket is no token");
        assert!(!ticket.contains(&link), "the link's name is no part of its secret");
    }

    /// The audit found an owner who had lost her token and went on as the host itself.
    #[test]
    fn what_comes_of_a_link_is_its_makers_and_ends_with_their_token() {
        let tokens = tokens(None);
        let (ann, _) =
            tokens.create("ann", grant(Role::Owner, Some("billing".into())), None, "root").expect("a new token");
        let ann = tokens.whose(&ann).expect("known");
        let browser = |maker: &Access| tokens.exchange(&tokens.ticket(maker).0).expect("a link that was not used");
        let (first, access) = browser(&ann);
        assert_eq!((access.name.as_str(), access.role, &access.endpoint), ("ann", Role::Owner, &ann.endpoint));
        let (second, _) = browser(&access);
        let (unused, _) = tokens.ticket(&access);
        assert!(tokens.whose(&first).is_some() && tokens.whose(&second).is_some());
        assert!(tokens.revoke("ann").expect("in memory").is_some());
        // Another of the same name is another's.
        tokens.create("ann", grant(Role::Owner, None), None, "root").expect("a new token");
        assert_eq!((tokens.whose(&first), tokens.whose(&second)), (None, None));
        assert_eq!(tokens.exchange(&unused), None, "nor does a link that was not used yet let anybody in");
    }

    #[test]
    fn what_comes_of_a_link_ends_no_later_than_its_makers_token() {
        let _clock = sprag_clock::VirtualClock::stopped(sprag_clock::now(), 0).inject();
        let tokens = tokens(None);
        let ends = |maker: &Access| tokens.exchange(&tokens.ticket(maker).0).expect("not used").1.expires_at;
        let hours = |hours: u64| Some(Time(sprag_clock::now().after(Duration::from_secs(hours * 3_600))));
        // A person's of an identity provider, for an hour; one that lives long; one that ends with its revocation alone.
        for (makers, expected) in [(hours(1), hours(1)), (hours(24 * 90), hours(12)), (None, hours(12))] {
            let maker = Access { expires_at: makers, ground: Ground::Provider, ..tokens.own() };
            assert_eq!(ends(&maker), expected);
        }
    }

    #[test]
    fn a_file_that_cannot_be_understood_is_an_error() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tokens.json");
        std::fs::write(&path, "[{\"sha256\": \"12\"}]").expect("written");
        assert!(Tokens::open("own", "root", Some(path)).is_err());
    }

    #[test]
    fn a_token_for_one_endpoint_sees_no_other() {
        let own = tokens(None).own();
        let access = Access { name: "ann".to_owned(), role: Role::Operator, endpoint: Some("a".into()), ..own };
        assert_eq!(access.only(None).expect("its own"), Some("a".into()));
        assert_eq!(access.only(Some("a".into())).expect("its own"), Some("a".into()));
        assert!(access.only(Some("b".into())).is_err() && access.unlimited("the outbox").is_err());
        assert!(access.sees(Some(&"a".into())) && !access.sees(Some(&"b".into())) && !access.sees(None));
        assert!(access.needs(Role::Operator).is_ok() && access.needs(Role::Owner).is_err());
    }
}
