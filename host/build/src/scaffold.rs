//! A new handler's project, which builds and runs as it is.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::error::Doing;
use crate::{Error, Import, Language, embedded, files, sdk};

const README: &str = include_str!("../templates/README.md");
pub(crate) const SPRAG_TOML: &str = include_str!("../templates/sprag.toml");
/// Node.js 20 cannot run TypeScript. `sprag build` would install tsx if it were a development dependency.
pub(crate) const TSX: &str = "npx --yes --prefer-offline tsx@4.23.16 --import";
const GITIGNORE: &str = "/handlers/*.wasm\n/.sprag\ntarget\nnode_modules\n__pycache__\n.venv\n";

/// Writes a handler's project into the folder `name` under `parent`, and answers that folder.
pub fn new(parent: &Path, name: &str, language: Language, with: &[Import]) -> Result<PathBuf, Error> {
    check_name(name)?;
    if language == Language::C && with.contains(&Import::Http) {
        return Err(Error::Unsupported(
            "the C SDK has no HTTP client; choose another language, or remove http from --with".into(),
        ));
    }
    let folder = parent.join(name);
    match fs::read_dir(&folder) {
        Ok(mut entries) => {
            if entries.next().is_some() {
                return Err(Error::NotEmpty(folder));
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Err(Error::NotEmpty(folder)),
        Err(source) => return Err(Error::Io { doing: format!("reading {}", folder.display()), source }),
    }

    let with: Vec<Import> = BTreeSet::from_iter(with.iter().copied()).into_iter().collect();
    let write = |path: &str, text: &str| {
        let file = folder.join(path);
        let doing = || format!("writing {}", file.display());
        fs::create_dir_all(file.parent().expect("files lie in the project's folder")).doing(doing)?;
        fs::write(&file, text).doing(doing)
    };
    let fill = |template: &str| fill(template, name, &with);

    match language {
        Language::Rust => {
            write("Cargo.toml", &fill(include_str!("../templates/rust/Cargo.toml.in")))?;
            write("Cargo.lock", embedded::RUST_LOCK)?;
            write("src/lib.rs", &fill(include_str!("../templates/rust/lib.rs")))?;
        }
        Language::JavaScript => {
            write("package.json", &fill(include_str!("../templates/javascript/package.json")))?;
            write("handler.js", &fill(include_str!("../templates/javascript/handler.js")))?;
            write("handler.test.js", &fill(include_str!("../templates/javascript/handler.test.js")))?;
        }
        Language::Python => {
            write("handler.py", &fill(include_str!("../templates/python/handler.py")))?;
            write("tests/test_handler.py", &fill(include_str!("../templates/python/test_handler.py")))?;
            write("pytest.ini", include_str!("../templates/python/pytest.ini"))?;
            add_conftest(&folder)?;
        }
        Language::C => {
            write("handler.c", &fill(include_str!("../templates/c/handler.c")))?;
            write("tests/test_handler.c", &fill(include_str!("../templates/c/test_handler.c")))?;
            write("Makefile", include_str!("../templates/c/Makefile"))?;
        }
    }
    sdk::install(&folder, language)?;
    // The SDKs in Rust and C bring their world with them; a component of theirs imports what it calls.
    if matches!(language, Language::JavaScript | Language::Python) {
        write("wit/world.wit", &embedded::world("guest", name, &with))?;
        write(&format!("wit/{}", embedded::CONTRACT_FILE), embedded::CONTRACT)?;
        if with.contains(&Import::Http) {
            write(&format!("wit/{}", embedded::WASI_HTTP_FILE), embedded::WASI_HTTP)?;
        }
    }
    write("sprag.toml", &fill(SPRAG_TOML))?;
    write("README.md", &fill(README).replace("{{source}}", source(language)).replace("{{sdk}}", sdk_text(language)))?;
    write(".gitignore", GITIGNORE)?;
    write("handlers/.gitkeep", "")?;
    Ok(folder)
}

/// Like [`new`], for TypeScript: a JavaScript project with a typed entry module.
pub fn new_typescript(parent: &Path, name: &str, with: &[Import]) -> Result<PathBuf, Error> {
    let folder = new(parent, name, Language::JavaScript, with)?;
    for file in ["handler.js", "handler.test.js"].map(|name| folder.join(name)) {
        fs::rename(&file, file.with_extension("ts")).doing(|| format!("renaming {}", file.display()))?;
    }
    for (file, javascript, typescript) in [
        ("handler.ts", "message.json()", "message.json<{ name?: string }>()"),
        ("package.json", "handler.js", "handler.ts"),
        ("package.json", "node --import", TSX),
        // Node.js 20 does not find TypeScript tests by itself.
        ("package.json", "--test", "--test $(find . -name node_modules -prune -o -name '*.test.ts' -print)"),
        ("README.md", "handler.js", "handler.ts"),
    ] {
        let file = folder.join(file);
        files::write(&file, &files::read(&file)?.replace(javascript, typescript))?;
    }
    files::write(&folder.join("tsconfig.json"), include_str!("../templates/typescript/tsconfig.json"))?;
    Ok(folder)
}

/// Writes the pytest hooks that keep several handlers' modules apart, unless there is a `conftest.py`.
pub(crate) fn add_conftest(folder: &Path) -> Result<(), Error> {
    let file = folder.join("conftest.py");
    if file.exists() {
        return Ok(());
    }
    files::write(&file, include_str!("../templates/python/conftest.py"))
}

fn source(language: Language) -> &'static str {
    match language {
        Language::Rust => "src/lib.rs",
        Language::JavaScript => "handler.js",
        Language::Python => "handler.py",
        Language::C => "handler.c",
    }
}

fn sdk_text(language: Language) -> &'static str {
    match language {
        Language::Rust => {
            "Run the unit tests with `cargo test`.\n\n\
             `sprag-handler/` is the SDK. Enable its features `state`, `sql`, `config` and `http` in `Cargo.toml`.\n\
             `Cargo.lock` starts with the versions that the SDK was tested with; `cargo update` upgrades them."
        }
        Language::JavaScript => {
            "Run the unit tests with `npm test`.\n\n\
             `sprag/` is the SDK, and `wit/world.wit` lists the host interfaces that the handler imports.\n\
             The build bundles the dependencies in `package.json`. Web APIs work, and so do the Node.js modules\n\
             that need no operating system.\n\
             `fetch` needs the import `wasi:http/outgoing-handler@0.2.0`."
        }
        Language::Python => {
            "Run the unit tests with `pytest`.\n\n\
             `sprag/` is the SDK, and `wit/world.wit` lists the host interfaces that the handler imports.\n\
             The build bundles the packages in `requirements.txt` or `pyproject.toml`. Those written in Rust, such as\n\
             pydantic, need Rust; other native code is not supported."
        }
        Language::C => {
            "Run the unit tests with `make test`, which needs a native C compiler.\n\n\
             `sprag/sprag.h` documents the SDK. The build compiles every `.c` file in and below this directory.\n\
             The C library works, without threads and sockets. `stderr` and flushed `stdout` go to the log."
        }
    }
}

