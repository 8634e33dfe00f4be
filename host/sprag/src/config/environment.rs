//! Keys of `sprag.toml` from the environment: `SPRAG_HOST__CONSOLE` is `console` of `[host]`, `SPRAG_ENDPOINT__BILLING__RETRY__BASE` is `base` of
//! `retry` of the endpoint `billing`.
//!
//! Two underscores stand between the parts of a key, and no key and no name that is written this way has two. Every key stands in a table, so a variable
//! that is meant for the configuration has them, and no other variable of Sprag's does (`SPRAG_HOST`, `SPRAG_LOG`, what Kubernetes makes of a Service
//! that is called `sprag`): neither can be taken for the other.
//!
//! What is given here is put into the tree that was read from the file, before anybody looks at it: it has to keep the same rules.

use std::ops::Range;

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    document::{BAD_VALUE, DUPLICATE, Document, RESERVED_KEY, SYNTAX, UNKNOWN_KEY, UNKNOWN_NAME, nearest},
    schema::{Key, Kind, spellings},
    units,
};

const PREFIX: &str = "SPRAG_";
const BETWEEN: &str = "__";

/// A variable that is meant for the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Variable {
    pub name: String,
    /// None: it is not UTF-8.
    pub value: Option<String>,
}

impl Variable {
    pub(super) fn is_for_endpoint(&self) -> bool {
        self.name.starts_with("SPRAG_ENDPOINT__")
    }
}

/// Those of this process. A whole table comes before what is within it.
pub(crate) fn variables() -> Vec<Variable> {
    let mut all: Vec<Variable> = std::env::vars_os()
        .filter_map(|(name, value)| Some(Variable { name: name.into_string().ok()?, value: value.into_string().ok() }))
        .filter(|variable| variable.name.strip_prefix(PREFIX).is_some_and(|rest| rest.contains(BETWEEN)))
        .collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// How a key or a name is written in a variable: in capitals, with one underscore for whatever is no letter and no digit.
pub(crate) fn written(name: &str) -> String {
    let parts = name.split(|c: char| !c.is_alphanumeric()).filter(|part| !part.is_empty());
    parts.map(str::to_uppercase).collect::<Vec<_>>().join("_")
}

/// Why a variable was not taken.
struct Refused(&'static str, String);

type Set = Result<(), Refused>;

/// Writes the values of the selected variables into the tree.
pub(super) fn overlay<'i>(document: &Document<'i>, root: &mut DeTable<'i>, is_selected: impl Fn(&Variable) -> bool) {
    for (index, variable) in document.variables.iter().enumerate().filter(|(_, variable)| is_selected(variable)) {
        let span = document.span_of_variable(index);
        let set = match &variable.value {
            None => Err(Refused(BAD_VALUE, "it is not UTF-8".to_owned())),
            Some(value) => {
                // An environment file with Windows line endings leaves a carriage return on each value.
                let value = value.trim_end_matches('\r');
                let path: Vec<&str> = variable.name[PREFIX.len()..].split(BETWEEN).collect();
                Given { name: &variable.name, value, span: span.clone() }.set(root, Key::root(), PREFIX, &path)
            }
        };
        if let Err(Refused(code, text)) = set {
            document.report(span.start, code, text);
        }
    }
}

struct Given<'i> {
    name: &'i str,
    value: &'i str,
    span: Range<usize>,
}

