//! Receives a client's events, and explains its errors.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicPtr, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rdkafka::{
    ClientContext,
    bindings::rd_kafka_t,
    client::OAuthToken,
    config::RDKafkaLogLevel,
    consumer::ConsumerContext,
    error::{KafkaError, RDKafkaErrorCode as Code},
    metadata::Metadata,
};
use sprag_kafka::{Error, client::Permission};
use tracing::debug;

use super::{
    advice, oauth,
    throttle::{self, Throttle},
};
use crate::options::{ClusterOptions, Sasl};

/// librdkafka reports a lasting failure again every 30 s.
const REASON_VALID: Duration = Duration::from_secs(40);

/// A request that cannot connect only times out. The reason arrives as an event, which is kept here.
#[derive(Clone)]
pub(super) struct Context {
    options: Arc<ClusterOptions>,
    topic_permission: fn(String) -> Permission,
    last_failure: Arc<Mutex<Option<(Instant, Code, String)>>>,
    /// The addresses in the last metadata that are not among the configured ones.
    advertised: Arc<Mutex<Vec<String>>>,
    throttle: Arc<Mutex<Throttle>>,
    /// The client that calls this context.
    native: Arc<OnceLock<AtomicPtr<rd_kafka_t>>>,
}

impl Context {
    pub(super) fn new(options: &Arc<ClusterOptions>, topic_permission: fn(String) -> Permission) -> Self {
        Self {
            options: Arc::clone(options),
            topic_permission,
            last_failure: Arc::default(),
            advertised: Arc::default(),
            throttle: Arc::default(),
            native: Arc::default(),
        }
    }

    pub(super) fn attach(&self, client: *mut rd_kafka_t) {
        self.native.get_or_init(|| AtomicPtr::new(client));
        throttle::watch(client, &self.throttle);
    }

    /// A broker has responded, which ends its failure. Another broker's is kept, because it is not soon reported again.
    pub(super) fn record_metadata(&self, metadata: &Metadata) {
        let addresses = metadata.brokers().iter().map(|broker| format!("{}:{}", broker.host(), broker.port()));
        let mut advertised = Vec::from_iter(addresses.filter(|address| !self.options.brokers.contains(address)));
        advertised.sort();
        let is_from_bootstrap = metadata.orig_broker_id() < 0;
        self.last_failure
            .lock()
            .take_if(|(.., reason)| !is_from_bootstrap || !advertised.iter().any(|it| reason.contains(it.as_str())));
        *self.advertised.lock() = advertised;
    }

    pub(super) fn throttled_until(&self) -> Option<Instant> {
        self.throttle.lock().until
    }

    pub(super) fn explain_denial(&self, permission: &Permission) -> Error {
        let (kind, operation) = match permission {
            Permission::ReadTopic(_) => ("topic", "Read"),
            Permission::WriteTopic(_) => ("topic", "Write"),
            Permission::ReadGroup(_) => ("the consumer group", "Read"),
        };
        let mut text =
            format!("{kind} {:?}; grant {operation} and Describe on it to {}", permission.resource(), self.user());
        if matches!(permission, Permission::ReadGroup(_)) {
            text += ", or set the source's `group` to a name that its ACLs cover";
        }
        Error::Denied(text)
    }

    fn user(&self) -> String {
        match &self.options.sasl {
            Some(Sasl::Password { username, .. }) => format!("the user {username:?}"),
            Some(_) => "the token's user".to_owned(),
            None if self.options.tls.as_ref().is_some_and(|tls| tls.identity.is_some()) => {
                "the client certificate's user".to_owned()
            }
            None => "the user ANONYMOUS".to_owned(),
        }
    }

    /// The text of the last failure event, if it had this code.
    pub(super) fn reason_for(&self, code: Code) -> Option<String> {
        self.last_failure.lock().as_ref().filter(|(_, last, _)| *last == code).map(|(.., reason)| reason.clone())
    }

    pub(super) fn explain(&self, error: &KafkaError, topic: &str) -> Error {
        match error.rdkafka_error_code() {
            Some(code) => self.explain_code(code, topic),
            None => Error::Refused(error.to_string()),
        }
    }

