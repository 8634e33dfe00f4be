//! An endpoint's circuit breaker.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_core::circuit::Settings;

use crate::schema::duration;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct CircuitSection(#[serde(with = "CircuitKeys")] pub Settings);

#[derive(Deserialize, JsonSchema)]
#[serde(remote = "Settings")]
struct CircuitKeys {
    /// Minimum runs in the window before the circuit can open.
    #[schemars(range(min = 1, max = 1_000_000), extend("default" = 10))]
    minimum_runs: u32,
    /// Failure percentage that opens the circuit.
    #[schemars(range(min = 1, max = 100), extend("default" = 50))]
    failure_percentage: u32,
    /// Length of the sliding window.
    #[schemars(transform = duration("1s", "1h"), extend("default" = "2m"))]
    window: Duration,
    /// How long the circuit stays open before a probe message is tried.
    #[schemars(transform = duration("100ms", "1d"), extend("default" = "1m"))]
    open: Duration,
    /// Consecutive successful probes that close the circuit. A failed probe reopens it.
    #[schemars(range(min = 1, max = 1_000), extend("default" = 3))]
    probes: u32,
    /// Also count permanent failures: dead-lettering by the handler, `bad-result` and `host-capability`.
    #[schemars(extend("default" = false))]
    count_permanent: bool,
    /// Kinds of failure that do not count. Default: none.
    #[serde(default)]
    #[schemars(with = "Option<Vec<String>>", length(min = 1), example = ["out-of-stock"])]
    ignore: Vec<String>,
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::Settings;
    use crate::parse::parse;

    fn text(circuit: &str) -> String {
        format!("[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = {{ queue = \"q\" }}\n{circuit}\n")
    }

    /// Opt-in, with the defaults of 1.13 where nothing else is said.
    #[test]
    fn a_circuit_is_read() {
        for (written, settings) in [
            ("", None),
            ("circuit = {}", Some(Settings::default())),
            (
                "circuit = { minimum_runs = 5, failure_percentage = 80, window = \"1m\", open = \"30s\", probes = 1, count_permanent = true, ignore = [\"late\"] }",
                Some(Settings {
                    minimum_runs: 5,
                    failure_percentage: 80,
                    window: Duration::from_secs(60),
                    open: Duration::from_secs(30),
                    probes: 1,
                    count_permanent: true,
                    ignore: vec!["late".to_owned()],
                }),
            ),
        ] {
            let config = parse(&text(written), Path::new(".")).expect("it is right");
            assert_eq!(config.endpoints[0].circuit, settings, "{written}");
        }
    }

    #[test]
    fn what_is_wrong_is_told() {
        for (written, problem) in [
            ("circuit = { failure_percentage = 0 }", "failure_percentage"),
            ("circuit = { failure_percentage = 101 }", "failure_percentage"),
            ("circuit = { open = \"30\" }", "open"),
            ("circuit = { windw = \"1m\" }", "window"),
            ("circuit = { ignore = [] }", "`ignore` in `circuit` of [[endpoint]] \"e\" is empty"),
            ("circuit = true", "table"),
        ] {
            let findings = parse(&text(written), Path::new(".")).expect_err("it is wrong");
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
        }
    }
}
