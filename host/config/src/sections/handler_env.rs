//! A handler's environment variables: its `env` table and its `env_file`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use dotenv_ng_core::{EnvLoader, EnvSequence};
use toml::de::DeValue;

use crate::{
    document::{BAD_VALUE, Node, SECRET},
    json::to_json,
    secrets::{self, read_text},
};

#[derive(Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// The names whose values are not written in the configuration file.
    pub(super) secrets: BTreeSet<String>,
}

/// `env` takes precedence over the file.
pub(super) fn read_variables(handler: &Node<'_>, file: Option<&Path>) -> Variables {
    let mut variables = Variables::default();
    if let Some(file) = file.filter(|_| !handler.document.is_offline) {
        variables.values = read_file(handler, file).unwrap_or_default();
        variables.secrets = variables.values.keys().cloned().collect();
    }
    let table = handler.get("env");
    for name in table.names() {
        let entry = table.entry(name);
        variables.values.extend(read_entry(&table, name).map(|value| (name.to_owned(), value)));
        if entry.is_override() || entry.text().is_some_and(secrets::is_reference) {
            variables.secrets.insert(name.to_owned());
        } else {
            variables.secrets.remove(name);
        }
    }
    for name in table.names().into_iter().filter(|name| !table.entry(name).text().is_some_and(secrets::is_reference)) {
        if variables.values.get(name).is_some_and(|value| has_reference(value, &variables.values)) {
            handler.document.warn(format!(
                "the variable {name} of {} looks like a reference, but is not expanded; write its whole value, or \
                 put {name} = \"env:NAME\" into `env`",
                handler.label
            ));
        }
    }
    variables
}

fn read_entry(table: &Node<'_>, name: &str) -> Option<String> {
    let entry = table.entry(name);
    if name.is_empty() || name.contains(['=', '\0']) {
        entry.report(BAD_VALUE, format!("{name:?} cannot name a variable: it is empty, or contains `=` or a NUL byte"));
    }
    let written = table.table()?.get(name)?;
    let source = entry.document.text.get(written.span());
    let value = match (written.get_ref(), source) {
        (DeValue::String(text), _) => entry.check(SECRET, entry.document.dereference(text))?,
        (DeValue::Datetime(time), None) => time.to_string(),
        (value @ (DeValue::Array(_) | DeValue::Table(_)), _) | (value, None) => to_json(value),
        (_, Some(source)) => source.to_owned(),
    };
    if value.contains('\0') {
        entry.report(BAD_VALUE, format!("the variable {name} contains a NUL byte; encode binary data, as with Base64"));
    }
    if entry.text().is_none() && source == Some(&value) && value.contains('_') && !value.starts_with(['[', '{']) {
        let subject = &entry.subject;
        entry.document.warn(format!("{subject} reaches the handler with its underscores; remove them, or add quotes"));
    }
    if value.is_empty() && entry.secret_file().is_some() {
        entry.document.warn(format!("{} names an empty file", entry.subject));
    }
    Some(value)
}

fn read_file(handler: &Node<'_>, file: &Path) -> Option<BTreeMap<String, String>> {
    let node = handler.get("env_file");
    let path = node.document.base.join(file);
    let unreadable = |error| format!("cannot read {}: {error}", path.display());
    let text = node.check(SECRET, read_text(&path).map_err(unreadable))?;
    let loaded = EnvLoader::with_reader(text.as_bytes()).sequence(EnvSequence::InputOnly).substitution(false).load();
    let invalid = |error| match error {
        // Its own text quotes the line, which may hold a secret.
        dotenv_ng_core::Error::Parse(error, _) => format!("{}:{}: {}", path.display(), error.line(), error.kind()),
        error => format!("{}: {error}", path.display()),
    };
    let values = BTreeMap::from_iter(node.check(BAD_VALUE, loaded.map_err(invalid))?);
    let assignments = text.lines().filter_map(|line| line.split_once('='));
    let assignments = assignments.map(|(name, value)| (name.trim().trim_start_matches("export ").trim(), value.trim()));
    // As in the loader, the last assignment to a name counts.
    let assignments = BTreeMap::from_iter(assignments);
    for (name, value) in values.iter().filter(|(name, _)| !handler.get("env").has(name)) {
        let written = assignments.get(name.as_str()).copied().unwrap_or_default();
        if let Some(problem) = describe_ambiguity(without_comment(written), value) {
            let fix = format!("write the final value in single quotes and without escapes, or set {name} in `env`");
            node.report(BAD_VALUE, format!("{name} in {} {problem}; {fix}", path.display()));
        }
    }
    Some(values)
}

