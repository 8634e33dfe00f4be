//! Where telemetry goes, and what of it: as the configuration says; where it is silent, as the standard variables of OpenTelemetry say; else by default.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc, time::Duration};

use opentelemetry::{Key, KeyValue};
use opentelemetry_sdk::{Resource, trace::Sampler};
use percent_encoding::percent_decode_str;
use sprag_core::ids::{EndpointName, EntityName};
use ureq::http::{HeaderName, HeaderValue, Uri};

/// An invalid export setting.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Wrong(pub(crate) String);

/// The collector that the configuration names.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Collector {
    /// The environment decides.
    #[default]
    Unsaid,
    /// None, whatever the environment says.
    Off,
    /// Its base address, as [`check_url`] takes it.
    At(String),
}

/// What the configuration says. No `Debug`: headers are secrets.
#[derive(Clone)]
pub struct Settings {
    pub collector: Collector,
    pub headers: Vec<(String, String)>,
    pub service_name: Option<String>,
    pub resource: Vec<(String, String)>,
    pub traces: bool,
    pub metrics: bool,
    /// The share of traces that begin here and are kept. Whoever began a trace elsewhere has decided already.
    pub sample: Option<f64>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub authorities: Vec<PathBuf>,
    /// Endpoints that read from Service Bus, and from where; the others read from the embedded engine.
    pub on_servicebus: BTreeMap<EndpointName, Arc<Server>>,
    /// The entity that each endpoint reads from.
    pub sources: BTreeMap<EndpointName, EntityName>,
    /// Endpoints whose published messages wait in an outbox.
    pub with_outbox: Vec<EndpointName>,
}

/// Where a broker listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub address: String,
    pub port: u16,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            collector: Collector::Unsaid,
            headers: Vec::new(),
            service_name: None,
            resource: Vec::new(),
            traces: true,
            metrics: true,
            sample: None,
            interval: None,
            timeout: None,
            authorities: Vec::new(),
            on_servicebus: BTreeMap::new(),
            sources: BTreeMap::new(),
            with_outbox: Vec::new(),
        }
    }
}

impl Settings {
    /// What an endpoint reads from.
    pub(super) fn broker(&self, endpoint: &str) -> Broker {
        let server = self.on_servicebus.get(endpoint).cloned();
        Broker { system: if server.is_some() { "servicebus" } else { "sprag" }, server }
    }
}

/// An entity as the conventions name it: a queue, or a topic and its subscription.
pub(super) fn destination(entity: &EntityName) -> (&str, Option<&str>) {
    match entity.as_str().split_once('/') {
        Some((topic, subscription)) => (topic, Some(subscription)),
        None => (entity.as_str(), None),
    }
}

/// A messaging system, as the conventions describe it.
#[derive(Debug, Clone)]
pub(super) struct Broker {
    pub(super) system: &'static str,
    /// None: it is in this process.
    pub(super) server: Option<Arc<Server>>,
}

/// Where one kind of telemetry goes. No `Debug`: headers are secrets.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) url: String,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

impl Target {
    pub(super) fn is_secure(&self) -> bool {
        self.url.starts_with("https:")
    }
}

impl fmt::Display for Target {
    /// Without its query, which may hold a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.split('?').next().unwrap_or_default())
    }
}

/// What is done.
pub(super) struct Found {
    pub(super) traces: Option<Target>,
    pub(super) metrics: Option<Target>,
    pub(super) sampler: Sampler,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    pub(super) authorities: Vec<PathBuf>,
}

/// Whether this can be the address of a collector.
pub fn check_url(text: &str) -> Result<(), String> {
    let uri: Uri = text.parse().map_err(|_| format!("{text:?} is not an address such as \"http://127.0.0.1:4318\""))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
        return Err(format!("{text:?} is not an address such as \"http://127.0.0.1:4318\""));
    }
    if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err("the URL must not contain a password; use `headers`".to_owned());
    }
    Ok(())
}