/// Lines that end in `{{state}}`, `{{sql}}`, `{{config}}`, `{{no-state}}` and so on, or `{{granted}}`, stay only if that fits; the mark goes.
pub(crate) fn fill(template: &str, name: &str, with: &[Import]) -> String {
    // What is called first is the host's own console: there is something to call wherever this runs.
    let all =
        [(Import::State, "\"state\""), (Import::Sql, "\"sql:embedded\""), (Import::Http, "\"http:localhost:8080\"")];
    let grants: Vec<&str> =
        all.into_iter().filter_map(|(import, grant)| with.contains(&import).then_some(grant)).collect();
    let mut text = String::new();
    'lines: for line in template.lines() {
        let mut line = line.to_owned();
        for import in Import::ALL {
            for (mark, wanted) in [(format!("{{{{{import}}}}}"), true), (format!("{{{{no-{import}}}}}"), false)] {
                if let Some(rest) = line.strip_suffix(&mark) {
                    if with.contains(&import) != wanted {
                        continue 'lines;
                    }
                    line = rest.trim_end().to_owned();
                }
            }
        }
        if let Some(rest) = line.strip_suffix("{{granted}}") {
            if grants.is_empty() {
                continue;
            }
            line = rest.trim_end().to_owned();
        }
        text.push_str(&line);
        text.push('\n');
    }
    let features: String = with.iter().map(|import| format!(", \"{import}\"")).collect();
    text.replace("{{name}}", name).replace("{{features}}", &features).replace("{{grants}}", &grants.join(", "))
}

/// A name that is good as a package, a file, a queue and an endpoint, on every system and in every language.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let refused = |reason| Err(Error::Name { name: name.to_owned(), reason });
    if name.is_empty() || name.len() > 64 {
        return refused("it must have 1 to 64 characters");
    }
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return refused("it must begin with a lower-case letter, a to z");
    }
    if !name.chars().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-') {
        return refused("only a to z, 0 to 9 and hyphens are allowed");
    }
    if name.split('-').any(str::is_empty) {
        return refused("a hyphen must be between two words");
    }
    if RESERVED.contains(&name) {
        return refused("it is a reserved word or the name of a library");
    }
    Ok(())
}