impl<'i> Given<'i> {
    /// `before` is the part of the variable's name that led here.
    fn set(&self, table: &mut DeTable<'i>, section: Key, before: &str, path: &[&str]) -> Set {
        let (first, rest) = path.split_first().expect("a split gives one part at least");
        let Some(key) = section.keys().find(|key| spellings(key.name).any(|name| written(name) == **first)) else {
            return Err(unknown_key(section, before, first, rest));
        };
        let here = format!("{before}{first}{BETWEEN}");
        match (key.kind(), rest) {
            (_, []) => {
                let value = self.value(key)?;
                let name = spellings(key.name).find(|name| table.contains_key(*name)).unwrap_or(key.name);
                table.insert(self.spanned(name.into()), self.spanned(value));
                Ok(())
            }
            (Kind::Table | Kind::TextOrTable, rest) => match self.table_of(table, key) {
                Some(table) => self.set(table, key, &here, rest),
                None => Ok(()),
            },
            (Kind::Map | Kind::List, [name, rest @ ..]) if key.element().kind() == Kind::Table => {
                if key.kind() == Kind::List && !key.element().keys().any(|key| key.name == "name") {
                    let fix = format!("set the whole list: {}='{}'", here.trim_end_matches('_'), key.example());
                    return Err(Refused(UNKNOWN_KEY, format!("the entries of `{}` have no names; {fix}", key.name)));
                }
                let (known, mut entries): (Vec<_>, Vec<_>) = match table.get_mut(key.name).map(Spanned::get_mut) {
                    Some(DeValue::Table(map)) => map.iter_mut().map(|(name, it)| (name.to_string(), it)).unzip(),
                    Some(DeValue::Array(list)) => list.iter_mut().map(|it| (name_of(it), it)).unzip(),
                    _ => Default::default(),
                };
                let index = self.one_of(&known, key, &here, name, rest)?;
                match entries[index].get_mut() {
                    DeValue::Table(table) => self.within(table, key.element(), &here, &known[index], rest),
                    // Validation reports it.
                    _ => Ok(()),
                }
            }
            (Kind::Map, [name]) => self.set_free(table, key, name),
            (_, _) => {
                let text = format!("`{}` has no nested keys; did you mean {}?", key.name, here.trim_end_matches('_'));
                Err(Refused(UNKNOWN_KEY, text))
            }
        }
    }

