//! The keys that an issuer signs with: asked for when they are needed, kept for a while, and asked for again when a token names one that is not there.
//!
//! Whoever can reach the API can name keys that do not exist, so the issuer is asked at most every [`PAUSE`], whatever comes.

use std::{path::PathBuf, time::Duration};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use ureq::Agent;

use super::{
    error::{KeyFetchError, Refused},
    jwt::{Algorithm, Key},
};

/// After so long the issuer is asked again: a key that it has taken back is refused from then on.
const FRESH: Duration = Duration::from_secs(15 * 60);
/// An issuer that does not answer does not lock people out at once.
const USABLE: Duration = Duration::from_secs(24 * 60 * 60);
const PAUSE: Duration = Duration::from_secs(30);
/// Each of the two requests.
const LIMIT: Duration = Duration::from_secs(5);
/// A set of keys has some kilobytes.
const MOST_BYTES: u64 = 1 << 20;

struct Known {
    id: Option<String>,
    /// What it may be used with. Never what the token says alone.
    algorithms: Vec<Algorithm>,
    key: Key,
}

#[derive(Default)]
struct State {
    keys: Vec<Known>,
    had: Option<Instant>,
    asked: Option<Instant>,
    problem: Option<KeyFetchError>,
}

pub(super) struct Keys {
    issuer: String,
    agent: Mutex<Agent>,
    ca_files: Vec<PathBuf>,
    state: Mutex<State>,
    /// Held by whoever asks the issuer.
    asking: tokio::sync::Mutex<()>,
}

impl Keys {
    pub(super) fn new(issuer: &str, authorities: &[PathBuf]) -> Result<Self, KeyFetchError> {
        Ok(Self {
            issuer: issuer.to_owned(),
            agent: Mutex::new(build_agent(issuer, authorities)?),
            ca_files: authorities.to_vec(),
            state: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        })
    }

