//! Requests to the service: signed, bounded in number and time, and sent again where the service asks for it.
//!
//! Every request of an inbox may be sent twice: a record that is there already is as good as a new one, and a deletion that finds nothing deletes
//! nothing. So what got no answer is sent again, too, within the call's time.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use sprag_sql::rotation::{Connector, Rotating, SettingsError};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use tracing::{debug, warn};
use ureq::http;

use super::{
    account::{Account, Credential},
    document::{Document, Key},
    fault::{Fault, is_failover},
    http::{Sent, agent, run},
    options::{OpenError, Options},
    signature,
};

/// Of the interface. Newer ones add what an inbox has no use for.
const VERSION: &str = "2018-12-31";
/// Tries of a request that got no answer, or one that says it may work again.
const MOST_TRIES: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Where the service says that there are too many requests and does not say how long to wait.
const PAUSE_WITHOUT_A_HINT: Duration = Duration::from_millis(100);
/// The log says at most this often that the service throttles.
const TOLD_EVERY: Duration = Duration::from_secs(60);
/// What is encoded in the path: the names may hold spaces and other letters.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b'<').add(b'>').add(b'`').add(b'{').add(b'}');

/// What a request is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum On {
    Account,
    Databases,
    #[cfg(feature = "test-server")]
    Database,
    Containers,
    Container,
    Ranges,
    Documents,
    Document(String),
}

#[derive(Debug, Clone)]
pub(crate) struct Request {
    method: http::Method,
    on: On,
    headers: Vec<(&'static str, String)>,
    body: Option<Vec<u8>>,
}

impl Request {
    pub(crate) fn get(on: On) -> Self {
        Self { method: http::Method::GET, on, headers: Vec::new(), body: None }
    }

    pub(crate) fn post(on: On, body: &impl Serialize) -> Result<Self, Fault> {
        let body = serde_json::to_vec(body).map_err(|error| Fault::Invalid(error.to_string()))?;
        let headers = vec![("content-type", "application/json".to_owned())];
        Ok(Self { method: http::Method::POST, on, headers, body: Some(body) })
    }

    pub(crate) fn read(key: &Key) -> Self {
        Self::get(On::Document(key.as_str().to_owned())).in_partition(key.as_str())
    }

    pub(crate) fn create(document: &Document) -> Result<Self, Fault> {
        Ok(Self::post(On::Documents, document)?.in_partition(&document.id))
    }

    /// Only what is still as it was found.
    pub(crate) fn delete(id: &str, etag: &str) -> Self {
        let request = Self { method: http::Method::DELETE, ..Self::get(On::Document(id.to_owned())) };
        request.with("if-match", etag.to_owned()).in_partition(id)
    }

    #[cfg(feature = "test-server")]
    pub(crate) fn drop_database() -> Self {
        Self { method: http::Method::DELETE, ..Self::get(On::Database) }
    }

    pub(crate) fn with(mut self, name: &'static str, value: String) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value));
        self
    }

    /// Ids here are hex: nothing in them has a meaning in JSON.
    fn in_partition(self, id: &str) -> Self {
        self.with("x-ms-documentdb-partitionkey", format!("[\"{id}\"]"))
    }
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    /// Zero where none is said.
    pub(crate) substatus: u32,
    pub(crate) continuation: Option<String>,
    retry_after: Option<Duration>,
    body: Vec<u8>,
}

impl Answer {
    fn of(received: http::Response<Vec<u8>>) -> Self {
        let text = |name: &str| received.headers().get(name).and_then(|it| it.to_str().ok()).map(str::to_owned);
        Self {
            status: received.status().as_u16(),
            substatus: text("x-ms-substatus").and_then(|text| text.trim().parse().ok()).unwrap_or(0),
            continuation: text("x-ms-continuation").filter(|text| !text.is_empty()),
            retry_after: text("x-ms-retry-after-ms").as_deref().map(hint),
            body: received.into_body(),
        }
    }

    pub(crate) fn refused(&self) -> Fault {
        // What the service says may hold names and statements; it is cut, and for the debug log only.
        let said = String::from_utf8_lossy(&self.body[..self.body.len().min(1_000)]).into_owned();
        debug!(status = self.status, substatus = self.substatus, said, "Cosmos DB rejected a request");
        Fault::Refused { status: self.status, substatus: self.substatus }
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        serde_json::from_slice(&self.body).map_err(|error| {
            debug!(%error, "cannot read a response from Cosmos DB");
            Fault::Unreadable("unexpected JSON".to_owned())
        })
    }
}

struct Login {
    agent: ureq::Agent,
    options: Options,
}

impl Connector for Login {
    fn rebuild(&self, url: Option<&str>) -> Result<Self, SettingsError> {
        let mut options = self.options.clone();
        if let Some(url) = url {
            options.account = Account::parse_with(url, options.account.tokens())?;
        }
        Ok(Self { agent: agent(&options)?, options })
    }

