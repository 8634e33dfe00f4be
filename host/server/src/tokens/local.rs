//! One host's credentials: creates, checks and revokes them.

use std::{
    io,
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use sprag_api::time::Time;
use sprag_core::ids::{EndpointName, EntityName, HandlerName};
use tokio::sync::Notify;

use super::{
    credentials::{BrowserSession, CreatedToken, Credentials, SignInTicket},
    file,
    hash::{APP_PREFIX, BROWSER_PREFIX, PREFIX, TokenHash, generate_secret},
    views::TokenLine,
};
use crate::{
    access::{Access, Origin, Role},
    error::ServerError,
};

const TICKET_LIFETIME: Duration = Duration::from_secs(10 * 60);
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// The limit for each kind: tokens, tickets and browser sessions.
const MAX_CREDENTIALS: usize = 1_000;
const MAX_NAME: usize = 64;

/// What a new token permits.
#[derive(Clone)]
pub struct Grant {
    pub role: Role,
    pub endpoint: Option<EndpointName>,
    pub entities: Vec<EntityName>,
    pub handler: Option<HandlerName>,
    /// `None` is the role's default.
    pub rate: Option<NonZeroU32>,
}

/// Why a token was not created or revoked.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token {0:?} already exists; revoke it or choose another name")]
    Exists(String),
    #[error("invalid token name {0:?}; use 1 to {MAX_NAME} letters, digits or `-_.@`")]
    Name(String),
    #[error("the limit of {MAX_CREDENTIALS} tokens is reached; revoke one first")]
    Full,
    #[error("the tokens cannot be written to {0}: {1}")]
    Write(PathBuf, #[source] io::Error),
}

pub struct Tokens {
    host_token: TokenHash,
    operator: String,
    file: Option<PathBuf>,
    credentials: Mutex<Credentials>,
    /// A copy of the sessions that are valid on every host.
    shared_browsers: Mutex<Vec<BrowserSession>>,
    /// Wakes the held requests when a token may have been revoked.
    revocations: Notify,
}

impl Tokens {
    /// An unreadable file is an error, because ignoring it would silently lock out the holders of its tokens.
    pub fn open(host_token: &str, operator: &str, file: Option<PathBuf>) -> Result<Self, ServerError> {
        let entries = match &file {
            Some(path) => file::read(path).map_err(|error| ServerError::Tokens(path.clone(), error))?,
            None => Vec::new(),
        };
        Ok(Self {
            host_token: TokenHash::of(host_token),
            operator: operator.to_owned(),
            file,
            credentials: Mutex::new(Credentials { entries, ..Credentials::default() }),
            shared_browsers: Mutex::default(),
            revocations: Notify::new(),
        })
    }

    /// The access of the host's own token.
    pub fn host_access(&self) -> Access {
        Access {
            name: self.operator.clone(),
            role: Role::Owner,
            endpoint: None,
            expires_at: None,
            link: None,
            origin: Origin::Host,
            second_role: None,
            entities: Vec::new(),
            handler: None,
            rate: Role::Owner.default_rate(),
        }
    }

    /// `None` if the token is unknown, has expired, or derives from a revoked one.
    pub fn authenticate(&self, token: &str) -> Option<Access> {
        let hash = TokenHash::of(token);
        if self.host_token == hash {
            return Some(self.host_access());
        }
        self.find(hash).filter(|access| self.is_valid(access))
    }

    /// Compares every hash, so that the time does not reveal which one matches.
    fn find(&self, hash: TokenHash) -> Option<Access> {
        let credentials = self.credentials.lock();
        let shared_browsers = self.shared_browsers.lock();
        let entries = &credentials.entries;
        let token = entries.iter().fold(None, |found, entry| if entry.hash == hash { Some(entry) } else { found });
        let browsers = credentials.browsers.iter().chain(shared_browsers.iter());
        let session = browsers.fold(None, |found, it| if it.hash == hash { Some(&it.access) } else { found });
        token.map(CreatedToken::access).or(session.map(|session| {
            // A browser session has the rate of the token that created it.
            let creator = entries.iter().find(|entry| session.origin == Origin::Created(entry.hash));
            Access { rate: creator.map_or(session.role.default_rate(), |entry| entry.line.rate), ..session.clone() }
        }))
    }

    /// Whether an access has not expired, been revoked or signed out since it was authenticated.
    pub fn is_valid(&self, access: &Access) -> bool {
        let has_session = || {
            let credentials = self.credentials.lock();
            let shared_browsers = self.shared_browsers.lock();
            credentials.browsers.iter().chain(shared_browsers.iter()).any(|it| it.access.link == access.link)
        };
        self.is_origin_valid(access) && (access.link.is_none() || has_session())
    }

    fn is_origin_valid(&self, access: &Access) -> bool {
        let now = sprag_clock::now();
        access.expires_at.is_none_or(|until| now < until.0)
            && match access.origin {
                Origin::Host | Origin::Provider => true,
                Origin::Created(hash) => self.credentials.lock().entries.iter().any(|entry| entry.hash == hash),
            }
    }

    /// Returns when the access expires or is revoked.
    pub async fn wait_until_invalid(&self, access: &Access) {
        loop {
            // Subscribing before the check leaves no gap in which a revocation could be missed.
            let revocation = self.revocations.notified();
            if !self.is_valid(access) {
                return;
            }
            match access.expires_at {
                Some(expiry) => tokio::select! {
                    () = revocation => {}
                    () = tokio::time::sleep(expiry.0.since(sprag_clock::now())) => {}
                },
                None => revocation.await,
            }
        }
    }

    pub(super) fn entries(&self) -> Vec<CreatedToken> {
        self.credentials.lock().entries.clone()
    }

    /// For use before the host serves requests.
    pub(super) fn update_entries(&self, change: impl Fn(&mut Vec<CreatedToken>)) -> Result<(), TokenError> {
        let entries = &mut self.credentials.lock().entries;
        change(entries);
        self.save(entries)
    }

    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    pub fn list(&self) -> Vec<TokenLine> {
        self.credentials.lock().entries.iter().map(|entry| entry.line.clone()).collect()
    }

    /// Returns the token's secret value and its description.
    pub fn create(
        &self,
        name: &str,
        Grant { role, endpoint, entities, handler, rate }: Grant,
        lifetime: Option<Duration>,
        creator: &str,
    ) -> Result<(String, TokenLine), TokenError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(is_allowed) {
            return Err(TokenError::Name(name.to_owned()));
        }
        let token = generate_secret(if role == Role::App { APP_PREFIX } else { PREFIX });
        let now = sprag_clock::now();
        let line = TokenLine {
            name: name.to_owned(),
            role,
            endpoint,
            entities,
            handler,
            rate: rate.or(role.default_rate()),
            created_at: now.into(),
            created_by: creator.to_owned(),
            expires_at: lifetime.map(|lifetime| now.after(lifetime).into()),
        };
        let entries = &mut self.credentials.lock().entries;
        entries.retain(|entry| entry.line.expires_at.is_none_or(|until| now < until.0));
        if entries.iter().any(|entry| entry.line.name == name) {
            return Err(TokenError::Exists(name.to_owned()));
        }
        if entries.len() >= MAX_CREDENTIALS {
            return Err(TokenError::Full);
        }
        entries.push(CreatedToken { hash: TokenHash::of(&token), line: line.clone() });
        if let Err(error) = self.save(entries) {
            entries.pop();
            return Err(error);
        }
        Ok((token, line))
    }

    /// Returns the names of the tokens that this one has created, or `None` if it does not exist.
    pub fn revoke(&self, name: &str) -> Result<Option<Vec<String>>, TokenError> {
        let entries = &mut self.credentials.lock().entries;
        // The hosts of a group can each have brought a token of this name.
        let kept = Vec::from_iter(entries.iter().filter(|entry| entry.line.name != name).cloned());
        if kept.len() == entries.len() {
            return Ok(None);
        }
        self.save(&kept)?;
        *entries = kept;
        self.revocations.notify_waiters();
        let created = entries.iter().filter(|entry| entry.line.created_by == name);
        Ok(Some(created.map(|entry| entry.line.name.clone()).collect()))
    }

    /// Returns the ticket of a new sign-in link, and the link's name, which is the start of the ticket's hash.
    pub fn ticket(&self, creator: &Access) -> (String, String) {
        let ticket = generate_secret("");
        let hash = TokenHash::of(&ticket);
        let now = sprag_clock::now();
        let link = HEXLOWER.encode(&hash.0[..4]);
        let tickets = &mut self.credentials.lock().tickets;
        tickets.retain(|ticket| now < ticket.until);
        if tickets.len() >= MAX_CREDENTIALS {
            tickets.remove(0);
        }
        let access = Access { link: Some(link.clone()), ..creator.clone() };
        tickets.push(SignInTicket { hash, until: now.after(TICKET_LIFETIME), access });
        (ticket, link)
    }

    /// Uses up a ticket. Returns the browser's token and its access.
    pub(super) fn exchange(&self, ticket: &str) -> Option<(String, Access)> {
        let hash = TokenHash::of(ticket);
        let now = sprag_clock::now();
        let ticket = {
            let tickets = &mut self.credentials.lock().tickets;
            let index = tickets.iter().position(|ticket| ticket.hash == hash && now < ticket.until)?;
            tickets.remove(index)
        };
        if !self.is_origin_valid(&ticket.access) {
            return None;
        }
        let until = Time(now.after(SESSION_LIFETIME));
        let expires_at = Some(ticket.access.expires_at.map_or(until, |creator_expiry| creator_expiry.min(until)));
        let access = Access { expires_at, ..ticket.access };
        let token = generate_secret(BROWSER_PREFIX);
        let browsers = &mut self.credentials.lock().browsers;
        browsers.retain(|browser| browser.access.expires_at.is_none_or(|until| now < until.0));
        if browsers.len() >= MAX_CREDENTIALS {
            browsers.remove(0);
        }
        browsers.push(BrowserSession { hash: TokenHash::of(&token), access: access.clone() });
        Some((token, access))
    }

    /// Ends the browser session of a sign-in link. Returns whether there was one.
    pub(super) fn sign_out(&self, link: &str) -> bool {
        let browsers = &mut self.credentials.lock().browsers;
        let count = browsers.len();
        browsers.retain(|browser| browser.access.link.as_deref() != Some(link));
        self.revocations.notify_waiters();
        browsers.len() < count
    }

    /// Replaces this host's copy of the shared tokens and sessions.
    pub(super) fn copy_from(&self, shared: Credentials) {
        let entries = &mut self.credentials.lock().entries;
        let mut browsers = self.shared_browsers.lock();
        if *entries != shared.entries || *browsers != shared.browsers {
            *entries = shared.entries;
            *browsers = shared.browsers;
            self.revocations.notify_waiters();
        }
    }

    /// Applies `change` to `credentials` instead of this host's own. Returns its result and the changed credentials.
    pub(super) fn draft<T>(&self, credentials: Credentials, change: impl Fn(&Self) -> T) -> (T, Credentials) {
        let draft = Self {
            host_token: self.host_token,
            operator: self.operator.clone(),
            file: None,
            credentials: Mutex::new(credentials),
            shared_browsers: Mutex::default(),
            revocations: Notify::new(),
        };
        let result = change(&draft);
        (result, draft.credentials.into_inner())
    }

    fn save(&self, entries: &[CreatedToken]) -> Result<(), TokenError> {
        let Some(path) = &self.file else { return Ok(()) };
        file::write(path, entries).map_err(|error| TokenError::Write(path.clone(), error))
    }
}