    /// The key that a token names, for the algorithm that it names.
    pub(super) async fn find(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Key, Refused> {
        let (known, is_fresh) = self.known(id, algorithm);
        if let (Some(key), true) = (&known, is_fresh) {
            return Ok(key.clone());
        }
        // Who has a key that will do does not wait for another who asks.
        let turn = match &known {
            Some(_) => self.asking.try_lock().ok(),
            None => Some(self.asking.lock().await),
        };
        if turn.is_some() && self.state.lock().asked.is_none_or(|asked| asked.elapsed() >= PAUSE) {
            // What went wrong is kept, and said below where it matters.
            let _ = self.ask_now().await;
        }
        drop(turn);
        if let (Some(key), _) = self.known(id, algorithm) {
            return Ok(key);
        }
        let state = self.state.lock();
        match &state.problem {
            Some(problem) => Err(Refused::Unavailable(problem.to_string())),
            None => Err(Refused::Token(format!(
                "the identity provider has no key {:?} for {}; its keys were last requested {} s ago",
                id.unwrap_or_default(),
                format!("{algorithm:?}").to_uppercase(),
                state.asked.map_or(0, |asked| asked.elapsed().as_secs())
            ))),
        }
    }

    fn known(&self, id: Option<&str>, algorithm: Algorithm) -> (Option<Key>, bool) {
        let state = self.state.lock();
        let age = state.had.map_or(Duration::MAX, |had| had.elapsed());
        if age > USABLE {
            return (None, false);
        }
        let mut fit = state.keys.iter().filter(|known| known.algorithms.contains(&algorithm));
        let found = match id {
            Some(id) => fit.find(|known| known.id.as_deref() == Some(id)),
            // Without a name there must be no choice.
            None => fit.next().filter(|_| fit.next().is_none()),
        };
        (found.map(|known| known.key.clone()), age < FRESH)
    }

    pub(super) async fn ask(&self) -> Result<usize, KeyFetchError> {
        let _turn = self.asking.lock().await;
        self.ask_now().await
    }

    /// With the turn to ask.
    async fn ask_now(&self) -> Result<usize, KeyFetchError> {
        if !self.ca_files.is_empty() {
            match build_agent(&self.issuer, &self.ca_files) {
                Ok(agent) => *self.agent.lock() = agent,
                Err(error) => tracing::warn!("[oidc]: {error}; the previous CA certificates stay in use"),
            }
        }
        let (agent, issuer) = (self.agent.lock().clone(), self.issuer.clone());
        let answer = tokio::task::spawn_blocking(move || ask(&agent, &issuer)).await.unwrap_or_else(|error| {
            Err(KeyFetchError::Unreachable { what: "keys", url: self.issuer.clone(), problem: error.to_string() })
        });
        let mut state = self.state.lock();
        let now = Instant::now();
        state.asked = Some(now);
        match answer {
            Ok(keys) => {
                let count = keys.len();
                state.keys = keys;
                state.had = Some(now);
                state.problem = None;
                Ok(count)
            }
            Err(error) => {
                tracing::warn!(%error, "OIDC authentication may fail until the signing keys can be fetched");
                state.problem = Some(error.clone());
                Err(error)
            }
        }
    }
}

fn build_agent(issuer: &str, ca_files: &[PathBuf]) -> Result<Agent, KeyFetchError> {
    let builder = match issuer.starts_with("https://") {
        true => sprag_http::secure(LIMIT, ca_files)?,
        // On this machine only: the configuration has refused others.
        false => sprag_http::plain(LIMIT),
    };
    Ok(builder.build())
}

/// Discovery, then the keys. Blocking.
fn ask(agent: &Agent, issuer: &str) -> Result<Vec<Known>, KeyFetchError> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let document = get(agent, "discovery document", &url)?;
    let wrong = |problem: String| KeyFetchError::Document { url: url.clone(), problem };
    // Else one tenant of a provider could speak for another.
    match document["issuer"].as_str() {
        Some(named) if named == issuer => {}
        named => {
            return Err(wrong(format!(
                "its issuer is {:?}, but `issuer` of [oidc] is {issuer:?}",
                named.unwrap_or_default()
            )));
        }
    }
    let Some(place) = document["jwks_uri"].as_str() else { return Err(wrong("it has no `jwks_uri`".to_owned())) };
    if issuer.starts_with("https://") && !place.starts_with("https://") {
        return Err(wrong("its `jwks_uri` is not an https URL".to_owned()));
    }
    let set = get(agent, "keys", place)?;
    let keys: Vec<Known> = set["keys"].as_array().into_iter().flatten().filter_map(read).collect();
    match keys.is_empty() {
        true => {
            Err(KeyFetchError::Document { url: place.to_owned(), problem: "it contains no signing key".to_owned() })
        }
        false => Ok(keys),
    }
}

fn get(agent: &Agent, what: &'static str, url: &str) -> Result<Value, KeyFetchError> {
    let failed = |problem: String| KeyFetchError::Unreachable { what, url: url.to_owned(), problem };
    let mut response = agent.get(url).call().map_err(|error| failed(error.to_string()))?;
    if response.status().as_u16() != 200 {
        return Err(failed(format!("HTTP status {}", response.status())));
    }
    let text = response.body_mut().with_config().limit(MOST_BYTES).read_to_string();
    let text = text.map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text)
        .map_err(|error| KeyFetchError::Document { url: url.to_owned(), problem: error.to_string() })
}

/// One key of a set. One that is for something else, or that nobody here understands, does not take the others with it.
fn read(key: &Value) -> Option<Known> {
    let text = |name: &str| key.get(name).and_then(Value::as_str);
    if text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let (of_key, mut algorithms) = match (text("kty")?, text("crv")) {
        ("RSA", _) => (Key::rsa(text("n")?, text("e")?)?, Algorithm::RSA.to_vec()),
        ("EC", Some("P-256")) => (Key::curve(text("x")?, text("y")?)?, vec![Algorithm::Es256]),
        ("EC", Some("P-384")) => (Key::curve(text("x")?, text("y")?)?, vec![Algorithm::Es384]),
        _ => return None,
    };
    if let Some(only) = key.get("alg") {
        algorithms
            .retain(|algorithm| serde_json::from_value(only.clone()).is_ok_and(|only: Algorithm| only == *algorithm));
    }
    (!algorithms.is_empty()).then(|| Known { id: text("kid").map(str::to_owned), algorithms, key: of_key })
}
