//! `[telemetry]`: where traces and metrics are pushed to. What it leaves out the standard variables of OpenTelemetry say (`sprag_telemetry::otlp`).

use std::{fmt, path::Path};

use sprag_telemetry::otlp::{self, Collector, Settings};
use toml::de::DeValue;

use super::{
    keys::{Kind, Section, key, optional},
    parse::DECLARED,
    read::{self, Table},
};

pub(crate) static TELEMETRY: Section = Section {
    doc: "OTLP export of traces and metrics. Off unless a collector is set here or in OTEL_* variables \
             (docs/telemetry.md).",
    keys: &[
        optional(
            "otlp",
            Kind::Text,
            "\"http://127.0.0.1:4318\"",
            "OTLP/HTTP collector URL, or `off`. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or off.",
        ),
        optional(
            "headers",
            Kind::Free,
            "{ authorization = \"env:OTLP_AUTHORIZATION\" }",
            "Headers for the collector, each value by `env:NAME` or `file:PATH`. Default: OTEL_EXPORTER_OTLP_HEADERS.",
        ),
        optional("service_name", Kind::Text, "\"billing\"", "`service.name`. Default: OTEL_SERVICE_NAME, else sprag."),
        optional(
            "resource",
            Kind::Free,
            "{ \"deployment.environment.name\" = \"production\" }",
            "Resource attributes, added to OTEL_RESOURCE_ATTRIBUTES.",
        ),
        key("traces", Kind::Bool, "true", "Export traces."),
        key("metrics", Kind::Bool, "true", "Export metrics."),
        optional(
            "sample",
            Kind::Share,
            "0.1",
            "Sampling ratio, 0 to 1, for traces without a parent decision. Default: OTEL_TRACES_SAMPLER, or 1.",
        ),
        optional(
            "interval",
            Kind::Duration("1s", "1h"),
            "\"60s\"",
            "Metric export interval. Default: OTEL_METRIC_EXPORT_INTERVAL, or 60s.",
        ),
        optional(
            "timeout",
            Kind::Duration("100ms", "5m"),
            "\"10s\"",
            "Export timeout. Default: OTEL_EXPORTER_OTLP_TIMEOUT, or 10s.",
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

/// What is pushed where. No derived `Debug`: headers are secrets.
#[derive(Clone, Default)]
pub(crate) struct Telemetry(pub Settings);

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry").field("collector", &self.0.collector).finish_non_exhaustive()
    }
}

pub(super) fn read_telemetry(table: &Table<'_, '_>, base: &Path) -> Telemetry {
    let collector = match table.text("otlp") {
        None => Collector::Unsaid,
        Some(text) if text == "off" => Collector::Off,
        Some(url) => {
            if let Err(why) = otlp::check_url(&url) {
                table.source.found(table.span_of("otlp"), read::BAD_VALUE, format!("`otlp` in [telemetry]: {why}"));
            }
            Collector::At(url)
        }
    };
    let mut headers = Vec::new();
    for (name, value) in table.free("headers").into_iter().flatten() {
        let Some(secret) = table.secret_in("headers", value) else { continue };
        if let Err(why) = otlp::check_header(name.get_ref(), &secret) {
            table.source.found(Some(name.span()), read::BAD_VALUE, format!("`headers` in [telemetry]: {why}"));
        }
        headers.push((name.get_ref().to_string(), secret));
    }
    let mut resource = Vec::new();
    for (name, value) in table.free("resource").into_iter().flatten() {
        match value.get_ref() {
            DeValue::String(text) => resource.push((name.get_ref().to_string(), text.to_string())),
            _ => {
                let text = format!("`resource` in [telemetry]: {:?} must be a string", name.get_ref());
                table.source.found(Some(value.span()), read::BAD_VALUE, text);
            }
        }
    }
    let authorities = table.texts("ca_files").unwrap_or_default();
    Telemetry(Settings {
        collector,
        headers,
        service_name: table.text("service_name"),
        resource,
        traces: table.boolean("traces").expect(DECLARED),
        metrics: table.boolean("metrics").expect(DECLARED),
        sample: table.share("sample"),
        interval: table.duration("interval"),
        timeout: table.duration("timeout"),
        authorities: authorities.into_iter().map(|(file, _)| base.join(file)).collect(),
        ..Settings::default()
    })
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use sprag_telemetry::otlp::Collector;

    use super::super::parse::parse;

    #[test]
    fn telemetry_is_read() {
        let silent = parse("", Path::new(".")).expect("it is right").telemetry.0;
        assert_eq!(silent.collector, Collector::Unsaid);
        assert!(silent.traces && silent.metrics && silent.sample.is_none());
        let text = "[telemetry]\notlp = \"https://otlp.example.com\"\nheaders = { authorization = \"env:PATH\" }\nservice_name = \"billing\"\n\
                    resource = { \"deployment.environment.name\" = \"production\" }\nmetrics = false\nsample = 0.25\ninterval = \"15s\"";
        let said = parse(text, Path::new(".")).expect("it is right").telemetry;
        assert!(!format!("{said:?}").contains("bin"), "headers are secrets: {said:?}");
        let said = said.0;
        assert_eq!(said.collector, Collector::At("https://otlp.example.com".to_owned()));
        assert_eq!(said.headers, [("authorization".to_owned(), std::env::var("PATH").unwrap())]);
        assert_eq!(said.resource, [("deployment.environment.name".to_owned(), "production".to_owned())]);
        assert_eq!((said.metrics, said.sample, said.interval), (false, Some(0.25), Some(Duration::from_secs(15))));
        assert_eq!(parse("[telemetry]\notlp = \"off\"", Path::new(".")).unwrap().telemetry.0.collector, Collector::Off);
    }

    #[test]
    fn what_is_wrong_is_told() {
        for (written, problem) in [
            ("otlp = \"127.0.0.1:4318\"", "not an address"),
            ("otlp = \"http://me:word@there\"", "headers"),
            ("headers = { authorization = \"Bearer abc\" }", "env:NAME"),
            ("headers = { \"no name\" = \"env:PATH\" }", "name of a header"),
            ("resource = { tier = 1 }", "must be a string"),
            ("sample = 2", "between 0 and 1"),
            ("sample = \"all\"", "number from 0 to 1"),
            ("interval = \"10\"", "interval"),
            ("endpoint = \"http://there\"", "unknown key"),
        ] {
            let findings = parse(&format!("[telemetry]\n{written}"), Path::new(".")).expect_err("it is wrong");
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
            assert!(!findings.iter().any(|finding| finding.text.contains("abc")), "{findings:?}");
        }
    }
}
