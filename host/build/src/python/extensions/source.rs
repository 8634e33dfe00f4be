//! Finds the source code of an installed distribution.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use percent_encoding::percent_decode_str;

use crate::error::Doing;
use crate::files::{self, read, toml_at, toml_file};
use crate::project::digest;
use crate::requirements::{Declared, Line};
use crate::toolbox::run;
use crate::{Error, Project, Report, Toolbox, uv};

/// The options of a requirements file that say where packages come from.
const INDEX_OPTIONS: [&str; 7] =
    ["-i", "--index-url", "--extra-index-url", "--no-index", "-f", "--find-links", "--trusted-host"];

pub(super) struct Distribution {
    pub(super) name: String,
    version: String,
    /// The contents of `direct_url.json`, if it was not installed from an index.
    origin: Option<serde_json::Value>,
    /// Distinguishes builds of one version, which only an index rules out.
    pub(super) revision: String,
}

impl fmt::Display for Distribution {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.name, self.version)
    }
}

impl Distribution {
    /// The distribution in `root` that installed `file`, whose contents are `binary`.
    pub(super) fn owning(root: &Path, file: &str, binary: &[u8]) -> Result<Option<Self>, Error> {
        let doing = || format!("reading {}", root.display());
        for entry in fs::read_dir(root).doing(doing)? {
            let directory = entry.doing(doing)?.path();
            let stem = directory.file_name().and_then(|name| name.to_str()?.strip_suffix(".dist-info"));
            let Some((name, version)) = stem.and_then(|stem| stem.split_once('-')) else { continue };
            let record = directory.join("RECORD");
            if record.is_file() && read(&record)?.lines().any(|line| line.split(',').next() == Some(file)) {
                let origin = fs::read(directory.join("direct_url.json")).ok();
                let revision = if origin.is_some() { digest(binary) } else { String::new() };
                let origin = origin.map(|json| serde_json::from_slice(&json).unwrap_or_default());
                return Ok(Some(Self { name: name.to_owned(), version: version.to_owned(), origin, revision }));
            }
        }
        Ok(None)
    }

    /// Returns the directory with `pyproject.toml`, which is in `scratch` unless the package is local.
    pub(super) fn fetch(
        &self,
        project: &Project,
        tools: &Path,
        scratch: &Path,
        toolbox: &Toolbox,
        report: Report<'_>,
    ) -> Result<PathBuf, Error> {
        let declared = Declared::read(&project.folder)?;
        let archive = match &self.origin {
            None => self.download(&declared, project, tools, scratch, toolbox, report)?,
            // An index may have an unrelated package of the same name, so it must not be asked.
            Some(origin) => self.local_source(origin, &declared).ok_or_else(|| Error::Step {
                step: "finding the source".to_owned(),
                output: "It was installed from a wheel or URL. Require its source directory or archive instead."
                    .to_owned(),
            })?,
        };
        if archive.is_dir() {
            return Ok(archive);
        }
        let source = scratch.join("source");
        fs::create_dir(&source).doing(|| format!("creating {}", source.display()))?;
        let mut tar = Command::new("tar");
        // A toolchain file would make rustup download a compiler, and one that lacks the target.
        tar.args(["--strip-components=1", "--no-same-owner", "--exclude=rust-toolchain*", "-xf"]).arg(archive);
        run(toolbox, "unpacking the source", tar.current_dir(&source), report)?;
        Ok(source)
    }

    fn local_source(&self, origin: &serde_json::Value, declared: &Declared) -> Option<PathBuf> {
        let path = percent_decode_str(origin["url"].as_str()?.strip_prefix("file://")?).decode_utf8_lossy();
        if !path.ends_with(".whl") {
            return Some(PathBuf::from(&*path));
        }
        // The build installs a declared directory through a wheel.
        let is_named = |directory: &Path, file: &str, table: &str| {
            let manifest = toml_file(&directory.join(file)).unwrap_or_default();
            let name = toml_at(&manifest, &[table, "name"]).and_then(toml::Value::as_str);
            name.is_some_and(|name| uv::normalize(name) == uv::normalize(&self.name))
        };
        declared.lines.iter().find_map(|line| match line {
            Line::Local { directory, .. }
                if is_named(directory, "pyproject.toml", "project") || is_named(directory, "Cargo.toml", "package") =>
            {
                Some(directory.clone())
            }
            _ => None,
        })
    }

    fn download(
        &self,
        declared: &Declared,
        project: &Project,
        tools: &Path,
        scratch: &Path,
        toolbox: &Toolbox,
        report: Report<'_>,
    ) -> Result<PathBuf, Error> {
        let is_index_option = |line: &str| line.split([' ', '=']).next().is_some_and(|it| INDEX_OPTIONS.contains(&it));
        let options = declared.lines.iter().filter_map(|line| match line {
            Line::Text(text) if is_index_option(text) => Some(text.as_str()),
            _ => None,
        });
        // In a file, because an index's address may contain a password.
        let options: Vec<_> = options.collect();
        let (requirements, downloads) = (scratch.join("requirements.txt"), scratch.join("downloads"));
        files::write(&requirements, &format!("{}\n{}=={}\n", options.join("\n"), self.name, self.version))?;

        let mut pip = Command::new(tools.join("bin/python"));
        pip.args(["-I", "-m", "pip", "download", "--disable-pip-version-check", "--no-input", "--no-deps"]);
        // The version was chosen for the handler's Python, which may be newer than this one.
        pip.args(["--ignore-requires-python", "--no-binary"]);
        pip.arg(&self.name).arg("--dest").arg(&downloads).arg("-r").arg(requirements);
        run(toolbox, "pip download", pip.current_dir(&project.folder), report)?;
        let archive = fs::read_dir(&downloads).and_then(|mut files| files.next().transpose());
        let archive = archive.doing(|| format!("reading {}", downloads.display()))?;
        archive.map(|file| file.path()).ok_or_else(|| Error::Unsupported(format!("pip saved no source of {self}")))
    }
}