/// Cuts the text after `=` behind its first closing quote, even an escaped one, or else at the `#` of its comment.
fn without_comment(written: &str) -> &str {
    let end = match written.chars().next() {
        Some(quote @ ('"' | '\'')) => written[1..].find(quote).map(|at| at + 2),
        Some('#') => Some(0),
        _ => [" #", "\t#"].into_iter().filter_map(|start| written.find(start)).min().map(|at| at + 1),
    };
    &written[..end.unwrap_or(written.len())]
}

/// Where the dotenv loaders of Node.js and Python read a value differently from each other or from this one.
fn describe_ambiguity(written: &str, value: &str) -> Option<&'static str> {
    let is_expanded = |rest: &str| rest.starts_with(|it: char| it.is_ascii_alphabetic() || "_{(".contains(it));
    let is_reference = value.split('$').skip(1).any(is_expanded) || has_reference(value, &BTreeMap::new());
    if is_reference && !written.starts_with('\'') {
        return Some("refers to another value, which Sprag does not expand");
    }
    let is_quoted = written.starts_with(['"', '\'']);
    let escaped = match written.chars().next()? {
        '`' => return Some("is in backticks, which only some dotenv loaders remove"),
        '"' => "\\'\"$abftv",
        '\'' => "\\'",
        _ => "\\'\"$# \t",
    };
    let mut pairs = written.chars().zip(written.chars().skip(1));
    if pairs.any(|(first, second)| first == '\\' && escaped.contains(second)) {
        return Some("has a backslash that only some dotenv loaders read as an escape");
    }
    (!is_quoted && value.contains('#')).then_some("has a `#` that some dotenv loaders read as a comment")
}

/// `${NAME}`, `$(command)`, `env:NAME`, or `$NAME` for another variable or as the whole value. A password may have `$`.
fn has_reference(value: &str, variables: &BTreeMap<String, String>) -> bool {
    let is_name_part = |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || letter == '_';
    let is_name = |text: &str| text.starts_with(|it: char| it.is_ascii_uppercase()) && text.chars().all(is_name_part);
    let is_reference = |rest: &str| {
        let name =
            rest.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').next().unwrap_or_default();
        rest.starts_with('{') && rest.contains('}') || variables.contains_key(name)
    };
    let is_whole = ["$", "env:"].iter().any(|prefix| value.strip_prefix(prefix).is_some_and(is_name));
    is_whole || value.starts_with("$(") && value.ends_with(')') || value.split('$').skip(1).any(is_reference)
}

#[cfg(test)]
mod tests {
    use crate::{Config, document::Document, variables::Variable};

