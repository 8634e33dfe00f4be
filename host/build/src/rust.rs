//! Rust: compiled by Cargo for WASI 0.2, or else to a core module without WASI, which is wrapped here.
//!
//! The usual toolchain has a standard library for WebAssembly, by `rustup target add`. Where none can be had (Debian's packages have
//! none; rustup may have no network) the standard library's source is compiled along, which needs its sources and a linker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::component::{self, Compiled};
use crate::error::Doing;
use crate::files::{self, read, toml_at, toml_file};
use crate::project::digest;
use crate::sources::source_files;
use crate::toolbox::{find_program, run};
use crate::{Error, Progress, Project, Report, Toolbox, cargo, embedded};

/// A Rust toolchain that can compile for WebAssembly.
pub(crate) struct Toolchain {
    /// None: whatever `PATH` and rustup say in the project's folder.
    bin: Option<PathBuf>,
    target: &'static str,
    /// The standard library is compiled along, by this linker unless the toolchain has its own.
    build_std: Option<Option<String>>,
    version: String,
}

const WASI: &str = "wasm32-wasip2";
const BARE: &str = "wasm32-unknown-unknown";
/// None of these changes what a program does, as the `dev` profile's overflow checks would.
const QUICK_PROFILE: [&str; 3] = ["lto=\"off\"", "incremental=true", "codegen-units=256"];
const LINKERS: [&str; 7] =
    ["wasm-ld", "wasm-ld-21", "wasm-ld-20", "wasm-ld-19", "wasm-ld-18", "wasm-ld-17", "wasm-ld-16"];

impl Toolchain {
    pub(crate) fn find(folder: &Path) -> Result<Toolchain, Error> {
        let on_path = find_program("rustc").map(|_| None);
        let debian = Path::new("/usr/bin/rustc").is_file().then(|| Some(PathBuf::from("/usr/bin")));
        let candidates: Vec<Option<PathBuf>> = on_path.into_iter().chain(debian).collect();
        for bin in &candidates {
            for target in [WASI, BARE] {
                let Some(library) = rustc(bin.as_deref(), folder, &["--print", "target-libdir", "--target", target])
                else {
                    continue;
                };
                if Path::new(&library).is_dir() {
                    return Ok(Toolchain {
                        version: version(bin.as_deref(), folder),
                        bin: bin.clone(),
                        target,
                        build_std: None,
                    });
                }
            }
        }
        for bin in candidates {
            let Some(sysroot) = rustc(bin.as_deref(), folder, &["--print", "sysroot"]) else { continue };
            let library = Path::new(&sysroot).join("lib/rustlib");
            let sources = library.join("src/rust/library/std/Cargo.toml").is_file();
            let host = rustc(bin.as_deref(), folder, &["--print", "host-tuple"]).unwrap_or_default();
            let own_linker = library.join(host).join("bin/rust-lld").is_file();
            let linker = LINKERS.iter().find(|linker| find_program(linker).is_some());
            if sources && (own_linker || linker.is_some()) {
                let linker = if own_linker { None } else { linker.map(|linker| linker.to_string()) };
                let version = version(bin.as_deref(), folder);
                return Ok(Toolchain { bin, target: BARE, build_std: Some(linker), version });
            }
        }
        Err(Error::MissingTool {
            tool: "A Rust toolchain that compiles for WebAssembly",
            needed_for: "handlers in Rust",
            get: "Get it by `rustup target add wasm32-wasip2` (rustup is at https://rustup.rs), or on Debian without rustup's \
                  network by `apt-get install --no-install-recommends rustc-web cargo-web rust-web-src lld-19`."
                .to_owned(),
        })
    }

