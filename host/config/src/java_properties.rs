//! Explains the settings of Kafka's Java client when they are pasted into `[kafka.NAME]`. No secret is quoted.

use crate::{
    document::{SYNTAX, UNKNOWN_KEY},
    error::ConfigFinding,
};

const SASL: &str = "use `sasl = { mechanism = \"scram-sha-512\", username = \"NAME\", password = \"env:NAME\" }`, with \
                    your mechanism in lower case";
const OAUTH: &str = "use `mechanism = \"oauth\"` in `sasl`, with `token_url`, `client_id` and `client_secret`";
const IAM: &str = "for MSK's IAM, use `sasl = { mechanism = \"oauth\", token = \"file:PATH\" }` with a token from \
                   AWS's signer (docs/connect/kafka.md)";
const KERBEROS: &str = "Sprag does not support Kerberos; use a listener with SCRAM, OAuth or client certificates";

/// By the beginning of a property's name. The first match applies.
const ADVICE: &[(&[&str], &str)] = &[
    (&["bootstrap.servers"], "use `brokers = [\"HOST:PORT\"]`"),
    (&["security.protocol"], "use `tls = true` for SSL and SASL_SSL, or else `tls = false`"),
    (&["sasl.kerberos"], KERBEROS),
    (&["sasl.oauthbearer"], OAUTH),
    (&["sasl.jaas", "sasl.mechanism", "sasl.username", "sasl.password"], SASL),
    (&["ssl.truststore"], "use `truststore = { file = \"PATH\", password = \"env:NAME\" }`"),
    (&["ssl.keystore"], "use `keystore = { file = \"PATH\", password = \"env:NAME\" }`"),
    (&["ssl.key.password"], "use `password` in `keystore`, or `key_password` with `key_file`"),
    (&["ssl.ca."], "use `ca_files = [\"PATH\"]`"),
    (&["ssl.certificate.", "ssl.key."], "use `certificate_file` and `key_file`"),
    (&["ssl.endpoint", "enable.ssl"], "remove it: Sprag always verifies a broker's certificate and host name"),
    (&["client.id"], "use `client_id`"),
    (&["client.rack"], "use `rack`"),
    (&["compression.type", "compression.codec"], "use `compression`"),
    (&["max.request.size", "message.max.bytes"], "use `max_record_size`, such as \"1MB\""),
    (&["request.timeout"], "use `request_timeout`, such as \"30s\""),
    (&["schema.registry.", "basic.auth"], "use `schema_registry`"),
    (&["group.id"], "use `group` in the endpoint's `source`"),
    (&["auto.offset.reset"], "use `start` in the endpoint's `source`; Sprag never resets an offset by itself"),
    (&["acks"], "remove it: Sprag always waits for all in-sync replicas, so that no record is lost"),
    (
        &["enable.idempotence", "retries", "max.in.flight", "delivery.timeout", "transactional.id"],
        "remove it: Sprag always retries idempotently from its outbox, so that records keep their order",
    ),
    (&["enable.auto.commit", "auto.commit"], "remove it: Sprag stores offsets with the records, so that none is lost"),
    (&["isolation.level"], "remove it: Sprag reads only committed records"),
    (&["partitioner"], "remove it: Sprag always uses Java's default partitioner, so that a key keeps its partition"),
];

/// For a text that names a SASL mechanism or a login module that Sprag calls otherwise, or lacks.
pub(crate) fn advise_on_mechanism(text: &str) -> Option<&'static str> {
    let text = text.to_lowercase().replace(['_', '-'], ".");
    let all =
        [("msk.iam", IAM), ("msk.auth.iam", IAM), ("gssapi", KERBEROS), ("krb5", KERBEROS), ("oauthbearer", OAUTH)];
    all.into_iter().find(|(word, _)| text.contains(word)).map(|(_, advice)| advice)
}

