use std::{fs, path::Path};

use crate::{Config, ConfigError, document::Document, variables::Variable};

const ENTITIES: &str = "
queue = [{ name = 'q', requires_session = false }, { name = 'ordered' }, { name = 'bare', requires_session = false },
         { name = 'relay', forward_to = 'fan' }, { name = 'short', duplicate_window = '10m', forward_to = 'bare' },
         { name = 'off', duplicate_window = '7d', status = 'send-disabled' }, { name = 'unread' },
         { name = 'stated', max_message_size = '1MiB' }]
topic = [{ name = 'fan', subscriptions = [{ name = 'a', forward_to = 'q' }, { name = 'b', forward_to = 'bare' }] }]
endpoint = [{ name = 'q', handlers = ['h'] },
            { name = 'o', handlers = ['h'], source.queue = 'ordered' },
            { name = 'bare', handlers = ['h'], inbox = false },
            { name = 'stated', handlers = ['h'], inbox.retention = '7d' }]
";
const DEFAULTS: [(&str, &str); 4] = [("name", "in"), ("entity", "q"), ("verify", "stripe"), ("secret", "file:good")];

/// Parses an ingress with these lines, and the default for each required key that they omit.
fn parse(lines: &str, variables: &[Variable]) -> Result<Config, String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, secret) in [("good", "whsec_hunter2"), ("empty", " \n"), ("api-key", "sk_test_hunter2")] {
        fs::write(folder.path().join(name), secret).unwrap();
    }
    let defaults = DEFAULTS.iter().filter(|(key, _)| !lines.lines().any(|line| line.starts_with(&format!("{key} ="))));
    let defaults: String = defaults.map(|(key, value)| format!("{key} = '{value}'\n")).collect();
    let livemode = if defaults.contains("stripe") && !lines.contains("livemode =") { "livemode = true\n" } else { "" };
    let text = format!("{ENTITIES}[[ingress]]\n{defaults}{livemode}{lines}");
    let parsed = Document::new(&text, folder.path(), variables).parse();
    parsed.map_err(|findings| ConfigError { file: "sprag.toml".into(), findings }.to_string())
}

#[test]
fn mistakes_are_named_without_the_secret() {
    let second = "[[ingress]]\nname = 'in'\nentity = 'q'\nverify = 'github'\nsecret = 'file:good'";
    let duplicate = format!("name = 'in'\nentity = 'q'\nverify = 'github'\nsecret = 'file:good'\n{second}");
    for (lines, expected) in [
        (duplicate.as_str(), "two ingresses named \"in\""),
        ("name = 'a/b'", "becomes part of a URL"),
        ("entity = 'qq'", "there is no queue \"qq\"; did you mean \"q\"?"),
        ("entity = 'fan/a'", "cannot send to a subscription; use \"fan\""),
        ("entity = 'ordered'\nverify = 'svix'", "requires sessions; add `session_from`"),
        ("entity = 'bare'", "set `inbox = true` in endpoint \"bare\""),
        ("entity = 'relay'", "would take effect twice in \"bare\""),
        ("entity = 'unread'", "set `duplicate_window"),
        ("verify = 'strip'", "did you mean \"stripe\"?"),
        ("verify = 'github'\ntolerance = '1m'", "signs no timestamp"),
        ("verify = 'standard-webhooks'", "at least 16 bytes in base64"),
        ("verify = { header = 'X' }", "needs `type_from`"),
        ("verify = { header = 'X Y' }", "not an HTTP header name"),
        ("verify = { header = 'X', algorithm = 'md5' }", "not one of sha1, sha256, sha512"),
        ("verify = { header = 'X', signed_content = 'body' }", "must contain {body}"),
        ("verify = { header = 'X', signed_content = '{timestamp}{body}' }", "requires `timestamp_header`"),
        ("verify = { header = 'X', timestamp_header = 'T' }", "prevents no replay"),
        ("verify = { header = 'X', secret_encoding = 'hex' }", "not in its `secret_encoding`"),
        ("secret = 'whsec_hunter2'", "inline secrets are not allowed"),
        ("secret = []", "is empty"),
        ("secret = ['file:good', 'file:empty']", "the secret is empty"),
        ("secret = 'file:api-key'", "starts with whsec_"),
        ("secret = ['file:good', 'file:good', 'file:good']", "more than two secrets"),
        ("session_from = '$.customer'", "expected \"header:NAME\""),
        ("session_from = ['json:/a', 'json:b']", "not a JSON Pointer"),
        ("session_from = 'text:{json:/a'", "without a `}`"),
        ("id_from = 'text:one'", "duplicate of the first"),
        ("challenge_from = 'text:one'", "store none"),
        ("types = ['*.paid']", "only at its end"),
        ("verify = {}", "needs `header` for a signature"),
        ("verify = { token = 'hunter2' }", "the token itself belongs in `secret`"),
        ("verify = { token = 'query:code', header = 'X' }", "`header` describes a signature"),
        ("verify = { token = 'query:code' }\nsession_from = 'text:a{query:code}'", "reads the token"),
        ("verify = { token = 'form:key' }\nproperties = { a = 'json:/key' }", "reads the token"),
        ("verify = 'gitlab'\nheaders = ['x-gitlab-token']", "reads the token"),
        ("verify = 'github'\nlivemode = true", "requires verify = \"stripe\""),
        ("verify = 'github'\nlivemode = 'both'", "requires verify = \"stripe\""),
        ("verify = 'stripe'", "needs `livemode`"),
        ("livemode = 'true'", "expected true, false or \"both\""),
        ("verify = 'github'\nsplit = 'json:/events'", "all events of a batch duplicates"),
        ("split = '/events'", "for a body that is an array"),
        ("filter = 'json:/livemode=true'", "SELECTOR == TEXT"),
        ("properties = { EventTypeId = 'json:/a' }", "lower-case letters"),
        ("redact = 'header:X'", "takes only"),
        ("accepted = { status = 500 }", "not between 200 and 299"),
        ("accepted = { status = 204, body = 'a' }", "has no `body`"),
        ("accepted = { headers = { Content-Length = '1' } }", "cannot set content-length"),
        ("rejected = { status = 200 }", "not between 400 and 599"),
        ("rejected = { body = '{hmac:json:/a}' }", "only a `handshake`"),
        ("handshake = [{ body = 'ok' }]", "would answer every event"),
        ("handshake = [{ body = '{qurey:a}' }]", "expected \"header:NAME\""),
        ("handshake = [{ method = 'GET', token = 'query:a' }]", "needs `secret`"),
        ("handshake = [{ method = 'GET', token = 'query:a', secret = 'file:empty' }]", "is empty"),
        ("handshake = [{ verify = false, body = '{hmac:json:/a}' }]", "must verify a signature"),
        ("handshake = [{ body = '{hmac:query:a}' }]", "must read the signed body"),
    ] {
        let errors = parse(lines, &[]).expect_err(lines);
        assert!(errors.contains(expected) && !errors.contains("hunter2"), "{lines}: {errors}");
    }
}