    /// Lets Cargo write the lock file that the first build would write: it is one of the inputs.
    pub(crate) fn lock_versions(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<(), Error> {
        let modified = |name: &str| fs::metadata(project.folder.join(name)).and_then(|file| file.modified()).ok();
        if cargo::enclosing_workspace(&project.folder)?.is_none()
            && modified("Cargo.lock") >= modified("Cargo.toml")
            && fs::read_to_string(project.folder.join("Cargo.lock")).is_ok_and(|lock| lock != embedded::RUST_LOCK)
        {
            return Ok(());
        }
        let mut command = self.cargo(&project.folder);
        command.args(["metadata", "--format-version", "1", "--filter-platform", self.target]);
        let step = format!("{}: cargo metadata", project.name);
        run(toolbox, &step, &mut command, report).map(drop).map_err(cargo::explain_sdk_conflict)
    }

    /// Cargo identifies a local package by its path within the workspace, and compares only modification times. In the
    /// shared target directory it would therefore link another checkout's version of the package.
    fn evict_other_checkouts(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<(), Error> {
        let root = cargo::enclosing_workspace(&project.folder)?.map_or_else(|| project.folder.clone(), |it| it.root);
        let lock = read(&root.join("Cargo.lock"))?;
        for directory in cargo::path_dependencies(&project.folder)? {
            let manifest = toml_file(&directory.join("Cargo.toml"))?;
            let Some(name) = toml_at(&manifest, &["package", "name"]).and_then(toml::Value::as_str) else { continue };
            // An optional dependency that nothing enables is not locked, and `cargo clean` would reject its name.
            if !lock.contains(&format!("name = {name:?}")) {
                continue;
            }
            let mut content = String::new();
            for file in source_files(&directory)? {
                content += &digest(&files::read_binary(&file)?);
            }
            let (content, location) = (digest(content.as_bytes()), directory.display().to_string());
            let record = toolbox.rust_target().join(self.target).join("local-packages").join(name);
            let previous = fs::read_to_string(&record).unwrap_or_default();
            if previous.split_once(' ').is_none_or(|previous| previous.0 != content && previous.1 != location)
                && toolbox.rust_target().join(self.target).join("release").is_dir()
            {
                let mut clean = self.cargo(&project.folder);
                clean.args(["clean", "--release", "--target", self.target, "--package", name, "--target-dir"]);
                run(toolbox, &format!("{}: cargo clean", project.name), clean.arg(toolbox.rust_target()), report)?;
            }
            files::write(&record, &format!("{content} {location}"))?;
        }
        Ok(())
    }

    pub(crate) fn version(&self) -> String {
        format!("{} {} {:?}", self.version, self.target, self.build_std)
    }

    pub(crate) fn describe(&self) -> String {
        let along = if self.build_std.is_some() { ", with the standard library built from source" } else { "" };
        format!("{} for {}{along}", self.version, self.target)
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        let name = &project.name;
        // Two packages of one name share the place of their result, so one is built and read at a time.
        let _one_at_a_time = toolbox.lock("rust")?;
        let target_folder = toolbox.rust_target();
        let first = self.build_std.is_some() && !target_folder.join(self.target).is_dir();
        let hint = if first { " (the first build includes the standard library: a few minutes)" } else { "" };
        report(Progress::Step(&format!("{name}: compiling Rust for {}{hint}", self.target)));
        if self.target == BARE {
            let missing = "this target has no clock, random numbers, output or files";
            report(Progress::Step(&format!("{name}: {missing}; run `rustup target add {WASI}` to get them")));
        }

        self.evict_other_checkouts(project, toolbox, report)?;
        let mut command = self.cargo(&project.folder);
        command.args([
            "rustc",
            "--release",
            "--lib",
            "--target",
            self.target,
            "--message-format",
            "json-render-diagnostics",
        ]);
        command.arg("--target-dir").arg(&target_folder);
        command.args(cargo::profile_arguments(&project.folder)?);
        if toolbox.prefers_quick_builds {
            command.args(QUICK_PROFILE.map(|setting| format!("--config=profile.release.{setting}")));
        }
        if let Some(linker) = &self.build_std {
            command.env("RUSTC_BOOTSTRAP", "1").args(["-Z", "build-std=std,panic_abort"]);
            if let Some(linker) = linker {
                command.arg("--config").arg(format!("target.{}.linker={linker:?}", self.target));
            }
        }
        if self.target == WASI {
            // Growing a fresh instance's memory costs more than a small handler's whole run; untouched memory is free.
            command.args(["--", "-Clink-arg=--initial-heap=131072"]);
        }
        let messages = run(toolbox, &format!("{name}: cargo build"), &mut command, report).map_err(diagnostics_only)?;
        let Some(artifact) = wasm_artifact(&messages, &project.folder) else {
            return Err(Error::NotAHandler {
                handler: name.clone(),
                reason: "Cargo produced no .wasm file: Cargo.toml needs `[lib]` with `crate-type = [\"cdylib\"]`"
                    .to_owned(),
            });
        };
        let module = fs::read(&artifact).doing(|| format!("reading {}", artifact.display()))?;
        remove_artifact(&artifact)?;
        // A Makefile rule, with a backslash before each space in a path.
        let rule = read(&artifact.with_extension("d"))?.replace("\\ ", "\0");
        let sources = rule.split_whitespace().skip(1).map(|path| project.folder.join(path.replace('\0', " ")));
        let settings = ["Cargo.toml", "Cargo.lock", ".cargo/config.toml"];
        let workspace = project.folder.ancestors().flat_map(|it| settings.map(|name| it.join(name)));
        Ok(Compiled { component: component::wrap(name, module)?, files_read: sources.chain(workspace).collect() })
    }

    fn cargo(&self, folder: &Path) -> Command {
        let mut command = match &self.bin {
            Some(bin) => {
                let mut command = Command::new(bin.join("cargo"));
                command.env("RUSTC", bin.join("rustc"));
                command
            }
            None => Command::new("cargo"),
        };
        // Flags that are meant for the host (and those of a `cargo test` around us) are not meant for the guest.
        for variable in
            ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_BUILD_TARGET", "CARGO_TARGET_DIR", "RUSTC_WRAPPER"]
        {
            command.env_remove(variable);
        }
        command.current_dir(folder);
        command
    }
}

/// Drops Cargo's JSON messages and progress lines from a failed build's output.
fn diagnostics_only(error: Error) -> Error {
    let Error::Step { step, output } = error else { return error };
    let noise = ["{\"reason\":", "   Compiling ", "Compiling ", " Downloading ", "  Downloaded "];
    let lines: Vec<&str> = output.lines().filter(|line| !noise.iter().any(|start| line.starts_with(start))).collect();
    Error::Step { step, output: lines.join("\n") }
}

/// What this `rustc` prints, or none if it cannot.
fn rustc(bin: Option<&Path>, folder: &Path, arguments: &[&str]) -> Option<String> {
    let program = bin.map_or_else(|| PathBuf::from("rustc"), |bin| bin.join("rustc"));
    let output = Command::new(program).args(arguments).current_dir(folder).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn version(bin: Option<&Path>, folder: &Path) -> String {
    rustc(bin, folder, &["--version"]).unwrap_or_default()
}

/// The package's `.wasm` in Cargo's messages: the last one, since it is compiled last.
fn wasm_artifact(messages: &str, folder: &Path) -> Option<PathBuf> {
    let manifest = folder.join("Cargo.toml");
    messages
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter(|message| {
            message["reason"] == "compiler-artifact"
                && message["manifest_path"].as_str().map(Path::new) == Some(&manifest)
        })
        .flat_map(|message| message["filenames"].as_array().cloned().unwrap_or_default())
        .filter_map(|file| file.as_str().map(PathBuf::from))
        .rfind(|file| file.extension().is_some_and(|extension| extension == "wasm"))
}

/// Cargo gives a cdylib no hash in its name: another package of that name would overwrite it, and Cargo would still call it fresh.
/// Without the files it links again, which is quick.
fn remove_artifact(artifact: &Path) -> Result<(), Error> {
    let name = artifact.file_name().expect("an artifact is a file");
    let in_deps = artifact.with_file_name("deps").join(name);
    for file in [artifact, &in_deps] {
        if file.exists() {
            fs::remove_file(file).doing(|| format!("removing {}", file.display()))?;
        }
    }
    Ok(())
}