    /// The table that a key has, or a new one. None: the file has something else there, and whoever reads it says so.
    fn table_of<'t>(&self, table: &'t mut DeTable<'i>, key: Key) -> Option<&'t mut DeTable<'i>> {
        let is_replaced = match table.get(key.name).map(Spanned::get_ref) {
            None => true,
            Some(DeValue::String(_)) => key.kind() == Kind::TextOrTable,
            Some(DeValue::Boolean(_)) => key.accepts_bool(),
            Some(_) => false,
        };
        if is_replaced {
            table.insert(self.spanned(key.name.into()), self.spanned(DeValue::Table(DeTable::new())));
        }
        match table.get_mut(key.name).map(Spanned::get_mut) {
            Some(DeValue::Table(table)) => Some(table),
            _ => None,
        }
    }

    fn within(&self, table: &mut DeTable<'i>, section: Key, before: &str, name: &str, rest: &[&str]) -> Set {
        let here = format!("{before}{}{BETWEEN}", written(name));
        if rest.is_empty() {
            let example = section.keys().find(|key| key.name != "name").map_or("KEY", |key| key.name);
            let text = format!("a key is missing after {name:?}, as in {here}{}", written(example));
            return Err(Refused(UNKNOWN_KEY, text));
        }
        if rest == ["NAME"] && section.keys().any(|key| key.name == "name") {
            let text = format!("{name:?} cannot be renamed by a variable; change its name in the file");
            return Err(Refused(BAD_VALUE, text));
        }
        self.set(table, section, &here, rest)
    }

    /// Which of the names in the file is meant. Names come from there alone, so that a mistyped one does not become a second endpoint.
    fn one_of(&self, known: &[String], key: Key, before: &str, name: &str, rest: &[&str]) -> Result<usize, Refused> {
        let meant: Vec<usize> = (0..known.len()).filter(|at| written(&known[*at]) == name).collect();
        match meant[..] {
            [one] => Ok(one),
            [] => {
                let names: Vec<String> = known.iter().map(|name| written(name)).collect();
                let advice = match nearest(name, names.iter().map(String::as_str)) {
                    Some(near) => format!("did you mean {before}{near}{}?", onwards(rest)),
                    None if known.is_empty() => "declare it in the configuration file first".to_owned(),
                    None => format!("the file has {}", known.join(", ")),
                };
                Err(Refused(UNKNOWN_NAME, format!("no `{}` is called {name}; {advice}", key.name)))
            }
            _ => {
                let names: Vec<&str> = meant.iter().map(|at| known[*at].as_str()).collect();
                let text = format!("{name} matches both {}; set the value in the file", names.join(" and "));
                Err(Refused(DUPLICATE, text))
            }
        }
    }

    /// A key that nobody here knows: the file's own, if it has one that is written like this.
    fn set_free(&self, table: &mut DeTable<'i>, key: Key, name: &str) -> Set {
        let Some(free) = self.table_of(table, key) else { return Ok(()) };
        let known: Vec<String> = free.keys().map(|name| name.get_ref().to_string()).collect();
        let meant = match known.iter().any(|known| written(known) == name) {
            true => known[self.one_of(&known, key, "", name, &[])?].clone(),
            false => name.to_lowercase(),
        };
        // A number in the file stays a number.
        let value = match free.get(meant.as_str()).map(Spanned::get_ref) {
            None | Some(DeValue::String(_)) => DeValue::String(self.value.into()),
            Some(_) => self.toml("a TOML value of the same type as in the file")?,
        };
        free.insert(self.spanned(meant.into()), self.spanned(value));
        Ok(())
    }

    /// The value as the file would have it. What is not right is left as it is, for the reader of the file to say.
    fn value(&self, key: Key) -> Result<DeValue<'i>, Refused> {
        let text = self.value.trim();
        let is_list = text.starts_with('[');
        Ok(match key.kind() {
            Kind::Secret if units::is_reference(text) => DeValue::String(text.into()),
            // The secret itself never enters the tree: it is read where it is.
            Kind::Secret => DeValue::String(format!("env:{}", self.name).into()),
            Kind::Bool => DeValue::Boolean(text.to_ascii_lowercase().parse().map_err(|_| self.bad(key))?),
            Kind::Duration | Kind::Size | Kind::Choice | Kind::Address | Kind::AddressOrOff => {
                // Docker's environment files keep the quotes around a value.
                DeValue::String(text.trim_matches(['"', '\'']).into())
            }
            Kind::List if key.element().kind() == Kind::Table => self.toml("a TOML array of inline tables")?,
            Kind::List if !is_list && key.accepts_one() => self.value(key.element())?,
            Kind::List if !is_list => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                DeValue::Array(items.map(|item| self.spanned(DeValue::String(item.into()))).collect())
            }
            Kind::List => self.toml("a list")?,
            Kind::Table if key.accepts_bool() && !text.starts_with('{') => {
                DeValue::Boolean(text.to_ascii_lowercase().parse().map_err(|_| self.bad(key))?)
            }
            Kind::Table | Kind::Map => self.toml("a TOML inline table")?,
            Kind::TextOrTable if text.starts_with('{') => self.toml("a TOML inline table")?,
            Kind::Integer | Kind::Ratio => match DeValue::parse(text).map(Spanned::into_inner) {
                Ok(DeValue::Array(_) | DeValue::Table(_)) | Err(_) => return Err(self.bad(key)),
                Ok(value) => value,
            },
            Kind::Text | Kind::Name | Kind::TextOrTable | Kind::Any => DeValue::String(self.value.into()),
        })
    }

    fn bad(&self, key: Key) -> Refused {
        let text = format!("`{}`: expected a value such as {}, not {:?}", key.name, key.example(), self.value);
        Refused(BAD_VALUE, text)
    }

    /// Values with something within them are written as in the file. What is wrong with one is not shown: it can have secrets in it.
    fn toml(&self, expected: &str) -> Result<DeValue<'i>, Refused> {
        match DeValue::parse(self.value.trim()) {
            Ok(value) => Ok(self.placed(value.into_inner())),
            Err(error) => Err(Refused(SYNTAX, format!("expected {expected}: {}", error.message()))),
        }
    }

    /// Everything within is where the variable is.
    fn placed(&self, value: DeValue<'i>) -> DeValue<'i> {
        match value {
            DeValue::Array(items) => {
                DeValue::Array(items.into_iter().map(|item| self.spanned(self.placed(item.into_inner()))).collect())
            }
            DeValue::Table(entries) => {
                let entries =
                    entries.into_iter().map(|(name, value)| (name.into_inner(), self.placed(value.into_inner())));
                DeValue::Table(entries.map(|(name, value)| (self.spanned(name), self.spanned(value))).collect())
            }
            other => other,
        }
    }

    fn spanned<T>(&self, value: T) -> Spanned<T> {
        Spanned::new(self.span.clone(), value)
    }
}

