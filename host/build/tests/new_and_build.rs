//! `new` and `build` with the real compilers: what a user gets who types the two commands.

#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use sprag_build::{
    Built, Error, Import, Language, Progress, Project, Toolbox, build, invalidate, new, new_typescript, update_sdk,
};
use sprag_runtime::{HandlerConfig, LoadError, Runtime, RuntimeConfig};
use wit_component::DecodedWasm;
use wit_parser::{WorldItem, WorldKey};

/// The tools that `./x` fetches; a bare `cargo test` shares them.
pub(crate) fn tools() -> PathBuf {
    let folder = env::var_os("SPRAG_TOOLS").map(PathBuf::from);
    folder.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.work/tools"))
}

pub(crate) fn toolbox() -> Toolbox {
    Toolbox::new(tools()).unwrap()
}

fn build_one(folder: &Path) -> Result<(Built, Vec<String>), Error> {
    let mut steps = Vec::new();
    let mut report = |progress: Progress<'_>| {
        if let Progress::Step(text) = progress {
            steps.push(text.to_owned());
        }
    };
    let built = build(&[folder.to_owned()], None, &toolbox(), &mut report)?.remove(0);
    Ok((built, steps))
}

/// Makes a project and builds it twice. Answers the Sprag interfaces that it imports.
fn new_builds(name: &str, language: Language, with: &[Import]) -> BTreeSet<String> {
    let parent = tempfile::tempdir().unwrap();
    let folder = new(parent.path(), name, language, with).unwrap();

    let (first, _) = build_one(&folder).unwrap_or_else(|error| panic!("{error}"));
    let file = fs::canonicalize(&folder).unwrap().join(format!("handlers/{name}.wasm"));
    assert_eq!((first.name.as_str(), &first.file, first.unchanged), (name, &file, false));
    assert_eq!(first.bytes, fs::metadata(&file).unwrap().len());
    let files: Vec<_> =
        fs::read_dir(folder.join("handlers")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(files.iter().filter(|name| *name != ".gitkeep").count(), 1, "nothing else lies beside it: {files:?}");
    assert_exports(&file);
    assert!(!sprag_runtime::is_unmarked(&fs::read(&file).unwrap()));

    let (again, steps) = build_one(&folder).unwrap();
    assert!(again.unchanged, "{steps:?}");
    assert_eq!(again.imports, first.imports);

    let has_http = first.imports.iter().any(|import| import.starts_with("wasi:http/outgoing-handler@0.2."));
    assert_eq!(has_http, with.contains(&Import::Http), "{:?}", first.imports);
    first.imports.into_iter().filter(|import| import.starts_with("sprag:")).collect()
}

fn assert_exports(file: &Path) {
    let DecodedWasm::Component(resolve, world) = wit_component::decode(&fs::read(file).unwrap()).unwrap() else {
        panic!("{} is no component", file.display());
    };
    for (export, parameters) in [("describe", 0), ("handle", 1)] {
        match resolve.worlds[world].exports.get(&WorldKey::Name(export.to_owned())) {
            Some(WorldItem::Function(function)) => assert_eq!(function.params.len(), parameters, "{export}"),
            other => panic!("{export}: {other:?}"),
        }
    }
}

fn interfaces(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| format!("sprag:handler/{name}@0.1.7")).collect()
}

fn sample_imports(language: Language) -> &'static [Import] {
    match language {
        Language::JavaScript | Language::Python => &[Import::Sql, Import::Config],
        Language::Rust | Language::C => &[],
    }
}

#[test]
fn javascript() {
    let with = new_builds("greeter-js", Language::JavaScript, sample_imports(Language::JavaScript));
    let expected = ["compute", "config", "context", "envelope", "log", "outgoing", "sql", "types", "workflow"];
    assert_eq!(with, interfaces(&expected));
}

#[test]
fn python() {
    let with = new_builds("greeter-py", Language::Python, sample_imports(Language::Python));
    let expected = ["compute", "config", "context", "envelope", "log", "outgoing", "sql", "types", "workflow"];
    assert_eq!(with, interfaces(&expected));
}

