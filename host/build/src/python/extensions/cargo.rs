//! Compiles a PyO3 crate into a shared library that componentize-py can link, with Rust's stock WASI target.

use std::path::{Path, PathBuf};
use std::process::Command;

use wasm_encoder::{Module, RawSection};
use wasmparser::{Parser, Payload};

use super::source::Distribution;
use crate::files::{read_binary, replace, toml_file, write};
use crate::project::digest;
use crate::toolbox::run;
use crate::{Error, Report, Toolbox};

const TARGET: &str = "wasm32-wasip2";
const BUILD_DIRECTORY: &str = "python-extension-build";
const PYO3_CONFIG: &str = "implementation=CPython\nversion=3.14\nshared=true\nabi3=false\npointer_width=32\n\
                           suppress_build_script_link_lines=true\n";
const ENVIRONMENT: [(&str, &str); 6] = [
    ("PYO3_BUILD_EXTENSION_MODULE", "1"),
    ("CARGO_ENCODED_RUSTFLAGS", "-Crelocation-model=pic"),
    // The host compiles this code again, so a small module matters more than the package's own tuning.
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "s"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "4"),
    // Function names appear in backtraces, and reveal random generators.
    ("CARGO_PROFILE_RELEASE_STRIP", "debuginfo"),
];
const LINK_ARGUMENTS: [&str; 7] = [
    "--skip-wit-component",
    "-shared",
    "--experimental-pic",
    "--unresolved-symbols=import-dynamic",
    "--no-export-dynamic",
    "--gc-sections",
    // Each extension has its own copy of PyO3's and Rust's global state, under the same symbol names.
    "-Bsymbolic",
];

pub(super) fn cache_name(distribution: &Distribution, module: &str) -> String {
    let key = format!("{module} {} {PYO3_CONFIG} {ENVIRONMENT:?} {LINK_ARGUMENTS:?}", distribution.revision);
    format!("python-extension-{}-{}", distribution.to_string().replace(' ', "-"), &digest(key.as_bytes())[..12])
}