/// Whether HTTP takes this header. The error does not repeat its value.
pub fn check_header(name: &str, value: &str) -> Result<(), String> {
    header(name, value).map(|_| ())
}

fn header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), String> {
    let parsed_name = name.parse().map_err(|_| format!("{name:?} is not the name of a header"))?;
    let value =
        value.parse().map_err(|_| format!("the value of header {name:?} has characters that HTTP does not allow"))?;
    Ok((parsed_name, value))
}

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Also what is wrong in the environment and was passed over: that is how its variables are meant.
pub(super) fn find(settings: &Settings, environment: Environment<'_>) -> Result<(Found, Vec<String>), Wrong> {
    let mut warnings = Vec::new();
    let variable = |name: &str| environment(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
    let mut target = |wanted: bool, signal: &str, path: &str| {
        let exporter = variable(&format!("OTEL_{signal}_EXPORTER"));
        let url = match &settings.collector {
            _ if !wanted => return None,
            Collector::Off => return None,
            Collector::At(base) => below(base, path),
            Collector::Unsaid if variable("OTEL_SDK_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) => {
                return None;
            }
            Collector::Unsaid if exporter.as_ref().is_some_and(|it| !it.split(',').any(|one| one.trim() == "otlp")) => {
                return None;
            }
            Collector::Unsaid => {
                let whole = format!("OTEL_EXPORTER_OTLP_{signal}_ENDPOINT");
                let url = variable(&whole).map(|url| (whole, url)).or_else(|| {
                    let name = "OTEL_EXPORTER_OTLP_ENDPOINT";
                    variable(name).map(|base| (name.to_owned(), below(&base, path)))
                });
                let (name, url) = url?;
                if let Err(why) = check_url(&url) {
                    warnings.push(format!("{name}: {why}; this export is disabled"));
                    return None;
                }
                url
            }
        };
        let protocol = variable(&format!("OTEL_EXPORTER_OTLP_{signal}_PROTOCOL"))
            .or_else(|| variable("OTEL_EXPORTER_OTLP_PROTOCOL"))
            .filter(|protocol| settings.collector == Collector::Unsaid && protocol != "http/protobuf");
        if let Some(protocol) = protocol {
            warnings.push(format!(
                "OTEL_EXPORTER_OTLP_PROTOCOL is {protocol:?}; only http/protobuf is supported and is sent to {url} (a collector listens for it on port 4318)"
            ));
        }
        let headers = match settings.headers.is_empty() {
            false => settings.headers.clone(),
            true => variable(&format!("OTEL_EXPORTER_OTLP_{signal}_HEADERS"))
                .or_else(|| variable("OTEL_EXPORTER_OTLP_HEADERS"))
                .map(|text| pairs(&text))
                .unwrap_or_default(),
        };
        let mut taken = Vec::new();
        for (name, value) in headers {
            match header(&name, &value) {
                Ok(header) => taken.push(header),
                Err(why) => warnings.push(format!("a header for the collector is left out: {why}")),
            }
        }
        Some(Target { url, headers: taken })
    };
    let traces = target(settings.traces, "TRACES", "v1/traces");
    let metrics = target(settings.metrics, "METRICS", "v1/metrics");
    let mut millis = |said: Option<Duration>, name: &str, otherwise: Duration| {
        let Some(text) = said.is_none().then(|| variable(name)).flatten() else { return said.unwrap_or(otherwise) };
        match text.parse().ok().filter(|millis| *millis > 0) {
            Some(millis) => Duration::from_millis(millis),
            None => {
                warnings.push(format!("{name}: {text:?} is not a number of milliseconds; using {otherwise:?}"));
                otherwise
            }
        }
    };
    let interval = millis(settings.interval, "OTEL_METRIC_EXPORT_INTERVAL", Duration::from_secs(60));
    let timeout = millis(settings.timeout, "OTEL_EXPORTER_OTLP_TIMEOUT", Duration::from_secs(10));
    let sampler = match settings.sample {
        Some(share) => Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share))),
        None => sampler(variable("OTEL_TRACES_SAMPLER"), variable("OTEL_TRACES_SAMPLER_ARG"), &mut warnings),
    };
    let mut authorities = settings.authorities.clone();
    authorities.extend(variable("OTEL_EXPORTER_OTLP_CERTIFICATE").map(PathBuf::from));
    Ok((Found { traces, metrics, sampler, interval, timeout, authorities }, warnings))
}

