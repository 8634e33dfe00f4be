//! `[[webhook]]`: who is told what happens (`sprag_hooks`).

use std::{collections::BTreeSet, ops::Range, path::PathBuf, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_hooks::{Address, Secret};
use sprag_worker::signal::Lifecycle;

use super::{
    Config,
    keys::{Kind, Section, key, optional, required},
    names::missing_section,
    nearest,
    parse::{DECLARED, count},
    read::{self, Source, Table},
    units,
};

pub(crate) static WEBHOOK: Section = Section {
    doc: "Send notifications to a URL, queue or topic (docs/webhooks.md).",
    keys: &[
        required("name", Kind::Name, "\"alerts\"", "Name shown in logs, /readyz and metrics."),
        optional(
            "url",
            Kind::Text,
            "\"https://alerts.example.com/sprag\"",
            "URL to post to. Use `env:NAME` or `file:PATH` if it contains a secret.",
        ),
        optional(
            "secret",
            Kind::Secret,
            "\"env:SPRAG_WEBHOOK_SECRET\"",
            "Signing secret: `whsec_` followed by 24 to 64 bytes in base64. Required with `url`.",
        ),
        optional(
            "secondary",
            Kind::Secret,
            "\"env:SPRAG_OLD_WEBHOOK_SECRET\"",
            "A second signing secret, for rotation.",
        ),
        optional(
            "queue",
            Kind::Name,
            "\"operations\"",
            "Queue or topic that receives the notifications, instead of `url`.",
        ),
        optional(
            "transport",
            Kind::Name,
            "\"prod\"",
            "The NAME of a [servicebus.NAME] that has `queue`. Default: the embedded broker.",
        ),
        key(
            "signals",
            Kind::Texts,
            "[\"dead_lettered\", \"session_blocked\", \"circuit_changed\"]",
            "Signals to send: received, completed, failed, dead_lettered, session_blocked, duplicate_detected, \
             circuit_changed, handler_reloaded.",
        ),
        optional("endpoints", Kind::Names, "[\"billing\"]", "Only notify about these endpoints. Default: all."),
        key(
            "texts",
            Kind::Bool,
            "true",
            "Include handlers' error messages and reasons, which may quote message content.",
        ),
        key("timeout", Kind::Duration("100ms", "1m"), "\"10s\"", "Request timeout."),
        key(
            "attempts",
            Kind::Count(1, 1_000),
            "12",
            "Attempts before a notification is dropped, with backoff from 0.5s to 1m. Later notifications wait.",
        ),
        key(
            "capacity",
            Kind::Count(1, 1_000_000),
            "1000",
            "Maximum queued notifications. Further ones are dropped and counted.",
        ),
        optional(
            "ca_files",
            Kind::Texts,
            "[\"ca.pem\"]",
            "PEM files with CA certificates to trust in addition to the system's.",
        ),
    ],
    later: &[],
};

#[derive(Debug, Clone)]
pub(crate) struct Webhook {
    pub name: String,
    pub signals: BTreeSet<Lifecycle>,
    /// None: all.
    pub endpoints: Option<BTreeSet<EndpointName>>,
    pub texts: bool,
    pub attempts: u32,
    pub capacity: usize,
    pub to: WebhookTo,
}

#[derive(Debug, Clone)]
pub(crate) enum WebhookTo {
    Web {
        address: Address,
        secrets: Vec<Secret>,
        timeout: Duration,
        authorities: Vec<PathBuf>,
    },
    /// `transport`: None is the embedded engine.
    Entity {
        transport: Option<String>,
        entity: EntityName,
    },
}

/// Where the names of a webhook stand.
pub(super) struct Place {
    name: (String, Option<Range<usize>>),
    endpoints: Vec<(String, Range<usize>)>,
    transport: Option<(String, Option<Range<usize>>)>,
}

/// Also what it names, to be looked up when everything is read; its queue goes with what else is sent to.
pub(super) fn read_webhook(
    table: &Table<'_, '_>,
    publish: &mut Vec<(EntityName, Range<usize>)>,
) -> (Option<Webhook>, Option<Place>) {
    let Some(name) = table.text("name") else { return (None, None) };
    let (endpoints, signals) = (table.texts("endpoints"), table.texts("signals"));
    for (key, names) in [("endpoints", &endpoints), ("signals", &signals)] {
        if names.as_ref().is_some_and(Vec::is_empty) {
            let text = format!("`{key}` of webhook {name:?} is empty; add an entry or remove the key");
            table.source.found(table.span_of(key), read::BAD_VALUE, text);
        }
    }
    let transport = table.text("transport");
    let place = Place {
        name: (name.clone(), table.span_of("name")),
        endpoints: endpoints.clone().unwrap_or_default(),
        transport: transport.clone().map(|transport| (transport, table.span_of("transport"))),
    };
    let foreign = |keys: &[&str], with: &str| {
        for key in keys.iter().filter(|key| table.has(key)) {
            let text = format!("`{key}` of webhook {name:?} requires `{with}`");
            table.source.found(table.span_of(key), read::BAD_VALUE, text);
        }
    };
    let to = match (table.has("url"), table.has("queue")) {
        (true, false) => {
            foreign(&["transport"], "queue");
            read_web(table, &name)
        }
        (false, true) => {
            foreign(&["secret", "secondary", "timeout", "ca_files"], "url");
            table.text("queue").map(|queue| {
                let entity = EntityName::from(queue);
                if let (None, Some(span)) = (&transport, table.span_of("queue")) {
                    publish.push((entity.clone(), span));
                }
                WebhookTo::Entity { transport, entity }
            })
        }
        _ => {
            let text = format!("webhook {name:?} needs either `url` or `queue`");
            table.source.found(table.span(), read::MISSING, text);
            None
        }
    };
    let webhook = to.map(|to| Webhook {
        signals: signals.map_or_else(|| USUAL.into(), |names| read_signals(table.source, names)),
        endpoints: endpoints.map(|names| names.into_iter().map(|(name, _)| name.into()).collect()),
        texts: table.boolean("texts").expect(DECLARED),
        attempts: count(table, "attempts"),
        capacity: count(table, "capacity") as usize,
        name,
        to,
    });
    (webhook, Some(place))
}

fn read_web(table: &Table<'_, '_>, name: &str) -> Option<WebhookTo> {
    let base = table.source.base;
    let found = |key: &str, code, problem: &str| {
        let text = format!("`{key}` of webhook {name:?}: {problem}");
        table.source.found(table.span_of(key), code, text);
    };
    let url = match table.text("url").map(|url| units::reference(&url, base).unwrap_or(Ok(url)))? {
        Ok(url) => url,
        Err(problem) => {
            found("url", read::SECRET, &problem);
            return None;
        }
    };
    let address = Address::parse(&url).map_err(|problem| found("url", read::BAD_VALUE, problem)).ok();
    if !table.has("secret") {
        let text = format!(
            "webhook {name:?} has no `secret` to sign requests with; add secret = \"env:SPRAG_WEBHOOK_SECRET\""
        );
        table.source.found(table.span(), read::MISSING, text);
    }
    let secrets: Vec<Secret> = ["secret", "secondary"]
        .into_iter()
        .filter_map(|key| {
            let secret = table.secret(key)?;
            Secret::parse(&secret).map_err(|problem| found(key, read::SECRET, &problem)).ok()
        })
        .collect();
    let authorities = table.texts("ca_files").unwrap_or_default();
    Some(WebhookTo::Web {
        address: address?,
        secrets,
        timeout: table.duration("timeout").expect(DECLARED),
        authorities: authorities.into_iter().map(|(file, _)| base.join(file)).collect(),
    })
}

/// What tells that somebody is needed, unless other signals are named.
const USUAL: [Lifecycle; 3] = [Lifecycle::DeadLettered, Lifecycle::SessionBlocked, Lifecycle::CircuitChanged];

fn read_signals(source: &Source<'_>, names: Vec<(String, Range<usize>)>) -> BTreeSet<Lifecycle> {
    let known = Lifecycle::ALL.map(Lifecycle::name);
    let signal = |(name, span): (String, Range<usize>)| {
        let signal = Lifecycle::from_name(&name);
        if signal.is_none() {
            let advice = nearest(&name, known.into_iter())
                .map_or_else(|| format!("there are {}", known.join(", ")), |near| format!("did you mean {near:?}?"));
            source.found(Some(span), read::BAD_VALUE, format!("there is no signal {name:?}; {advice}"));
        }
        signal
    };
    names.into_iter().filter_map(signal).collect()
}

/// Names that are there twice, and names that stand for nothing.
pub(super) fn check_webhooks(source: &Source<'_>, config: &Config, places: &[Place]) {
    for (index, Place { name: (name, span), endpoints, transport }) in places.iter().enumerate() {
        if places[..index].iter().any(|other| other.name.0 == *name) {
            source.found(span.clone(), read::TWICE, format!("there are two webhooks named {name:?}"));
        }
        for (endpoint, span) in endpoints {
            let mut known = config.endpoints.iter().map(|endpoint| endpoint.name.as_str());
            if !known.clone().any(|known| known == endpoint) {
                let advice = nearest(endpoint, known.by_ref())
                    .map(|near| format!("; did you mean {near:?}?"))
                    .unwrap_or_default();
                source.found(
                    Some(span.clone()),
                    read::UNKNOWN_NAME,
                    format!("there is no endpoint {endpoint:?}{advice}"),
                );
            }
        }
        if let Some((transport, span)) = transport {
            let known = config.servicebus.keys().map(String::as_str);
            let example = "connection = \"env:SERVICEBUS_CONNECTION\"";
            missing_section(source, span.clone(), "servicebus", transport, known, example);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{super::parse::parse, *};

    fn text(webhook: &str) -> String {
        format!(
            "[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = {{ queue = \"q\" }}\n[[webhook]]\nname = \"w\"\n{webhook}\n"
        )
    }

    /// A folder with a secret that signs.
    fn folder() -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("secret"), "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD\n").expect("written");
        std::fs::write(folder.path().join("weak"), "hunter2").expect("written");
        std::fs::write(folder.path().join("url"), "https://alerts.example.com/t0ken\n").expect("written");
        folder
    }

    #[test]
    fn webhooks_are_read() {
        let folder = folder();
        let read = |written: &str| {
            let mut config =
                parse(&text(written), folder.path()).unwrap_or_else(|wrong| panic!("{written}: {wrong:?}"));
            config.webhooks.remove(0)
        };
        let usual = read("url = \"file:url\"\nsecret = \"file:secret\"");
        assert_eq!(usual.signals, USUAL.into());
        assert_eq!((usual.endpoints, usual.texts, usual.attempts, usual.capacity), (None, true, 12, 1_000));
        assert!(matches!(&usual.to, WebhookTo::Web { address, secrets, timeout, .. }
                if address.to_string() == "https://alerts.example.com" && secrets.len() == 1 && timeout.as_secs() == 10));
        assert!(!format!("{:?}", usual.to).contains("t0ken"), "{:?}", usual.to);
        let queue = read("queue = \"q\"\nendpoints = [\"e\"]\nsignals = [\"received\"]");
        assert_eq!(queue.signals, [Lifecycle::Received].into());
        assert_eq!(queue.endpoints, Some(["e".into()].into()));
        assert!(matches!(&queue.to, WebhookTo::Entity { transport: None, entity } if entity.as_str() == "q"));
    }

    #[test]
    fn the_usual_signals_are_those_of_the_key_table() {
        let declared = WEBHOOK.keys.iter().find(|key| key.name == "signals").expect("declared").default;
        let names: Vec<&str> = USUAL.into_iter().map(Lifecycle::name).collect();
        assert_eq!(declared, format!("{names:?}"));
    }

    #[test]
    fn what_is_wrong_is_told() {
        let folder = folder();
        for (written, problem) in [
            ("", "needs either `url` or `queue`"),
            ("url = \"https://a/\"\nqueue = \"q\"", "needs either `url` or `queue`"),
            ("url = \"https://a/\"", "has no `secret`"),
            ("url = \"https://a/\"\nsecret = \"whsec_x\"", "inline secrets are not allowed"),
            ("url = \"https://a/\"\nsecret = \"file:weak\"", "24 to 64 bytes"),
            ("url = \"a/b\"\nsecret = \"file:secret\"", "not an address"),
            ("url = \"https://me:pw@a/\"\nsecret = \"file:secret\"", "name or password"),
            ("url = \"env:SPRAG_NO_SUCH\"\nsecret = \"file:secret\"", "is not set"),
            ("queue = \"q\"\nsecret = \"file:secret\"", "requires `url`"),
            ("queue = \"qq\"", "there is no queue \"qq\"; did you mean \"q\"?"),
            ("queue = \"x\"\ntransport = \"prod\"", "there is no [servicebus.prod]"),
            ("queue = \"q\"\nsignals = [\"fialed\"]", "did you mean \"failed\"?"),
            ("queue = \"q\"\nsignals = []", "is empty"),
            ("queue = \"q\"\nendpoints = [\"f\"]", "there is no endpoint \"f\""),
            ("queue = \"q\"\n[[webhook]]\nname = \"w\"\nqueue = \"q\"", "two webhooks named \"w\""),
        ] {
            let findings = parse(&text(written), folder.path()).expect_err(written);
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
            assert!(!format!("{findings:?}").contains("hunter2"), "{findings:?}");
        }
        assert!(parse(&text("queue = \"q\""), Path::new(".")).is_ok());
    }
}