/// The compiled module from the toolbox. If it is not there, `create` must write it to the given path.
pub(super) fn cached(
    toolbox: &Toolbox,
    distribution: &Distribution,
    module: &str,
    create: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<Vec<u8>, Error> {
    let directory = toolbox.installed(&cache_name(distribution, module), |it| create(&it.join("module.wasm")))?;
    read_binary(&directory.join("module.wasm"))
}

pub(super) fn check_toolchain(distribution: &Distribution) -> Result<(), Error> {
    let mut rustc = Command::new("rustc");
    let output = rustc.args(["--print", "target-libdir", "--target", TARGET]).current_dir("/").output();
    let (tool, get) = match output {
        Ok(output) if Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir() => return Ok(()),
        Ok(_) => ("Rust's target wasm32-wasip2", "Run"),
        Err(_) => ("Rust", "Install it from https://rustup.rs and run"),
    };
    Err(Error::MissingTool {
        tool,
        needed_for: "Python packages with Rust extensions",
        get: format!("{get} `rustup target add {TARGET}` to compile {distribution}, or use a pure Python package."),
    })
}

/// `is_copy` says that `source` is a temporary directory, whose lock file may be changed.
pub(super) fn compile(
    source: &Path,
    is_copy: bool,
    module: &str,
    output: &Path,
    toolbox: &Toolbox,
    report: Report<'_>,
) -> Result<(), Error> {
    let failure = |output: String| Error::Step { step: "cargo".to_owned(), output };
    let pyproject = source.join("pyproject.toml");
    let pyproject = if pyproject.is_file() { toml_file(&pyproject)? } else { toml::Table::new() };
    let (manifest, features) = crate_of(&pyproject, module);
    if !source.join(&manifest).is_file() {
        return Err(failure(format!("Its source package has no {manifest}.")));
    }
    // All extensions share one build directory, so that PyO3 and the macro crates are compiled once.
    let shared = toolbox.installed(&format!("{BUILD_DIRECTORY}-{}", &digest(PYO3_CONFIG.as_bytes())[..12]), |it| {
        write(&it.join("pyo3.cfg"), PYO3_CONFIG)?;
        // An empty archive, so that the module uses the interpreter's C library and heap.
        write(&it.join("lib/libc.a"), "!<arch>\n")
    })?;
    let _exclusive = toolbox.lock(BUILD_DIRECTORY)?;

    let mut cargo = Command::new("cargo");
    cargo.args(["rustc", "--release", "--lib", "--crate-type=cdylib", "--message-format=json-render-diagnostics"]);
    cargo.args(["--target", TARGET, "--manifest-path", &manifest]).args(features);
    cargo.arg("--target-dir").arg(shared.join("target"));
    cargo.args(["--", "-Clink-self-contained=no", "-L"]).arg(shared.join("lib"));
    cargo.args(LINK_ARGUMENTS.map(|argument| format!("-Clink-arg={argument}")));
    cargo.envs(ENVIRONMENT).env("PYO3_CONFIG_FILE", shared.join("pyo3.cfg")).current_dir(source);
    let mut result = run(toolbox, "cargo", &mut cargo, report);
    // Packages are rarely tested on WASI, so their lock file may pin a `libc` without the types that PyO3 needs.
    if is_copy && matches!(&result, Err(Error::Step { output, .. }) if output.contains("in crate `libc`")) {
        let mut update = Command::new("cargo");
        update.args(["update", "libc", "--manifest-path", &manifest]).current_dir(source);
        result = run(toolbox, "cargo", &mut update, report).and_then(|_| run(toolbox, "cargo", &mut cargo, report));
    }
    let messages = result.map_err(|error| match error {
        Error::Step { output, .. } => failure(from_first_error(&output)),
        other => other,
    })?;
    let artifact = last_module(&messages).ok_or_else(|| failure("Cargo produced no .wasm file.".to_owned()))?;
    let binary = without_http_world(&read_binary(&artifact)?).map_err(|error| failure(error.to_string()))?;
    replace(output, &binary)
}

/// The module's Cargo manifest and feature flags, as maturin or setuptools-rust is configured to use them.
fn crate_of(pyproject: &toml::Table, module: &str) -> (String, Vec<String>) {
    let tool = |name: &str| pyproject.get("tool")?.get(name);
    let modules = tool("setuptools-rust").and_then(|tool| tool.get("ext-modules")?.as_array());
    let is_wanted = |entry: &&toml::Value| entry.get("target").and_then(toml::Value::as_str) == Some(module);
    let settings = modules.and_then(|modules| modules.iter().find(is_wanted)).or_else(|| tool("maturin"));
    let setting = |name: &str| settings?.get(name);

    let manifest = setting("manifest-path").or_else(|| setting("path")).and_then(toml::Value::as_str);
    let features = setting("features").and_then(toml::Value::as_array).into_iter().flatten();
    let features = features.filter_map(toml::Value::as_str).map(|feature| format!("--features={feature}"));
    let switches = ["all-features", "no-default-features"].into_iter();
    let switches = switches.filter(|name| setting(name).and_then(toml::Value::as_bool) == Some(true));
    (manifest.unwrap_or("Cargo.toml").to_owned(), features.chain(switches.map(|name| format!("--{name}"))).collect())
}

fn from_first_error(output: &str) -> String {
    let lines = output.lines().filter(|line| !line.starts_with("{\"reason\":"));
    let has_error = output.lines().any(|line| line.starts_with("error"));
    lines.skip_while(|line| has_error && !line.starts_with("error")).collect::<Vec<_>>().join("\n")
}

/// The package's own artifact is the last one that Cargo reports.
fn last_module(messages: &str) -> Option<PathBuf> {
    let messages = messages.lines().rev().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let files = messages.filter_map(|message| message["filenames"].as_array().cloned()).flatten();
    files.filter_map(|file| file.as_str().map(PathBuf::from)).find(|file| file.extension() == Some("wasm".as_ref()))
}

/// Rust's WASI bindings declare the HTTP proxy world, which would conflict with the handler's own HTTP imports.
fn without_http_world(binary: &[u8]) -> wasmparser::Result<Vec<u8>> {
    let mut module = Module::new();
    for payload in Parser::new(0).parse_all(binary) {
        let payload = payload?;
        let is_http = matches!(&payload, Payload::CustomSection(section) if section.name().contains(":wasi:http@"));
        if let Some((id, range)) = payload.as_section().filter(|_| !is_http) {
            module.section(&RawSection { id, data: &binary[range] });
        }
    }
    Ok(module.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crate_is_found_as_its_build_backend_would() {
        let crate_of = |pyproject: &str| crate_of(&pyproject.parse().unwrap(), "a._core");
        assert_eq!(crate_of(""), ("Cargo.toml".to_owned(), vec![]));
        let maturin = "[tool.maturin]\nmanifest-path = 'rust/Cargo.toml'\nfeatures = ['x']\nno-default-features = true";
        let flags = ["--features=x", "--no-default-features"].map(String::from).to_vec();
        assert_eq!(crate_of(maturin), ("rust/Cargo.toml".to_owned(), flags));
        let setuptools = "[tool.setuptools-rust]\n\
                          ext-modules = [{ target = 'a._other' }, { target = 'a._core', path = 'core/Cargo.toml' }]";
        assert_eq!(crate_of(setuptools).0, "core/Cargo.toml");
    }
}