fn below(base: &str, path: &str) -> String {
    format!("{}/{path}", base.trim_end_matches('/'))
}

/// `key=value,key=value`, with values as in a URL.
fn pairs(text: &str) -> Vec<(String, String)> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    text.split(',').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (decoded(key), decoded(value))).collect()
}

fn sampler(name: Option<String>, share: Option<String>, warnings: &mut Vec<String>) -> Sampler {
    let all = || Sampler::ParentBased(Box::new(Sampler::AlwaysOn));
    let Some(name) = name else { return all() };
    let mut share = || {
        let Some(text) = &share else { return 1.0 };
        text.parse().ok().filter(|share| (0.0..=1.0).contains(share)).unwrap_or_else(|| {
            warnings
                .push(format!("OTEL_TRACES_SAMPLER_ARG: {text:?} is not a number from 0 to 1; all traces are kept"));
            1.0
        })
    };
    match name.as_str() {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => Sampler::TraceIdRatioBased(share()),
        "parentbased_always_on" => all(),
        "parentbased_always_off" => Sampler::ParentBased(Box::new(Sampler::AlwaysOff)),
        "parentbased_traceidratio" => Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share()))),
        other => {
            warnings.push(format!("OTEL_TRACES_SAMPLER: {other:?} is not supported; all traces are kept"));
            all()
        }
    }
}

/// Who the telemetry is about. What the configuration says wins over `OTEL_RESOURCE_ATTRIBUTES` and `OTEL_SERVICE_NAME`, which the SDK reads.
pub(super) fn resource(settings: &Settings, version: &'static str) -> Resource {
    const NAME: Key = Key::from_static_str("service.name");
    const INSTANCE: Key = Key::from_static_str("service.instance.id");
    let environment = Resource::builder().build();
    let mut attributes = vec![KeyValue::new("service.version", version)];
    // The SDK's word for a name that nobody gave.
    if environment.get(&NAME).is_none_or(|name| name.as_str().starts_with("unknown_service")) {
        attributes.push(KeyValue::new(NAME, "sprag"));
    }
    // Two hosts of one name must not write one series.
    if environment.get(&INSTANCE).is_none() {
        let id: u128 = rand_id();
        attributes.push(KeyValue::new(INSTANCE, format!("{id:032x}")));
    }
    attributes.extend(settings.resource.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone())));
    attributes.extend(settings.service_name.iter().map(|name| KeyValue::new(NAME, name.clone())));
    Resource::builder().with_attributes(attributes).build()
}