fn name_of(item: &Spanned<DeValue<'_>>) -> String {
    let name = item.get_ref().as_table().and_then(|table| table.get("name"));
    name.and_then(|name| name.get_ref().as_str()).unwrap_or_default().to_owned()
}

/// What follows in a variable's name.
fn onwards(rest: &[&str]) -> String {
    rest.iter().map(|part| format!("{BETWEEN}{}", part.to_uppercase())).collect()
}

fn unknown_key(section: Key, before: &str, name: &str, rest: &[&str]) -> Refused {
    if let Some(key) = section.reserved().iter().find(|key| written(key) == name) {
        return Refused(RESERVED_KEY, format!("`{key}` is not supported; remove the variable"));
    }
    let known: Vec<String> = section.keys().map(|key| written(key.name)).collect();
    let advice = match nearest(name, known.iter().map(String::as_str)) {
        Some(near) => format!("did you mean {before}{near}{}?", onwards(rest)),
        None => format!("{before} must be followed by one of {}", known.join(", ")),
    };
    Refused(UNKNOWN_KEY, format!("unknown key {name}; {advice}"))
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::{
        super::{Config, Wrong},
        *,
    };

    const SHOP: &str = r#"
[host]
console = "127.0.0.1:8080"

[[topic]]
name = "shop"
subscriptions = [{ name = "bills-2", requires_session = true }, { name = "mail", filter = "a = 1" }]

[[queue]]
name = "in.voices"

[servicebus.prod]

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "bills-2" }
retry = { base = "1s", rules = [{ kind = "timeout", attempts = 2 }] }