    fn target(&self) -> String {
        self.options.target()
    }

    fn ca_files(&self) -> &[PathBuf] {
        &self.options.extra_roots
    }
}

pub(crate) struct Client {
    login: Rotating<Login>,
    /// As at startup; `login` has the current credentials.
    options: Options,
    /// The write region after a failover. `None`: the configured endpoint.
    region: Mutex<Option<String>>,
    room: Arc<Semaphore>,
    throttled: AtomicU64,
    /// When the log has last said so, and of how many.
    told_throttled: Mutex<Option<(Instant, u64)>>,
}

/// What to do about an answer.
enum Next {
    Take(Answer),
    Again { pause: Duration, because: Fault },
}

impl Next {
    /// A failure that a rotated key or CA file could explain.
    fn login_failure(&self) -> Option<String> {
        match self {
            Self::Take(Answer { status: status @ (401 | 403), .. }) => {
                Some(format!("the account returned status {status}"))
            }
            Self::Again { because: Fault::NoAnswer(error), .. } => Some(error.clone()),
            _ => None,
        }
    }
}

impl Client {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        options.check()?;
        let login = Login { agent: agent(options)?, options: options.clone() };
        Ok(Self {
            login: Rotating::new(login, None, options.url_source.clone()),
            options: options.clone(),
            region: Mutex::default(),
            room: Arc::new(Semaphore::new(options.concurrency)),
            throttled: AtomicU64::new(0),
            told_throttled: Mutex::default(),
        })
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn throttled(&self) -> u64 {
        self.throttled.load(Ordering::Relaxed)
    }