#[test]
fn an_edited_script_and_a_new_import_reuse_the_interpreters_native_code() {
    let parent = tempfile::tempdir().unwrap();
    let cache_dir = sprag_runtime::default_cache_dir();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() });
    for (language, file) in [(Language::JavaScript, "handler.js"), (Language::Python, "handler.py")] {
        let folder = new(parent.path(), &format!("edited-{language}"), language, &[]).unwrap();
        let load = |grant: &[&str]| {
            let bytes = fs::read(build_one(&folder).unwrap().0.file).unwrap();
            let grant = grant.iter().map(|name| (*name).to_owned()).collect();
            runtime.as_ref().unwrap().load(&bytes, HandlerConfig { grant, ..HandlerConfig::default() }, |_| {})
        };
        load(&[]).unwrap();
        let (source, event_type) = (folder.join(file), format!("Edited{}", std::process::id()));
        fs::write(&source, fs::read_to_string(&source).unwrap().replace("Greeting", &event_type)).unwrap();
        let edited = load(&[]).unwrap();
        assert_eq!((edited.info().event_types[0].as_str(), edited.cached()), (event_type.as_str(), true));

        let world = folder.join("wit/world.wit");
        let with_state = fs::read_to_string(&world).unwrap().replace('}', "import sprag:handler/state@0.1.7; }");
        fs::write(&world, with_state).unwrap();
        assert!(matches!(load(&[]), Err(LoadError::NotGranted { import, .. }) if import.contains("/state@")));
        assert!(load(&["state"]).unwrap().cached());
    }
}

/// The same process builds both versions.
#[test]
fn a_script_keeps_nothing_of_its_previous_build() {
    let parent = tempfile::tempdir().unwrap();
    let folder = new(parent.path(), "rebuilt", Language::JavaScript, &[]).unwrap();
    let (source, kept) = (folder.join("handler.js"), toolbox());
    let original = fs::read_to_string(&source).unwrap();
    let rebuild = |text: String| {
        fs::write(&source, text).unwrap();
        build(std::slice::from_ref(&folder), None, &kept, &mut |_| {})
    };
    let with_locale = |tag: &str| format!("{original}\nexport const format = new Intl.DateTimeFormat('{tag}');");
    rebuild(with_locale("ja-JP")).unwrap();
    assert!(rebuild("export {".to_owned()).unwrap_err().to_string().contains("handler.js:1"));
    rebuild(with_locale("de-DE")).unwrap();
    let component = fs::read(folder.join("handlers/rebuilt.wasm")).unwrap();
    let text = String::from_utf8_lossy(&component);
    assert!(text.contains("de-de") && !text.contains("ja-jp"));
}

/// A component in C imports what it calls, too; what its C library imports, the adapter for WASI has.
#[test]
fn c() {
    assert_eq!(new_builds("greeter-c", Language::C, &[]), interfaces(&["envelope", "log", "outgoing", "types"]));
    let with = new_builds("greeter-c-with", Language::C, &[Import::State, Import::Sql, Import::Config]);
    assert_eq!(with, interfaces(&["config", "envelope", "log", "outgoing", "sql", "state", "types"]));
}

fn append(file: &Path, text: &str) {
    fs::write(file, fs::read_to_string(file).unwrap() + text).unwrap();
}

