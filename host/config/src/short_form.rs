//! An `[[endpoint]]` without `source` receives from the queue of its own name.
//!
//! The source and the queue are written into the TOML tree, so later steps treat them like declared ones.

use std::ops::Range;

use toml::{
    Spanned,
    de::{DeArray, DeTable, DeValue},
};

use super::{
    document::{DUPLICATE, Document, MISSING, Node},
    validate::check_name,
};

pub(super) fn expand<'i>(document: &Document<'i>, root: &mut DeTable<'i>) {
    let names: Vec<_> = tables_mut(root, "endpoint").filter_map(expand_endpoint).collect();
    for name in names {
        let text = name.get_ref().as_str().unwrap_or_default();
        let problem = format!("endpoint {text:?} has no `source`, so it needs a queue of that name");
        if tables_mut(root, "topic").any(|topic| is_named(topic, text)) {
            let fix = format!("rename the endpoint, or add source = {{ topic = {text:?}, subscription = NAME }}");
            document.report(name.span(), DUPLICATE, format!("{problem}, but a topic has it; {fix}"));
        } else if let Some(other) = differing_in_case(root, text) {
            let fix = "use the same spelling for both, or give the endpoint a `source`";
            document.report(name.span(), DUPLICATE, format!("{problem}, but {other:?} differs in case; {fix}"));
        } else if text.contains('/') {
            let fix = "rename the endpoint, or add source = { queue = NAME }";
            document.report(name.span(), MISSING, format!("{problem}, which must not contain `/`; {fix}"));
        } else {
            add_queue(root, &name);
            continue;
        }
        // Without a source, the endpoint is not resolved and causes no further errors.
        for endpoint in tables_mut(root, "endpoint").filter(|endpoint| is_named(endpoint, text)) {
            endpoint.remove("source");
        }
    }
}

/// Whether [`expand`] wrote the endpoint's source, which then has the position of the name.
pub(super) fn is_used(endpoint: &Node<'_>) -> bool {
    let source = endpoint.get("source");
    !source.is_override() && source.span == endpoint.get("name").span
}

/// Returns the name of an endpoint that was in the short form. Validation reports an invalid name.
fn expand_endpoint<'i>(endpoint: &mut DeTable<'i>) -> Option<Spanned<DeValue<'i>>> {
    let name = endpoint.get("name")?.clone();
    if endpoint.contains_key("source") || check_name(name.get_ref().as_str()?).is_err() {
        return None;
    }
    let mut source = DeTable::new();
    set_default(&mut source, "queue", name.get_ref().clone(), name.span());
    set_default(endpoint, "source", DeValue::Table(source), name.span());
    Some(name)
}

/// A queue or topic that senders can reach by this name, because the engines fall back to ignoring case. A new queue
/// would take those messages from it.
fn differing_in_case(root: &mut DeTable<'_>, name: &str) -> Option<String> {
    let mut names = Vec::new();
    for kind in ["queue", "topic"] {
        for table in tables_mut(root, kind) {
            names.extend(table.get("name").and_then(|value| value.get_ref().as_str()).map(str::to_owned));
        }
    }
    if names.iter().any(|other| other == name) {
        return None;
    }
    names.into_iter().find(|other| other.to_lowercase() == name.to_lowercase())
}

/// A declared queue keeps its settings.
fn add_queue<'i>(root: &mut DeTable<'i>, name: &Spanned<DeValue<'i>>) {
    let text = name.get_ref().as_str().unwrap_or_default();
    set_default(root, "queue", DeValue::Array(DeArray::new()), name.span());
    let is_declared = tables_mut(root, "queue").any(|queue| is_named(queue, text));
    if !is_declared && let Some(DeValue::Array(queues)) = root.get_mut("queue").map(Spanned::get_mut) {
        let mut queue = DeTable::new();
        set_default(&mut queue, "name", name.get_ref().clone(), name.span());
        queues.push(Spanned::new(name.span(), DeValue::Table(queue)));
    }
}

fn tables_mut<'t, 'i>(root: &'t mut DeTable<'i>, key: &str) -> std::vec::IntoIter<&'t mut DeTable<'i>> {
    let mut tables = Vec::new();
    if let Some(DeValue::Array(items)) = root.get_mut(key).map(Spanned::get_mut) {
        for item in items.iter_mut() {
            if let DeValue::Table(table) = item.get_mut() {
                tables.push(table);
            }
        }
    }
    tables.into_iter()
}

fn is_named(table: &DeTable<'_>, name: &str) -> bool {
    table.get("name").and_then(|value| value.get_ref().as_str()) == Some(name)
}