    fn load(handler: &str, file: &[u8], variables: &[Variable]) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(".env"), file).unwrap();
        let text = format!("[[endpoint]]\nname = 'a'\n[handler.a]\n{handler}");
        Document::new(&text, directory.path(), variables).parse().map_err(|findings| format!("{findings:?}"))
    }

    fn values(config: &Config) -> Vec<String> {
        config.handler(&"a".into()).env.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    const ENTRIES: [&str; 8] = [
        "API_VERSION=2024-06-20",
        "AT=2024-06-20 10:00:00",
        "CHAIN_ID=0x89",
        "CLIENT_ID=123456789012345678901",
        "FLAG=true",
        "LIMIT=inf",
        "RATE=1.10e3",
        "SMS_FROM=+15555550100",
    ];

    #[test]
    fn entries_keep_their_text_in_the_table_and_in_a_file() {
        let pasted = load(&format!("[handler.a.env]\n{}", ENTRIES.join("\r\n")), b"", &[]).unwrap();
        let from_file = load("env_file = '.env'", format!("\u{feff}{}", ENTRIES.join("\r\n")).as_bytes(), &[]).unwrap();
        for config in [pasted, from_file] {
            assert_eq!(values(&config), ENTRIES);
            assert_eq!(config.warnings(), [""; 0]);
        }
    }

    #[test]
    fn the_table_and_the_hosts_variables_replace_a_files_entries() {
        let file = b"export A='x y' # note\nB=\"1\\n2\"\nC=file\nDB=file:./dev.db\nHASH='$2b$10$Abc'\n";
        let set = |name: &str, value: &str| Variable {
            name: format!("SPRAG_HANDLER__A__ENV__{name}"),
            value: Some(value.to_owned()),
        };
        let variables = [set("DB__HOST", "db"), set("PORT", "0x50")];
        let config =
            load("env_file = '.env'\nenv = { C = 'table', DB_HOST = 'x', PORT = 1 }", file, &variables).unwrap();
        let expected = [
            "A=x y",
            "B=1\n2",
            "C=table",
            "DB=file:./dev.db",
            "DB_HOST=x",
            "DB__HOST=db",
            "HASH=$2b$10$Abc",
            "PORT=0x50",
        ];
        assert_eq!(values(&config), expected);
        let secrets = Vec::from_iter(config.handler(&"a".into()).secret_variables);
        assert_eq!(secrets, ["A", "B", "DB", "DB__HOST", "HASH", "PORT"]);
        assert_eq!(config.warnings(), [""; 0]);
    }

    #[test]
    fn a_value_that_dotenv_loaders_read_differently_is_refused() {
        for (file, expected) in [
            ("KEY=hunter2#3", "has a `#`"),
            ("NAME=hunter2's # a comment", "has a `#`"),
            ("KEY=`hunter2`", "is in backticks"),
            (r"SHARE=\\hunter2\a", "has a backslash"),
            (r"SHARE='\\hunter2\a'", "has a backslash"),
        ] {
            let error = load("env_file = '.env'", file.as_bytes(), &[]).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{file}: {error}");
        }
        let config = load("env_file = '.env'", br"KEY='a#b `c` d\e'", &[]).unwrap();
        assert_eq!(values(&config), [r"KEY=a#b `c` d\e"]);
        let commented = br#"A="x" # say \"hi\" to $USER
B=$5 # C:\\temp
C=# \\"#;
        assert_eq!(values(&load("env_file = '.env'", commented, &[]).unwrap()), ["A=x", "B=$5", "C="]);
    }

    #[test]
    fn a_doubtful_entry_in_the_table_gets_a_warning_without_its_value() {
        for (handler, file, expected) in [
            ("env = { KEY = '$OTHER' }", "", "KEY of [handler.a] looks like a reference"),
            ("env = { LIMIT = 1_000 }", "", "with its underscores"),
            ("env = { KEY = 'file:.env' }", "\n", "names an empty file"),
        ] {
            let warnings = load(handler, file.as_bytes(), &[]).unwrap().warnings();
            assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{file}: {warnings:?}");
            assert!(!warnings[0].contains("hunter2"), "{warnings:?}");
        }
    }

    #[test]
    fn a_reference_in_a_file_is_refused_unless_it_is_in_single_quotes_or_replaced() {
        let values =
            ["pg://${DB_HOST}/hunter2", "${PORT:-80}", "pg://$user:$_a@db", "$HOME/data", "a$(date)", "env:OTHER"];
        for value in values {
            for written in [value.to_owned(), format!("\"{value}\""), format!("\"{value}\n${{HOST}}\"")] {
                let file = format!("HOST=a\nURL='first'\nexport URL = {written}");
                let error = load("env_file = '.env'", file.as_bytes(), &[]).unwrap_err();
                assert!(error.contains("URL in ") && !error.contains("hunter2"), "{written}: {error}");
                let replaced = load("env_file = '.env'\nenv.URL = 'pg://a'", file.as_bytes(), &[]).unwrap();
                assert_eq!(replaced.warnings(), [""; 0]);
            }
            let config = load("env_file = '.env'", format!("HOST=a\nURL='{value}' # ${{A}}").as_bytes(), &[]).unwrap();
            assert_eq!(config.handler(&"a".into()).env["URL"], value);
            assert_eq!(config.warnings(), [""; 0]);
        }
    }

    #[test]
    fn an_unreadable_file_is_named_without_its_content() {
        let error = load("env_file = '.env'", b"A=1\nKEY=\"hunter2", &[]).unwrap_err();
        assert!(error.contains(".env:2: unterminated") && !error.contains("hunter2"), "{error}");
        assert!(load("env_file = 'missing.env'", b"", &[]).unwrap_err().contains("cannot read"));
    }
}