fn rand_id() -> u128 {
    use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator};
    u128::from_be_bytes(RandomIdGenerator::default().new_trace_id().to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(settings: &Settings, environment: &[(&str, &str)]) -> (Found, Vec<String>) {
        let value = |name: &str| environment.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        find(settings, &value).unwrap_or_else(|error| panic!("{environment:?}: {error}"))
    }

    fn urls(settings: &Settings, environment: &[(&str, &str)]) -> (Option<String>, Option<String>) {
        let (found, warnings) = found(settings, environment);
        assert!(warnings.is_empty(), "{warnings:?}");
        (found.traces.map(|it| it.url), found.metrics.map(|it| it.url))
    }

    const BASE: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://there:4318/");

    #[test]
    fn the_configuration_wins_over_the_environment() {
        let some = |url: &str| Some(url.to_owned());
        let both = |base: &str| (Some(format!("{base}/v1/traces")), Some(format!("{base}/v1/metrics")));
        let silent = Settings::default();
        assert_eq!(urls(&silent, &[]), (None, None), "off by default");
        assert_eq!(urls(&silent, &[BASE]), both("http://there:4318"));
        let whole = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces/in");
        assert_eq!(urls(&silent, &[whole]), (some("http://traces/in"), None));
        assert_eq!(urls(&silent, &[BASE, whole]), (some("http://traces/in"), some("http://there:4318/v1/metrics")));
        assert_eq!(urls(&silent, &[BASE, ("OTEL_METRICS_EXPORTER", "none")]).1, None);
        assert_eq!(urls(&silent, &[BASE, ("OTEL_SDK_DISABLED", "true")]), (None, None));
        let at = Settings { collector: Collector::At("https://here".to_owned()), ..Settings::default() };
        assert_eq!(urls(&at, &[BASE, whole, ("OTEL_SDK_DISABLED", "true")]), both("https://here"));
        assert_eq!(urls(&Settings { traces: false, ..at }, &[]), (None, some("https://here/v1/metrics")));
        let off = Settings { collector: Collector::Off, ..Settings::default() };
        assert_eq!(urls(&off, &[BASE]), (None, None));
    }

    #[test]
    fn headers_and_times_are_found() {
        let variables = [
            BASE,
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20abc, x-scope=1"),
            ("OTEL_METRIC_EXPORT_INTERVAL", "1500"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "2000"),
        ];
        let headers = |found: &Found| {
            let headers = &found.traces.as_ref().expect("there is a collector").headers;
            headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect::<Vec<_>>()
        };
        let (from_environment, warnings) = found(&Settings::default(), &variables);
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!(headers(&from_environment), ["authorization: Bearer abc", "x-scope: 1"]);
        assert_eq!(from_environment.interval, Duration::from_millis(1_500));
        assert_eq!(from_environment.timeout, Duration::from_secs(2));
        let said = Settings {
            headers: vec![("authorization".to_owned(), "ours".to_owned())],
            interval: Some(Duration::from_secs(7)),
            ..Settings::default()
        };
        let (ours, _) = found(&said, &variables);
        assert_eq!(headers(&ours), ["authorization: ours"]);
        assert_eq!(ours.interval, Duration::from_secs(7));
    }

    /// What is wrong in the environment is told and passed over, and never with a secret in it.
    #[test]
    fn a_wrong_environment_is_told() {
        for (name, value, told) in [
            ("OTEL_METRIC_EXPORT_INTERVAL", "soon", "milliseconds"),
            ("OTEL_TRACES_SAMPLER", "jaeger_remote", "not supported"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "4318"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=top%0Asecret", "left out"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "there:4318", "not an address"),
        ] {
            let (_, warnings) = found(&Settings::default(), &[BASE, (name, value)]);
            assert!(warnings.iter().any(|it| it.contains(told)), "{name}: {warnings:?}");
            assert!(!warnings.iter().any(|it| it.contains("secret")), "{warnings:?}");
        }
    }

    #[test]
    fn samplers_have_their_names() {
        let of = |environment: &[(&str, &str)]| format!("{:?}", found(&Settings::default(), environment).0.sampler);
        assert_eq!(of(&[]), "ParentBased(AlwaysOn)");
        assert_eq!(of(&[("OTEL_TRACES_SAMPLER", "always_off")]), "AlwaysOff");
        let share = [("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", "0.25")];
        assert_eq!(of(&share), "ParentBased(TraceIdRatioBased(0.25))");
        let said = Settings { sample: Some(0.5), ..Settings::default() };
        assert_eq!(format!("{:?}", found(&said, &share).0.sampler), "ParentBased(TraceIdRatioBased(0.5))");
    }

    #[test]
    fn addresses_are_checked() {
        for text in ["http://127.0.0.1:4318", "https://otlp.example.com/in"] {
            assert_eq!(check_url(text), Ok(()), "{text}");
        }
        for text in ["127.0.0.1:4318", "grpc://there:4317", "there", "", "http://me:secret@there"] {
            let error = check_url(text).expect_err(text);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