    /// An answer that says something about the request: what is only not possible now was tried again.
    pub(crate) async fn call(&self, request: Request) -> Result<Answer, Fault> {
        let begun = Instant::now();
        let until = begun + self.options.time_limit;
        let mut tries = 0;
        let mut because = Fault::NoAnswer("the request timed out".to_owned());
        // What is still on its way when the time is over may be carried out, as after any lost answer.
        while let Ok(next) = timeout_at(until, self.attempt(&request, tries)).await {
            let pause = match next? {
                Next::Take(answer) => return Ok(answer),
                Next::Again { pause, because: now } => {
                    because = now;
                    pause
                }
            };
            // Being told to wait is no failed try: it is bounded by the time alone.
            tries += u32::from(!matches!(because, Fault::Throttled(_)));
            if tries >= MOST_TRIES || Instant::now() + pause > until {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        Err(match because {
            Fault::Throttled(_) => Fault::Throttled(begun.elapsed()),
            other => other,
        })
    }

    async fn attempt(&self, request: &Request, tries: u32) -> Result<Next, Fault> {
        let current = self.login.current();
        let next = self.send(&current.connector, request, tries).await?;
        match next {
            Next::Again { because: Fault::Refused { status, substatus }, .. } if is_failover(status, substatus) => {
                self.find_write_region(&current.connector).await?;
            }
            // The configured endpoint leads to a region that is up.
            Next::Again { because: Fault::NoAnswer(_) | Fault::Refused { status: 503, .. }, .. } => {
                *self.region.lock() = None
            }
            _ => {}
        }
        if next.login_failure().is_none() {
            return Ok(next);
        }
        let rotated = self.login.try_changed(&current, |new| async move {
            let next = self.send(&new.connector, request, tries).await.map_err(|fault| fault.to_string())?;
            next.login_failure().map_or(Ok(next), Err)
        });
        Ok(rotated.await.unwrap_or(next))
    }

    /// Rereads the account. If that fails, the caller's next attempt reports the failover again.
    async fn find_write_region(&self, login: &Login) -> Result<(), Fault> {
        if let Next::Take(answer @ Answer { status: 200, .. }) = self.send(login, &Request::get(On::Account), 0).await?
        {
            let account: serde_json::Value = answer.json()?;
            let endpoint = account["writableLocations"][0]["databaseAccountEndpoint"].as_str();
            let region = endpoint.and_then(|endpoint| login.options.account.region(endpoint));
            if std::mem::replace(&mut *self.region.lock(), region.clone()) != region {
                warn!(account = %self.options.account.base, region, "the Cosmos DB write region has changed");
            }
        }
        Ok(())
    }

    async fn send(&self, login: &Login, request: &Request, tries: u32) -> Result<Next, Fault> {
        let sent = self.signed(&login.options.account, request).await?;
        let closed = || Fault::NoAnswer("the host is stopping".to_owned());
        let permit = Arc::clone(&self.room).acquire_owned().await.map_err(|_| closed())?;
        let agent = login.agent.clone();
        let received = tokio::task::spawn_blocking(move || {
            let received = run(&agent, sent);
            drop(permit);
            received
        });
        let back_off = sprag_clock::Backoff::new(FIRST_PAUSE, FIRST_PAUSE * 16).delay(tries);
        Ok(match received.await.map_err(|_| closed())?.map(Answer::of) {
            Err(error) => Next::Again { pause: back_off, because: Fault::NoAnswer(error.to_string()) },
            Ok(Answer { status: 429, retry_after, .. }) => {
                self.note_throttled();
                Next::Again {
                    pause: retry_after.unwrap_or(PAUSE_WITHOUT_A_HINT),
                    because: Fault::Throttled(Duration::ZERO),
                }
            }
            Ok(answer) => {
                let pause = answer.retry_after.unwrap_or(back_off);
                // Timed out there, moving, changed by others at this moment, not available.
                match answer.status {
                    // A partition key range that was split never returns; the query reloads the ranges.
                    410 if request.headers.iter().any(|(name, _)| *name == RANGE_ID) && answer.substatus != 0 => {
                        Next::Take(answer)
                    }
                    status if is_failover(status, answer.substatus) => Next::Again { pause, because: answer.refused() },
                    408 | 410 | 449 | 502 | 503 | 504 => Next::Again { pause, because: answer.refused() },
                    _ => Next::Take(answer),
                }
            }
        })
    }

    fn note_throttled(&self) {
        let count = self.throttled.fetch_add(1, Ordering::Relaxed) + 1;
        let mut told = self.told_throttled.lock();
        if told.is_none_or(|(at, _)| at.elapsed() >= TOLD_EVERY) {
            let more = count.saturating_sub(told.map_or(0, |(_, before)| before));
            let container = &self.options.container;
            warn!(%container, requests = more, "Cosmos DB is throttling requests (429), which delays messages; raise the container's throughput");
            *told = Some((Instant::now(), count));
        }
    }

    async fn signed(&self, account: &Account, request: &Request) -> Result<Sent, Fault> {
        let (kind, link, path) = self.named(&request.on);
        // The service rejects a request whose date is far from its own.
        let date = signature::date(sprag_clock::now());
        let authorization = match &account.credential {
            Credential::Key(key) => signature::with_key(key, request.method.as_str(), kind, &link, &date),
            Credential::Tokens(tokens) => {
                let token = tokens.token(&account.scope()).await.map_err(Fault::NoToken)?;
                signature::with_token(&token)
            }
        };
        let mut headers = request.headers.clone();
        headers.extend([
            ("authorization", authorization),
            ("x-ms-date", date),
            ("x-ms-version", VERSION.to_owned()),
            ("accept", "application/json".to_owned()),
        ]);
        let path = utf8_percent_encode(&path, ENCODED);
        let region = self.region.lock().clone().filter(|_| request.on != On::Account);
        // The library's error could repeat what it does not take.
        let uri = format!("{}{path}", region.as_ref().unwrap_or(&self.options.account.base)).parse();
        let uri = uri.map_err(|_| Fault::Invalid("cannot build the document's URL".to_owned()))?;
        Ok(Sent { method: request.method.clone(), uri, headers, body: request.body.clone() })
    }

    /// The kind of resource and the link, as they are signed, and the path.
    fn named(&self, on: &On) -> (&'static str, String, String) {
        let Options { database, container, .. } = &self.options;
        let of_database = format!("dbs/{database}");
        let of_container = format!("{of_database}/colls/{container}");
        match on {
            On::Account => ("", String::new(), "/".to_owned()),
            On::Databases => ("dbs", String::new(), "/dbs".to_owned()),
            #[cfg(feature = "test-server")]
            On::Database => ("dbs", of_database.clone(), format!("/{of_database}")),
            On::Containers => ("colls", of_database.clone(), format!("/{of_database}/colls")),
            On::Container => ("colls", of_container.clone(), format!("/{of_container}")),
            On::Ranges => ("pkranges", of_container.clone(), format!("/{of_container}/pkranges")),
            On::Documents => ("docs", of_container.clone(), format!("/{of_container}/docs")),
            On::Document(id) => ("docs", format!("{of_container}/docs/{id}"), format!("/{of_container}/docs/{id}")),
        }
    }
}

pub(crate) const RANGE_ID: &str = "x-ms-documentdb-partitionkeyrangeid";

/// How long the service asks to wait. Some of its answers have a fraction.
fn hint(text: &str) -> Duration {
    let millis = text.trim().parse::<f64>().ok().filter(|it| (0.0..=3_600_000.0).contains(it));
    millis.map_or(PAUSE_WITHOUT_A_HINT, |it| Duration::from_secs_f64(it / 1_000.0))
}