[handler.payment]
config = { currency = "EUR", Rate = 3 }
"#;

    fn with(variables: &[(&str, &str)]) -> Result<Config, String> {
        let variables: Vec<Variable> = variables
            .iter()
            .map(|(name, value)| Variable { name: (*name).to_owned(), value: Some((*value).to_owned()) })
            .collect();
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("connection.txt");
        let secret = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=Root;SharedAccessKey=none";
        std::fs::write(&file, secret).expect("written");
        let connection = Variable {
            name: "SPRAG_SERVICEBUS__PROD__CONNECTION".to_owned(),
            value: Some(format!("file:{}", file.display())),
        };
        let all: Vec<Variable> = [connection].into_iter().chain(variables).collect();
        Document::new(SHOP, Path::new("/somewhere"), &all)
            .parse()
            .map_err(|findings| Wrong { file: "sprag.toml".into(), findings }.to_string())
    }

    #[test]
    fn every_kind_of_value_can_be_given() {
        let config = with(&[
            ("SPRAG_HOST__CONSOLE", "127.0.0.1:9"),
            ("SPRAG_HOST__CONSOLE_NAMES", "sprag, sprag.example.com"),
            ("SPRAG_HOST__WATCH", "True"),
            ("SPRAG_HOST__SHUTDOWN_GRACE", "\"00:00:05\""),
            ("SPRAG_EMBEDDED__LISTEN", "off"),
            (
                "SPRAG_EMBEDDED__TLS",
                "{ listen = \"127.0.0.1:5671\", certificate = \"/tls/c.pem\", key = \"/tls/k.pem\" }",
            ),
            ("SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT", "3"),
            ("SPRAG_TOPIC__SHOP__SUBSCRIPTIONS__BILLS_2__LOCK_DURATION", "10s"),
            ("SPRAG_TOPIC__SHOP__SUBSCRIPTIONS__MAIL__FILTER__SUBJECT", "x"),
            ("SPRAG_ENDPOINT__BILLING__INBOX__RETENTION", "30d"),
            ("SPRAG_ENDPOINT__BILLING__RETRY__ATTEMPTS", "7"),
            ("SPRAG_ENDPOINT__BILLING__RETRY__RULES", "[{ kind = \"trap\", attempts = 1 }]"),
            ("SPRAG_HANDLER__PAYMENT__CONFIG__CURRENCY", "NOK\r"),
            ("SPRAG_HANDLER__PAYMENT__CONFIG__RATE", "4"),
            ("SPRAG_HANDLER__PAYMENT__CONFIG__NEW_ONE", "1"),
            ("SPRAG_HANDLER__PAYMENT__LIMITS__MEMORY", "128Mi"),
        ])
        .unwrap_or_else(|wrong| panic!("{wrong}"));
        assert_eq!((config.host.console.port(), config.host.watch), (9, true));
        assert_eq!(config.host.console_names, ["sprag", "sprag.example.com"]);
        assert_eq!(config.host.shutdown_grace, Duration::from_secs(5));
        assert!(config.embedded.is_written && config.embedded.listen.is_asked_for);
        assert_eq!(config.embedded.tls.as_ref().expect("a port").key, Path::new("/tls/k.pem"));
        assert_eq!(config.queues[0].max_delivery_count, 3);
        let [bills, mail] = &config.topics[0].subscriptions[..] else { panic!("two subscriptions") };
        assert_eq!((bills.lock_duration, bills.requires_session), (Duration::from_secs(10), true));
        assert!(format!("{:?}", mail.filter).contains("Correlation"));
        let endpoint = &config.endpoints[0];
        assert_eq!(endpoint.inbox.as_ref().expect("an inbox").retention, Duration::from_secs(30 * 86_400));
        let retry = endpoint.retry.as_ref().expect("a retry");
        assert_eq!((retry.schedule.attempts, retry.schedule.base), (7, Duration::from_secs(1)));
        assert_eq!(retry.rules[0].kind.as_deref(), Some("trap"));
        let handler = config.handler(&"payment".into());
        let entries = [("Rate", "4"), ("currency", "NOK"), ("new_one", "1")];
        assert_eq!(handler.config, Some(entries.map(|(name, value)| (name.to_owned(), value.to_owned())).into()));
        assert_eq!(handler.secret_keys, entries.map(|(name, _)| name.to_owned()).into());
        assert_eq!(handler.limits.memory, 128 << 20);
        assert_eq!(config.servicebus["prod"].connection.host, "ns.servicebus.windows.net");
    }

    #[test]
    fn what_is_wrong_is_said_with_the_variable_that_it_came_from() {
        for (name, value, expected) in [
            (
                "SPRAG_HOST__CONSOL",
                "x",
                "environment variable SPRAG_HOST__CONSOL: unknown key CONSOL; did you mean SPRAG_HOST__CONSOLE? [SPR0102]",
            ),
            ("SPRAG_HOTS__CONSOLE", "x", "did you mean SPRAG_HOST__CONSOLE?"),
            ("SPRAG_host__console", "x", "did you mean SPRAG_HOST__CONSOLE?"),
            ("SPRAG_HOST__", "x", "SPRAG_HOST__ must be followed by one of ENGINE, DATA"),
            ("SPRAG_HOST__TLS", "x", "`tls` is not supported; remove the variable [SPR0103]"),
            (
                "SPRAG_HOST__CONSOLE",
                "8080",
                "environment variable SPRAG_HOST__CONSOLE: `console` in [host]: \"8080\" is not an address",
            ),
            ("SPRAG_HOST__CONSOLE", "", "is not an address"),
            ("SPRAG_HOST__CONSOLE__PORT", "1", "`console` has no nested keys; did you mean SPRAG_HOST__CONSOLE?"),
            ("SPRAG_HOST__WATCH", "yes", "`watch`: expected a value such as false, not \"yes\""),
            ("SPRAG_HOST__MAX_SIZE", "1KiB", "\"1KiB\" is not between 16MiB and 16TiB"),
            (
                "SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT",
                "many",
                "`max_delivery_count`: expected a value such as 10, not \"many\"",
            ),
            ("SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT", "0", "0 is not between 1 and 2000"),
            (
                "SPRAG_QUEUE__INVOICES__TTL",
                "1d",
                "no `queue` is called INVOICES; did you mean SPRAG_QUEUE__IN_VOICES__TTL?",
            ),
            ("SPRAG_QUEUE__IN_VOICES__NAME", "x", "change its name in the file"),
            (
                "SPRAG_QUEUE__IN_VOICES",
                "x",
                "a key is missing after \"in.voices\", as in SPRAG_QUEUE__IN_VOICES__REQUIRES_SESSION",
            ),
            ("SPRAG_STORE__MAIN__URL", "x", "declare it in the configuration file first"),
            (
                "SPRAG_ENDPOINT__BILLING__RETRY__RULES__0__KIND",
                "x",
                "the entries of `rules` have no names; set the whole list: SPRAG_ENDPOINT__BILLING__RETRY__RULES='[{",
            ),
            ("SPRAG_ENDPOINT__BILLING__RETRY", "often", "expected a TOML inline table"),
            (
                "SPRAG_ENDPOINT__BILLING__RETRY",
                "{ bse = \"1s\" }",
                "environment variable SPRAG_ENDPOINT__BILLING__RETRY: unknown key `bse`",
            ),
            ("SPRAG_ENDPOINT__BILLING__STORE", "main", "there is no [store.main]"),
        ] {
            let said = with(&[(name, value)]).expect_err(name);
            assert!(said.contains(expected), "{name}: {said}");
        }
        let text = Variable { name: "SPRAG_HOST__DATA".to_owned(), value: None };
        let findings = Document::new("", Path::new("."), &[text]).parse().expect_err("it is wrong");
        assert_eq!((findings[0].text.as_str(), findings[0].at), ("it is not UTF-8", None));
    }

    /// Two that are written alike cannot be told apart.
    #[test]
    fn a_name_that_can_be_two_is_refused() {
        let text = "[[queue]]\nname = \"a-b\"\n[[queue]]\nname = \"a.b\"\n";
        let variable = Variable { name: "SPRAG_QUEUE__A_B__TTL".to_owned(), value: Some("1d".to_owned()) };
        let findings = Document::new(text, Path::new("."), &[variable]).parse().expect_err("it is wrong");
        assert_eq!(findings[0].text, "A_B matches both a-b and a.b; set the value in the file");
    }

    /// No key has two underscores in a row or two ways to be read, and every table that has names says so.
    #[test]
    fn the_form_is_unambiguous_for_every_key() {
        for key in crate::config::tests::all_keys() {
            assert_eq!(written(key.name).to_lowercase(), key.name, "a key is written as it is, in capitals");
        }
        for key in Key::root().keys() {
            assert!(key.element().kind() == Kind::Table, "[{}] must be a table", key.name);
        }
        for (name, expected) in
            [("a--b", "A_B"), ("_a_", "A"), ("Größe 2", "GRÖSSE_2"), ("orders/billing", "ORDERS_BILLING")]
        {
            assert_eq!(written(name), expected);
        }
    }
}