    pub(super) fn explain_code(&self, code: Code, topic: &str) -> Error {
        match code {
            Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownTopicId => {
                Error::MissingTopic(topic.into())
            }
            Code::TopicAuthorizationFailed => self.explain_denial(&(self.topic_permission)(topic.to_owned())),
            // A user who may write to no topic at all gets no producer id.
            Code::ClusterAuthorizationFailed => Error::Denied(format!(
                "idempotent writes; grant Write on topic {topic:?} to {}, and before Kafka 2.8 also IdempotentWrite on \
                 the cluster",
                self.user()
            )),
            // Event Hubs throttles with the first.
            Code::PolicyViolation | Code::ThrottlingQuotaExceeded => {
                Error::Delayed(format!("topic {topic:?} is throttled: {code}"))
            }
            Code::PurgeQueue => Error::Delayed("the record was still queued when its producer stopped".to_owned()),
            Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat => Error::Refused(format!(
                "topic {topic:?} does not support this `compression`, or idempotent writes: {code}"
            )),
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => {
                Error::Refused(format!("the record exceeds `max.message.bytes` of topic {topic:?}"))
            }
            Code::InvalidRecord => Error::Refused(format!(
                "topic {topic:?} refuses the record; a compacted topic needs a session as its key"
            )),
            Code::InvalidTopic | Code::BadCompression | Code::BadMessage | Code::InvalidTimestamp => {
                Error::Refused(format!("topic {topic:?}: {code}"))
            }
            _ => self.connection_failure(code),
        }
    }

    fn connection_failure(&self, code: Code) -> Error {
        let failure = self.last_failure.lock().clone();
        let advertised = self.advertised.lock().join(", ");
        let reason = match failure.filter(|(at, ..)| is_recent(*at)) {
            Some((_, cause, reason)) if is_login_failure(cause) => return Error::LoginRefused(reason),
            Some((_, Code::BrokerTransportFailure | Code::Resolve, reason)) => reason,
            _ => format!("{} ({})", self.options.brokers.join(", "), describe(code)),
        };
        if advertised.is_empty() {
            return Error::Unreachable(reason);
        }
        Error::Unreachable(format!(
            "{reason}; the cluster directs clients to {advertised}, so check that this host can connect there, or \
             correct the brokers' `advertised.listeners`"
        ))
    }

    fn record_failure(&self, code: Code, reason: String) {
        let mut last = self.last_failure.lock();
        // A broker closes the connection after it has refused a login.
        let is_consequence = code == Code::BrokerTransportFailure
            && last.as_ref().is_some_and(|(at, cause, _)| is_login_failure(*cause) && is_recent(*at));
        if !is_consequence {
            *last = Some((sprag_clock::real::instant(), code, reason));
        }
    }
}

fn is_recent(at: Instant) -> bool {
    sprag_clock::real::instant() - at < REASON_VALID
}

fn is_login_failure(code: Code) -> bool {
    matches!(code, Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL)
}

fn describe(code: Code) -> String {
    match code {
        Code::OperationTimedOut | Code::MessageTimedOut | Code::BrokerTransportFailure => "no response".to_owned(),
        other => other.to_string(),
    }
}

impl ClientContext for Context {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        debug!(facility, "librdkafka: {message}");
        // At these levels, a closed connection has no error event.
        if facility == "FAIL"
            && matches!(level, RDKafkaLogLevel::Warning | RDKafkaLogLevel::Info)
            && let Some(reason) = advice::for_connection(message, &self.options)
        {
            self.record_failure(Code::BrokerTransportFailure, reason);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        debug!(%error, "librdkafka: {reason}");
        // The first only sums up other failures, and the second is no failure.
        let Some(code) =
            error.rdkafka_error_code().filter(|it| !matches!(it, Code::AllBrokersDown | Code::PartitionEOF))
        else {
            return;
        };
        // In TLS 1.3, a client certificate is refused after the handshake, which counts as a failure of the transport.
        let code = if reason.contains("SSL alert number") { Code::SSL } else { code };
        let advised = advice::for_connection(reason, &self.options);
        self.record_failure(code, advised.unwrap_or_else(|| advice::without_duration(reason).to_owned()));
    }

    #[allow(unsafe_code, reason = "calls into librdkafka")]
    fn generate_oauth_token(&self, _config: Option<&str>) -> Result<OAuthToken, Box<dyn std::error::Error>> {
        let token = oauth::fetch_token(&self.options)?;
        if self.options.sasl_extensions.is_empty() {
            return Ok(token);
        }
        // SAFETY: the attached client is the caller. A producer's thread can get here before it is attached.
        unsafe { oauth::set_token(self.native.wait().load(Relaxed), token, &self.options.sasl_extensions)? };
        // A returned token would replace that one. librdkafka ignores a failure without a text.
        Err("".into())
    }
}

impl ConsumerContext for Context {}