/// Replaces the findings on lines with a Java property. The parser stops at its first error, so after one,
/// the later properties are reported too.
pub(crate) fn explain(text: &str, findings: &mut Vec<ConfigFinding>) {
    let is_unparsed = findings.iter().any(|finding| finding.code == SYNTAX);
    let mut is_kafka = false;
    // The previous line belongs to a reported property, and ends with a backslash.
    let mut is_continued = false;
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.starts_with('[') {
            is_kafka = line.starts_with("[kafka.");
        }
        let is_here = |finding: &ConfigFinding| finding.at.is_some_and(|(line, _)| line == number);
        let is_unknown = findings.iter().any(|finding| is_here(finding) && finding.code == UNKNOWN_KEY);
        let may_be_property = is_kafka && (is_unparsed || is_unknown) && !is_continued;
        let advice = if may_be_property { advise_on_line(line) } else { None };
        if advice.is_none() && !is_continued {
            continue;
        }
        findings.retain(|finding| !is_here(finding));
        findings.extend(advice.map(|text| ConfigFinding {
            at: Some((number, 1)),
            variable: None,
            code: UNKNOWN_KEY,
            text,
        }));
        is_continued = line.ends_with('\\');
    }
}

fn advise_on_line(line: &str) -> Option<String> {
    let (name, value) = line.split_once(['=', ':'])?;
    let name = name.trim().trim_matches(['"', '\'']);
    if !name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it)) || is_own_key(name, value, line) {
        return None;
    }
    let normalized = name.to_lowercase().replace(['_', '-'], ".").replace(".store", "store");
    let mut property = normalized.as_str();
    for prefix in ["spring.", "kafka.", "consumer.", "producer.", "properties."] {
        property = property.strip_prefix(prefix).unwrap_or(property);
    }
    let known = ADVICE.iter().find(|(starts, _)| starts.iter().any(|start| property.starts_with(start)));
    let advice = match (advise_on_mechanism(value).filter(|_| property.starts_with("sasl.")), known) {
        (Some(advice), _) => advice,
        (None, Some((_, advice))) => advice,
        (None, None) if name.contains('.') => "remove it: Sprag has no such setting",
        (None, None) => return None,
    };
    Some(format!("`{name}` is a property of Kafka's own clients; {advice}"))
}

/// Sprag's own tables can be written with dotted keys, and `sasl.mechanism` is a key of both.
fn is_own_key(name: &str, value: &str, line: &str) -> bool {
    match name.split('.').collect::<Vec<_>>()[..] {
        ["sasl", "extensions", _] => true,
        ["sasl", _] => line.starts_with(name) && value.trim_start().starts_with(['"', '\'', '{']),
        [first, ..] => {
            ["keystore", "truststore", "schema_registry", "extensions", "client_id", "request_timeout"].contains(&first)
        }
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::parse::parse;

    fn findings(lines: &str) -> Vec<String> {
        let findings = parse(&format!("[kafka.main]\nbrokers = ['a:1']\n{lines}"), Path::new(".")).unwrap_err();
        findings.into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn each_pasted_property_gets_its_replacement() {
        let cases = [
            ("bootstrap.servers=a:9092,b:9092", "use `brokers"),
            ("security.protocol = \"SASL_SSL\"", "`tls = true`"),
            ("sasl.jaas.config=x.PlainLoginModule required \\\n  password=\"hunter2\";", "use `sasl = {"),
            ("sasl.mechanism=AWS_MSK_IAM", "AWS's signer"),
            ("spring.kafka.ssl.trust-store-password=hunter2", "use `truststore"),
            ("ssl.endpoint.identification.algorithm=", "always verifies"),
            ("acks = 1", "all in-sync replicas"),
            ("enable_idempotence = false", "idempotently"),
            ("\"isolation.level\" = 'read_uncommitted'", "only committed"),
            ("session.timeout.ms=45000", "no such setting"),
        ];
        let together = findings(&cases.map(|(line, _)| line).join("\n"));
        assert_eq!(together.len(), cases.len(), "{together:#?}");
        for ((line, expected), text) in cases.into_iter().zip(together) {
            assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
            assert_eq!(findings(line), [text]);
        }
    }

    #[test]
    fn valid_keys_are_not_blamed_for_a_syntax_error() {
        let found = findings("sasl.mechanism = 'oauth'\nsasl.extensions.a = 'b'\nclient_id = billing");
        assert!(found.len() == 1 && !found[0].contains("property"), "{found:?}");
    }
}