#[test]
fn typescript_dependencies_are_installed_and_count_as_inputs() {
    let parent = tempfile::tempdir().unwrap();
    let folder = new_typescript(parent.path(), "typed", sample_imports(Language::JavaScript)).unwrap();
    let package = parent.path().join("vat");
    fs::create_dir(&package).unwrap();
    fs::write(package.join("package.json"), r#"{"name": "vat", "version": "1.0.0"}"#).unwrap();
    fs::write(package.join("index.js"), "export const vat = await Promise.resolve(19);").unwrap();
    fs::write(folder.join("package.json"), r#"{"dependencies": {"vat": "file:../vat"}}"#).unwrap();
    append(&folder.join("handler.ts"), "import 'vat';");
    assert!(!build_one(&folder).unwrap().0.unchanged);
    assert!(build_one(&folder).unwrap().0.unchanged);
    append(&package.join("index.js"), "import 'not-installed';");
    let error = build_one(&folder).unwrap_err().to_string();
    assert!(error.contains("Add the package") && !error.contains("external"), "{error}");
}

#[test]
fn updating_the_sdk_replaces_its_files_and_keeps_the_authors() {
    let parent = tempfile::tempdir().unwrap();
    let folder = new(parent.path(), "old", Language::Python, &[Import::State, Import::Http]).unwrap();
    fs::write(folder.join("pyproject.toml"), "[tool.sprag]\nedition = '2027'").unwrap();
    append(&folder.join("handler.py"), "# edited");
    append(&folder.join("wit/world.wit"), "// import other:package/api@0.1.0;");
    let files = ["handler.py", "sprag/__init__.py", "wit/world.wit", "wit/deps/sprag-handler/handler.wit"];
    let contents = || files.map(|file| fs::read_to_string(folder.join(file)).unwrap());
    let current = contents();
    for version in ["@0.1.0", "@0.1.1", "@0.1.2", "@0.1.3", "@0.1.4", "@0.1.5", "@0.1.6"] {
        for (file, text) in files.iter().zip(&current) {
            fs::write(folder.join(file), text.replace("@0.1.7", version)).unwrap();
        }
        update_sdk(&Project::find(&folder).unwrap()[0]).unwrap();
        assert_eq!(contents(), current);
    }
}

#[test]
fn an_error_in_the_source_is_shown_with_its_place_and_the_old_component_stays() {
    let parent = tempfile::tempdir().unwrap();
    for (language, source, broken, place) in [
        (Language::Rust, "src/lib.rs", "fn broken( {", "src/lib.rs:"),
        (Language::JavaScript, "handler.js", "const broken = ;", "handler.js:"),
        (Language::JavaScript, "handler.js", "throw new Error('at load');", "handler.js:"),
        (Language::Python, "handler.py", "import no_such_module", "no_such_module"),
        (Language::C, "handler.c", "char *broken(int a) { if (a) return 0; }", "handler.c:"),
    ] {
        let folder = new(parent.path(), &format!("broken-{language}"), language, sample_imports(language)).unwrap();
        let old = folder.join(format!("handlers/broken-{language}.wasm"));
        fs::write(&old, "old").unwrap();
        let text = fs::read_to_string(folder.join(source)).unwrap();
        fs::write(folder.join(source), format!("{text}\n{broken}\n")).unwrap();
        let error = build_one(&folder).unwrap_err();
        assert!(matches!(error, Error::Step { .. }), "{error}");
        assert!(error.to_string().contains(place), "{error}");
        assert!(!error.to_string().contains("\"reason\""), "Cargo's JSON is left out: {error}");
        assert_eq!(fs::read_to_string(&old).unwrap(), "old");
        fs::remove_dir_all(folder).unwrap();
    }
}

/// What [`build_elsewhere`] runs.
#[test]
#[ignore = "subprocess entry point of build_elsewhere"]
fn elsewhere_child() {
    let Some(folder) = env::var_os("SPRAG_BUILD_ELSEWHERE") else { return };
    match build_one(Path::new(&folder)) {
        Ok((_, steps)) => println!("said: built: {steps:?}"),
        Err(error) => println!("said: {error}"),
    }
}

/// Builds in a process of its own, with this `PATH` and these tools. Answers its steps, or the first line of the error.
fn build_elsewhere(folder: &Path, path: &str, tools: &Path) -> String {
    let child = Command::new(env::current_exe().unwrap())
        .args(["--ignored", "--exact", "builds::new_and_build::elsewhere_child", "--nocapture"])
        .env("SPRAG_BUILD_ELSEWHERE", folder)
        .env("SPRAG_TOOLS", tools)
        .env("PATH", path)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&child.stdout);
    let said = printed.lines().find_map(|line| line.split("said: ").nth(1));
    said.unwrap_or_else(|| panic!("{printed}")).to_owned()
}

#[test]
fn a_missing_tool_is_named_with_the_way_to_get_it() {
    let parent = tempfile::tempdir().unwrap();
    for (language, tool, way) in [
        (Language::JavaScript, "Node.js is missing", "https://nodejs.org"),
        (Language::Python, "Python is missing", "apt-get install python3-venv"),
        (Language::C, "Python is missing", "apt-get install --no-install-recommends clang lld wasi-libc"),
    ] {
        let folder = new(parent.path(), &format!("lonely-{language}"), language, &[]).unwrap();
        let error = build_elsewhere(&folder, &parent.path().display().to_string(), &tools());
        assert!(error.starts_with(tool) && error.contains(way), "{error}");
    }
}

/// A Clang that has a C library for WebAssembly is taken, and nothing is fetched then. Zig's serves here as one.
#[test]
fn a_clang_of_ones_own_is_taken() {
    let parent = tempfile::tempdir().unwrap();
    let folder = new(parent.path(), "own", Language::C, &[]).unwrap();
    build_one(&folder).unwrap();
    let mut installed = fs::read_dir(tools()).unwrap().map(|entry| entry.unwrap().path());
    // None if this machine has such a Clang: the build above took it.
    let Some(zig) = installed.find(|path| path.join("bin/python-zig").is_file()) else { return };
    let script = format!(
        "#!/bin/bash\n\
         [ \"$1\" != --version ] || {{ echo clang of ours; exit; }}\n\
         for word; do shift; case $word in --target=*|-Wl,--stack-first|-lc-*) ;; *) set -- \"$@\" \"$word\" ;; esac; done\n\
         export ZIG_GLOBAL_CACHE_DIR={zig}/cache\n\
         exec {zig}/bin/python -m ziglang cc -target wasm32-wasi \"$@\"\n",
        zig = fs::canonicalize(zig).unwrap().display()
    );
    let clang = parent.path().join("clang");
    fs::write(&clang, script).unwrap();
    fs::set_permissions(&clang, fs::Permissions::from_mode(0o755)).unwrap();

    let path = format!("{}:{}", parent.path().display(), env::var("PATH").unwrap());
    let said = build_elsewhere(&folder, &path, &parent.path().join("tools"));
    assert_eq!(said, r#"built: ["own: compiling C"]"#);
}

mod variants {
    use super::*;

    /// A Rust component imports what it calls: the template logs, and the SDK's world names more than that.
    #[test]
    fn rust() {
        assert_eq!(
            new_builds("greeter-plain", Language::Rust, &[]),
            interfaces(&["envelope", "log", "outgoing", "types"])
        );
        let with = new_builds("greeter-with", Language::Rust, &[Import::State, Import::Config, Import::Http]);
        assert_eq!(with, interfaces(&["config", "context", "envelope", "log", "outgoing", "state", "types"]));
    }

    #[test]
    fn a_new_rust_project_keeps_the_sdks_dependency_versions() {
        let parent = tempfile::tempdir().unwrap();
        let folder = new(parent.path(), "locked", Language::Rust, &[]).unwrap();
        build_one(&folder).unwrap();
        let lock = fs::read_to_string(folder.join("Cargo.lock")).unwrap();
        let sdk_lock = include_str!("../../../guests/rust/Cargo.lock");
        let checksums: Vec<_> = lock.lines().filter(|line| line.starts_with("checksum")).collect();
        assert!(lock.contains("name = \"locked\"") && !checksums.is_empty(), "{lock}");
        assert!(checksums.iter().all(|line| sdk_lock.contains(line)), "{lock}");
    }

    #[test]
    fn mistakes_in_script_projects_are_explained() {
        let poetry = "[tool.poetry.dependencies]\npython = '^3.11'\nattrs = '^25'";
        for (language, file, text, expected) in [
            (Language::JavaScript, "handler.js", "export const other = 1;", "must export describe and handle"),
            (Language::JavaScript, "handler.js", "throw new Error('too early');", "too early"),
            (
                Language::JavaScript,
                "handler.js",
                "import './sprag/state.js';",
                "add `import sprag:handler/state@0.1.7;`",
            ),
            (
                Language::JavaScript,
                "handler.js",
                "import './sprag/http.js';",
                "add `import wasi:http/outgoing-handler@",
            ),
            (Language::Python, "handler.py", "from sprag import state", "add `import sprag:handler/state@0.1.7;`"),
            (Language::Python, "handler.py", "from sprag import http", "add `import wasi:http/outgoing-handler@"),
            (Language::Python, "handler.py", "from sprag import config\nconfig.get('a')", "cannot call the host"),
            (Language::Python, "pyproject.toml", poetry, "cannot install attrs from [tool.poetry.dependencies]"),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let folder = new(parent.path(), "mistaken", language, sample_imports(language)).unwrap();
            fs::write(folder.join(file), text).unwrap();
            let error = build_one(&folder).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_changed_file_outside_the_project_causes_a_rebuild() {
        let parent = tempfile::tempdir().unwrap();
        let shared = parent.path().join("shared code");
        for (language, source, include) in [
            (Language::Rust, "src/lib.rs", r#"include!("../../shared code");"#),
            (Language::C, "handler.c", r#"#include "../shared code""#),
        ] {
            let folder = new(parent.path(), &format!("sharing-{language}"), language, &[]).unwrap();
            fs::write(&shared, "").unwrap();
            append(&folder.join(source), include);
            let is_unchanged = || build_one(&folder).unwrap().0.unchanged;
            assert_eq!([is_unchanged(), is_unchanged()], [false, true]);
            invalidate(&Project::find(&folder).unwrap()[0], None, &toolbox()).unwrap();
            assert!(!is_unchanged());
            append(&shared, "broken");
            assert!(build_one(&folder).unwrap_err().to_string().contains("shared code:1"));
        }
    }

    #[test]
    fn one_build_names_all_python_packages_that_need_native_code() {
        let parent = tempfile::tempdir().unwrap();
        let folder = new(parent.path(), "native", Language::Python, sample_imports(Language::Python)).unwrap();
        for (name, source) in [
            ("first", "from ._core import run"),
            ("second", "raise ImportError('libsecond was not found')"),
            ("listed", "from ._core import run"),
            ("optional", "try:\n    from ._core import run\nexcept ImportError:\n    run = print"),
        ] {
            let package = folder.join(".venv/lib/python3.11/site-packages").join(name);
            fs::create_dir_all(&package).unwrap();
            fs::write(package.join("__init__.py"), source).unwrap();
            let metadata = package.with_file_name(format!("{name}-1.0.dist-info"));
            fs::create_dir(&metadata).unwrap();
            fs::write(metadata.join("RECORD"), format!("{name}/__init__.py,,")).unwrap();
            fs::write(package.join("_core.cpython-311-x86_64-linux-gnu.so"), "").unwrap();
        }
        fs::write(folder.join("pyproject.toml"), "[tool.sprag]\nunavailable-packages = ['listed']").unwrap();
        let setup = "def setup():\n    import first, second\nos.environ['KEY']\nsetup()";
        append(&folder.join("handler.py"), &format!("import os, optional, listed\n{setup}"));
        let error = build_one(&folder).unwrap_err().to_string();
        assert!(error.contains("first: it needs native code (first._core)"), "{error}");
        assert!(error.contains("second: ImportError: libsecond was not found"), "{error}");
        assert!(error.contains(r#"unavailable-packages = ["first", "listed", "second"]"#), "{error}");
    }

    /// Two packages of one name share Cargo's result files; each must get its own component.
    #[test]
    fn two_rust_handlers_of_one_name_do_not_get_each_others_component() {
        let parent = tempfile::tempdir().unwrap();
        let make = |place: &str, event_type: &str| {
            let folder = new(&parent.path().join(place), "twin", Language::Rust, &[]).unwrap();
            let source = folder.join("src/lib.rs");
            fs::write(
                &source,
                fs::read_to_string(&source).unwrap().replace("\"Greeting\"", &format!("\"{event_type}\"")),
            )
            .unwrap();
            folder
        };
        let (a, b) = (make("a", "EventThatOnlyTheFirstTakes"), make("b", "EventThatOnlyTheSecondTakes"));
        let content = |folder: &Path| {
            let bytes = fs::read(build_one(folder).unwrap().0.file).unwrap();
            let has = |text: &str| bytes.windows(text.len()).any(|window| window == text.as_bytes());
            (has("EventThatOnlyTheFirstTakes"), has("EventThatOnlyTheSecondTakes"))
        };
        assert_eq!(content(&a), (true, false));
        assert_eq!(content(&b), (false, true));
        assert!(build_one(&a).unwrap().0.unchanged);
        fs::write(a.join("src/more.rs"), "").unwrap();
        assert_eq!(
            content(&a),
            (true, false),
            "Cargo has nothing to compile for it, and the file there is the other's"
        );
    }

    #[test]
    fn a_rust_library_that_exports_no_handler_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let folder = new(parent.path(), "nothing", Language::Rust, &[]).unwrap();
        fs::write(folder.join("src/lib.rs"), "//! Nothing.\n").unwrap();
        let error = build_one(&folder).unwrap_err().to_string();
        assert!(error.starts_with("nothing is not a valid handler: "), "{error}");
    }
}
