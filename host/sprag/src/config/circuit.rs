//! `circuit` of an endpoint: when it stops taking messages because too many runs fail (`sprag_core::circuit`).

pub(crate) use sprag_core::circuit::Settings;

use super::{
    keys::{Kind, Section, key, optional},
    parse::{DECLARED, count},
    read::{self, Table},
};

pub(crate) static CIRCUIT: Section = Section {
    doc: "A circuit breaker, which pauses the endpoint while a dependency is failing.",
    keys: &[
        key("minimum_runs", Kind::Count(1, 1_000_000), "10", "Minimum runs in the window before the circuit can open."),
        key("failure_percentage", Kind::Count(1, 100), "50", "Failure percentage that opens the circuit."),
        key("window", Kind::Duration("1s", "1h"), "\"2m\"", "Length of the sliding window."),
        key(
            "open",
            Kind::Duration("100ms", "1d"),
            "\"1m\"",
            "How long the circuit stays open before a probe message is tried.",
        ),
        key(
            "probes",
            Kind::Count(1, 1_000),
            "3",
            "Consecutive successful probes that close the circuit. A failed probe reopens it.",
        ),
        key(
            "count_permanent",
            Kind::Bool,
            "false",
            "Also count permanent failures: dead-lettering by the handler, `bad-result` and `host-capability`.",
        ),
        optional("ignore", Kind::Texts, "[\"out-of-stock\"]", "Kinds of failure that do not count. Default: none."),
    ],
    later: &[],
};

pub(super) fn read_circuit(table: &Table<'_, '_>) -> Settings {
    let ignored = table.texts("ignore");
    if ignored.as_ref().is_some_and(Vec::is_empty) {
        let text = "`ignore` of a circuit is empty; leave it out to let every kind of failure count";
        table.source.found(table.span_of("ignore"), read::BAD_VALUE, text);
    }
    Settings {
        minimum_runs: count(table, "minimum_runs"),
        failure_percentage: count(table, "failure_percentage"),
        window: table.duration("window").expect(DECLARED),
        open: table.duration("open").expect(DECLARED),
        probes: count(table, "probes"),
        count_permanent: table.boolean("count_permanent").expect(DECLARED),
        ignore: ignored.unwrap_or_default().into_iter().map(|(kind, _)| kind).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::{super::parse::parse, Settings};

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
            ("circuit = { ignore = [] }", "`ignore` of a circuit is empty"),
            ("circuit = true", "table"),
        ] {
            let findings = parse(&text(written), Path::new(".")).expect_err("it is wrong");
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
        }
    }
}