#[test]
fn settings_that_lose_or_repeat_events_cause_warnings() {
    let warnings = |lines| super::warnings(&parse(lines, &[]).unwrap()).join("\n");
    for lines in ["entity = 'q'", "verify = 'github'", "verify = 'gitlab'"] {
        assert_eq!(warnings(lines), "");
    }
    assert!(warnings("entity = 'short'").contains("\"bare\" detects duplicates for 10m"));
    assert!(warnings("entity = 'off'").contains("refuses every webhook"));
    for (lines, expected) in [
        ("entity = 'stated'", "for 7days, but Stripe can redeliver an event for 30days"),
        ("verify = 'github'\nentity = 'stated'", "GitHub sends up to 25 MB"),
        ("verify = 'gitlab'\nentity = 'stated'", "GitLab sends up to 25 MB"),
        ("verify = 'shopify'\nentity = 'short'", "Shopify can redeliver an event for 4h"),
        ("session_from = 'json:/data/object/customer'", "finds no customer in `customer.*`"),
        ("id_from = 'json:/events/0/id'", "set split = \"json:/events\""),
        ("session_from = 'text:a{json:/0/user}'", "set split = \"json:\""),
        ("filter = 'bool:/events/0/live'", "`filter` reads /events/0/live"),
        ("split = 'json:/entry'\ntype_from = 'json:/changes/0/field'", "to \"json:/entry/*/changes\""),
        ("type_from = 'json:/events/*/type'", "put the array in `split`"),
    ] {
        assert!(warnings(lines).contains(expected), "{lines}: {}", warnings(lines));
    }
}

#[test]
fn presets_of_0_3_0_add_a_session_only_where_one_is_required() {
    let has_sessions = |lines| !parse(lines, &[]).unwrap().ingresses[0].mapping.session_from.is_empty();
    assert!(!has_sessions("entity = 'q'") && !has_sessions("verify = 'github'"));
    assert!(has_sessions("entity = 'ordered'") && has_sessions("verify = 'slack'"));
}

#[test]
fn a_source_on_service_bus_needs_an_inbox_and_its_own_name() {
    let remote = "[servicebus.prod]\n[[endpoint]]\nname = 'e'\nsource = { transport = 'prod', queue = 'q' }\n\
                  inbox = false\n[[ingress]]\nname = 'in'\nentity = 'q'\nverify = 'stripe'\nsplit = 'json:/events'\n";
    for (queue, entity, expected) in [
        ("other", "q", "would take effect twice in \"prod:q\""),
        ("q", "q", "cannot store a batch in one transaction"),
        ("q", "engine:q", "rename the engine's entity"),
    ] {
        let remote = remote.replace("entity = 'q'", &format!("entity = '{entity}'"));
        let text = format!("{remote}[[queue]]\nname = '{queue}'\nduplicate_window = '7d'");
        let findings = Document { is_offline: true, ..Document::new(&text, Path::new("."), &[]) }.parse().unwrap_err();
        assert!(findings.iter().any(|finding| finding.text.contains(expected)), "{findings:?}");
    }
}

#[test]
fn a_variable_can_hold_each_form_of_a_value() {
    let both = Variable { name: "SPRAG_INGRESS__IN__LIVEMODE".into(), value: Some("both".into()) };
    assert!(parse("", &[both]).unwrap().ingresses[0].mapping.filter.is_empty());
    for (value, count) in [("file:good", 1), ("['file:good', 'file:good']", 2)] {
        let variable = Variable { name: "SPRAG_INGRESS__IN__SECRET".into(), value: Some(value.into()) };
        let ingress = parse("secret = 'file:empty'", &[variable]).unwrap().ingresses.remove(0);
        assert_eq!(format!("{:?}", ingress.verifiers[0].keys), format!("[{}]", vec!["Key"; count].join(", ")));
    }
}

#[test]
fn the_manuals_examples_load_without_their_secrets() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let page = fs::read_to_string(docs.join("connect/incoming-webhooks.md")).unwrap();
    let blocks = page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let text = blocks.collect::<String>()
        + "[[ingress]]\nname = 'from-variable'\nentity = 'events'\nverify = 'svix'\n\
                                             session_from = 'text:all'";
    let config = Document { is_offline: true, ..Document::new(&text, Path::new("."), &[]) }.parse().unwrap();
    assert_eq!(config.ingresses.len(), page.matches("[[ingress]]\n").count() + 1);
    assert_eq!(super::warnings(&config), [""; 0]);
}
