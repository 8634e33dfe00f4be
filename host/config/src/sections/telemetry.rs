//! `[telemetry]`: the export of traces and metrics. Omitted keys fall back to OpenTelemetry's standard variables.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_telemetry::otlp::{self, Collector, Settings};

use crate::{
    document::{BAD_VALUE, Node},
    schema::{duration, secret},
    settings::telemetry::Telemetry,
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct TelemetrySection {
    /// OTLP/HTTP collector URL, or `off`. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or off.
    #[schemars(example = &"http://127.0.0.1:4318")]
    otlp: Option<String>,
    /// Headers for the collector, each value by `env:NAME` or `file:PATH`. Default: OTEL_EXPORTER_OTLP_HEADERS.
    #[schemars(transform = secret, example = json!({ "authorization": "env:OTLP_AUTHORIZATION" }))]
    headers: BTreeMap<String, String>,
    /// `service.name`. Default: OTEL_SERVICE_NAME, else sprag.
    #[schemars(example = &"billing")]
    service_name: Option<String>,
    /// Resource attributes, added to OTEL_RESOURCE_ATTRIBUTES.
    #[schemars(extend("additionalProperties" = { "type": "string", "minLength": 0 }))]
    #[schemars(example = json!({ "deployment.environment.name": "production" }))]
    resource: BTreeMap<String, String>,
    /// Export traces.
    #[schemars(extend("default" = true))]
    traces: bool,
    /// Export metrics.
    #[schemars(extend("default" = true))]
    metrics: bool,
    /// Sampling ratio for traces without a parent decision. Default: OTEL_TRACES_SAMPLER, or 1.
    #[schemars(range(min = 0, max = 1), example = 0.1)]
    sample: Option<f64>,
    /// Metric export interval. Default: OTEL_METRIC_EXPORT_INTERVAL, or 60s.
    #[schemars(transform = duration("1s", "1h"), example = &"60s")]
    interval: Option<Duration>,
    /// Export timeout. Default: OTEL_EXPORTER_OTLP_TIMEOUT, or 10s.
    #[schemars(transform = duration("100ms", "5m"), example = &"10s")]
    timeout: Option<Duration>,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[schemars(example = ["ca.pem"])]
    ca_files: Vec<PathBuf>,
}

impl TelemetrySection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> Telemetry {
        let collector = match self.otlp {
            None => Collector::Unsaid,
            Some(text) if text == "off" => Collector::Off,
            Some(url) => {
                node.get("otlp").check(BAD_VALUE, otlp::check_url(&url));
                Collector::At(url)
            }
        };
        for (name, value) in &self.headers {
            node.get("headers").entry(name).check(BAD_VALUE, otlp::check_header(name, value));
        }
        Telemetry(Settings {
            collector,
            headers: self.headers.into_iter().collect(),
            service_name: self.service_name,
            resource: self.resource.into_iter().collect(),
            traces: self.traces,
            metrics: self.metrics,
            sample: self.sample,
            interval: self.interval,
            timeout: self.timeout,
            authorities: node.document.paths(&self.ca_files),
            ..Settings::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use sprag_telemetry::otlp::Collector;

    use crate::parse::parse;

    #[test]
    fn telemetry_is_read() {
        let defaults = parse("", Path::new(".")).unwrap().telemetry.0;
        assert_eq!(defaults.collector, Collector::Unsaid);
        assert!(defaults.traces && defaults.metrics && defaults.sample.is_none());
        let text = "
            [telemetry]
            otlp = 'https://otlp.example.com'
            headers = { authorization = 'env:PATH' }
            service_name = 'billing'
            resource = { 'deployment.environment.name' = 'production' }
            metrics = false
            sample = 0.25
            interval = '15s'
        ";
        let settings = parse(text, Path::new(".")).unwrap().telemetry;
        assert!(!format!("{settings:?}").contains("bin"), "headers are secrets: {settings:?}");
        let settings = settings.0;
        assert_eq!(settings.collector, Collector::At("https://otlp.example.com".to_owned()));
        assert_eq!(settings.headers, [("authorization".to_owned(), std::env::var("PATH").unwrap())]);
        assert_eq!(settings.resource, [("deployment.environment.name".to_owned(), "production".to_owned())]);
        assert_eq!(
            (settings.metrics, settings.sample, settings.interval),
            (false, Some(0.25), Some(Duration::from_secs(15)))
        );
        assert_eq!(parse("[telemetry]\notlp = \"off\"", Path::new(".")).unwrap().telemetry.0.collector, Collector::Off);
    }

    #[test]
    fn invalid_settings_are_explained() {
        for (written, problem) in [
            ("otlp = \"127.0.0.1:4318\"", "not an address"),
            ("otlp = \"http://me:word@there\"", "headers"),
            ("headers = { authorization = \"Bearer abc\" }", "env:NAME"),
            ("headers = { \"no name\" = \"env:PATH\" }", "name of a header"),
            ("resource = { tier = 1 }", "`tier` in `resource` of [telemetry]: expected a quoted string"),
            ("sample = 2", "between 0 and 1"),
            ("sample = \"all\"", "number from 0 to 1"),
            ("interval = \"10\"", "interval"),
            ("endpoint = \"http://there\"", "unknown key"),
        ] {
            let findings = parse(&format!("[telemetry]\n{written}"), Path::new(".")).expect_err(written);
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
            assert!(!findings.iter().any(|finding| finding.text.contains("abc")), "{findings:?}");
        }
    }
}