/// Names that Cargo refuses for a package or that hide a module the handler needs.
const RESERVED: [&str; 63] = [
    "abstract",
    "alloc",
    "as",
    "async",
    "await",
    "become",
    "box",
    "break",
    "build",
    "con",
    "config",
    "const",
    "continue",
    "core",
    "crate",
    "deps",
    "do",
    "dyn",
    "else",
    "enum",
    "examples",
    "extern",
    "false",
    "final",
    "fn",
    "for",
    "gen",
    "if",
    "impl",
    "in",
    "incremental",
    "let",
    "loop",
    "macro",
    "match",
    "mod",
    "move",
    "mut",
    "nul",
    "override",
    "priv",
    "pub",
    "ref",
    "return",
    "self",
    "serde",
    "sprag",
    "sprag-handler",
    "sprag-sdk",
    "static",
    "std",
    "struct",
    "super",
    "test",
    "trait",
    "true",
    "try",
    "type",
    "unsafe",
    "use",
    "where",
    "while",
    "yield",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Project;

    #[test]
    fn names_that_break_somewhere_are_refused_with_the_reason() {
        for (name, reason) in [
            ("", "1 to 64"),
            (&*"a".repeat(65), "1 to 64"),
            ("Orders", "lower-case"),
            ("1st", "lower-case"),
            ("../up", "lower-case"),
            ("my orders", "hyphens"),
            ("bestellungen-ä", "hyphens"),
            ("orders--two", "between two words"),
            ("orders-", "between two words"),
            ("test", "reserved"),
        ] {
            let error = check_name(name).unwrap_err().to_string();
            assert!(error.contains(reason), "{name:?}: {error}");
        }
        for name in ["orders", "orders-2", "a"] {
            check_name(name).unwrap();
        }
    }

    #[test]
    fn an_existing_folder_is_refused_unless_it_is_empty() {
        let parent = tempfile::tempdir().unwrap();
        fs::create_dir(parent.path().join("empty")).unwrap();
        new(parent.path(), "empty", Language::Python, &[]).unwrap();
        let again = new(parent.path(), "empty", Language::Python, &[]).unwrap_err().to_string();
        assert!(again.ends_with("empty exists and is not empty"), "{again}");
        fs::write(parent.path().join("file"), "").unwrap();
        assert!(new(parent.path(), "file", Language::Rust, &[]).unwrap_err().to_string().contains("exists"));
    }

    #[test]
    fn a_new_project_is_found_under_its_name_and_has_no_mark_of_a_template_left() {
        for language in Language::ALL {
            for with in [
                &[][..],
                &[Import::State],
                &[Import::Sql],
                &[Import::Http],
                &[Import::Config, Import::State, Import::Sql, Import::Http, Import::State],
            ] {
                let parent = tempfile::tempdir().unwrap();
                if language == Language::C && with.contains(&Import::Http) {
                    let error = new(parent.path(), "orders", language, with).unwrap_err().to_string();
                    assert!(error.contains("no HTTP client") && !parent.path().join("orders").exists(), "{error}");
                    continue;
                }
                let folder = new(parent.path(), "orders", language, with).unwrap();
                let found = Project::find(&folder).unwrap().remove(0);
                assert_eq!((found.name.as_str(), found.language), ("orders", language));
                assert_eq!(found.default_out().file_name().unwrap(), "handlers");
                for file in ["sprag.toml", "README.md", source(language)] {
                    let text = fs::read_to_string(folder.join(file)).unwrap();
                    assert!(!text.contains("{{"), "{file}: {text}");
                    assert!(text.contains("orders"), "{file} names the handler: {text}");
                }
                let configuration: toml::Table =
                    toml::from_str(&fs::read_to_string(folder.join("sprag.toml")).unwrap()).unwrap();
                let handler = &configuration["handler"]["orders"];
                assert_eq!(handler.get("config").is_some(), with.contains(&Import::Config));
                let granted = with.iter().any(|import| *import != Import::Config);
                assert_eq!(handler.get("grant").is_some(), granted);
                let inbox = if with.contains(&Import::Sql) { "inbox.mode = 'transaction'" } else { "" };
                let endpoint: toml::Table = toml::from_str(&format!("name = 'orders'\n{inbox}")).unwrap();
                assert_eq!(configuration["endpoint"][0].as_table(), Some(&endpoint));
            }
        }
    }
}