/// Errors about the value point at `span`.
fn set_default<'i>(table: &mut DeTable<'i>, key: &'static str, value: DeValue<'i>, span: Range<usize>) {
    if !table.contains_key(key) {
        table.insert(Spanned::new(span.clone(), key.into()), Spanned::new(span, value));
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use crate::{
        Config, ConfigError, FILE, document::Document, folder_name, tests::right as parse, variables::Variable,
    };

    const SHORT: &str = "[[endpoint]]\nname = 'orders'\n";
    const SOURCE: &str = "source = { queue = 'orders' }\n";
    const LIST: &str = "handlers = ['a']\n";
    const QUEUE: &str = "[[queue]]\nname = 'orders'\n";

    fn parse_with(text: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
        let variable = |(name, value): &(&str, &str)| Variable { name: (*name).into(), value: Some((*value).into()) };
        let variables: Vec<_> = variables.iter().map(variable).collect();
        let document = Document { is_offline: true, ..Document::new(text, Path::new("."), &variables) };
        document.parse().map_err(|findings| ConfigError { file: FILE.into(), findings }.to_string())
    }

    fn has_sessions_and_inbox(config: &Config) -> (bool, bool) {
        (config.has_sessions(&config.endpoints[0]), config.endpoints[0].inbox.is_some())
    }

    #[test]
    fn the_short_form_equals_the_long_one_on_both_engines() {
        for engine in ["", "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'env:URL' }\n"] {
            let short = parse_with(&format!("{engine}{SHORT}"), &[]).unwrap();
            let mut long = parse_with(&format!("{engine}{SHORT}{SOURCE}{QUEUE}"), &[]).unwrap();
            assert!(std::mem::take(&mut long.endpoints[0].has_source_key));
            assert_eq!(format!("{short:?}"), format!("{long:?}"));
            assert_eq!(short.warnings(), [""; 0]);
        }
    }

    #[test]
    fn a_directory_without_a_file_gets_the_short_form() {
        let implied = parse("").with_folder(Path::new("."));
        let written = parse(&format!("[[endpoint]]\nname = {:?}", folder_name(Path::new("."))));
        assert_eq!(format!("{implied:?}"), format!("{written:?}"));
    }

    #[test]
    fn only_an_explicit_setting_removes_the_sessions_or_the_inbox() {
        for (more, expected) in [
            ("concurrency = 2\nretry = {}\nrate = '5/s'\nhandlers = ['a']", (true, true)),
            ("inbox = { mode = 'transaction' }", (true, true)),
            ("inbox = true", (true, true)),
            ("inbox = false", (true, false)),
            (&*format!("{QUEUE}lock_duration = '5s'"), (true, true)),
            (&*format!("{QUEUE}requires_session = false"), (false, true)),
        ] {
            let config = parse(&format!("{SHORT}{more}"));
            assert_eq!(has_sessions_and_inbox(&config), expected, "{more}");
            assert_eq!(config.queues.len(), 1, "{more}");
            assert_eq!(config.warnings(), [""; 0], "{more}");
        }
        let config = parse(&format!("{SHORT}{QUEUE}lock_duration = '5s'"));
        assert_eq!(config.queues[0].lock_duration, Duration::from_secs(5));
    }

    #[test]
    fn a_named_source_must_be_declared_and_can_come_from_a_variable() {
        assert!(parse_with(&format!("{SHORT}{SOURCE}"), &[]).unwrap_err().contains("there is no queue \"orders\""));
        let source = [("SPRAG_ENDPOINT__ORDERS__SOURCE__QUEUE", "orders")];
        let config = parse_with(&format!("{SHORT}{QUEUE}"), &source).unwrap();
        assert_eq!(has_sessions_and_inbox(&config), (true, true));
        assert!(config.endpoints[0].has_source_key);
    }

    #[test]
    fn variables_override_the_implied_queue_and_inbox() {
        let variables =
            [("SPRAG_ENDPOINT__ORDERS__INBOX__RETENTION", "1h"), ("SPRAG_QUEUE__ORDERS__LOCK_DURATION", "5s")];
        for text in [SHORT, &format!("{SHORT}inbox = true"), &format!("{SHORT}inbox = false")] {
            let config = parse_with(text, &variables).unwrap();
            assert_eq!(has_sessions_and_inbox(&config), (true, true));
            assert_eq!(config.queues[0].lock_duration, Duration::from_secs(5));
            assert_eq!(config.endpoints[0].inbox.as_ref().unwrap().retention, Duration::from_secs(3_600));
        }
        let config = parse_with(SHORT, &[("SPRAG_ENDPOINT__ORDERS__INBOX", "False")]).unwrap();
        assert_eq!(has_sessions_and_inbox(&config), (true, false));
    }

    #[test]
    fn every_section_can_name_the_implied_queue() {
        let text = "
            queue = [{ name = 'q', forward_to = 'last', forward_dead_letters_to = 'first' }]
            topic = [{ name = 't', subscriptions = [{ name = 's', forward_to = 'last' }] }]
            endpoint = [
                { name = 'first', handlers = ['a'], publish = ['last'], resolver = 'last' },
                { name = 'last', handlers = ['b'] },
            ]
            schedule = [{ name = 's', cron = '0 2 * * *', entity = 'last', type = 'Due' }]
            ingress = [{ name = 'i', entity = 'last', verify = 'github', secret = 'env:PATH', session_from = 'text:s' }]
            webhook = [{ name = 'w', queue = 'last', endpoints = ['first'] }]
        ";
        let config = parse(text);
        assert_eq!(Vec::from_iter(config.entities().map(|name| name.as_str())), ["q", "first", "last", "t"]);
    }

    #[test]
    fn each_mistake_has_one_error() {
        for (text, expected) in [
            (&*format!("{SHORT}[[topic]]\nname = 'orders'"), "sprag.toml:2:8: endpoint \"orders\" has no `source`"),
            (&*format!("{SHORT}[[queue]]\nname = 'Orders'"), "but \"Orders\" differs in case"),
            (&*format!("{SHORT}[[topic]]\nname = 'Orders'"), "but \"Orders\" differs in case"),
            ("[[endpoint]]\nname = 'a/b'", "must not contain `/`; rename the endpoint"),
            ("[[endpoint]]\nname = ' '", "a name must not be blank"),
            ("[[endpoint]]", "needs `name`"),
            (&*format!("{SHORT}source = 'orders'"), "expected a table such as"),
            (&*format!("{SHORT}inbox = 'off'"), "expected true, false or a table such as"),
            (&*format!("{SHORT}{LIST}[[endpoint]]\nname = 'b'\n{LIST}{SOURCE}"), "two endpoints read \"orders\""),
        ] {
            let errors = parse_with(text, &[]).unwrap_err();
            assert!(errors.contains(expected) && errors.lines().count() == 1, "{text}\n{errors}");
        }
    }
}
