//! `new` and `build`.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, FAINT, GOOD},
};
use sprag_build::{Import, Progress, Toolbox, default_tools_folder};
use sprag_config as config;

use crate::{
    args::{BuildArgs, Language, NewArgs},
    output,
};

fn build_language(language: Language) -> sprag_build::Language {
    match language {
        Language::Rust => sprag_build::Language::Rust,
        Language::Javascript | Language::Typescript => sprag_build::Language::JavaScript,
        Language::Python => sprag_build::Language::Python,
        Language::C => sprag_build::Language::C,
    }
}

/// Creates a standalone project, whatever surrounds it.
pub(super) fn create(parent: &Path, name: &str, language: Language, with: &[Import]) -> Result<PathBuf, Failure> {
    match language {
        Language::Typescript => sprag_build::new_typescript(parent, name, with),
        _ => sprag_build::new(parent, name, build_language(language), with),
    }
    .map_err(refused)
}

pub(crate) fn new(args: &NewArgs) -> Outcome {
    let with: Vec<Import> = args.with.iter().map(|name| name.parse()).collect::<Result<_, _>>().map_err(refused)?;
    let is_typescript = matches!(args.lang, Language::Typescript);
    let added = sprag_build::add_handler(&args.dir, &args.name, build_language(args.lang), is_typescript, &with)
        .map_err(refused)?;
    output::line(&added.folder.display().to_string())?;
    for file in &added.changed {
        anstream::eprintln!("updated {}", terminal::safe(&short_path(file)));
    }
    for note in &added.notes {
        anstream::eprintln!("note: {}", terminal::safe(note));
    }
    let current = std::env::current_dir().ok();
    match added.configuration.as_deref().and_then(Path::parent) {
        Some(root) if current.is_some_and(|current| current.starts_with(root)) => {
            anstream::eprintln!("next:\n  sprag dev");
        }
        _ => anstream::eprintln!("next:\n  cd {}\n  sprag dev", terminal::id(&added.folder.to_string_lossy())),
    }
    Ok(Exit::Done)
}

/// Relative to the current directory, if the path is below it.
fn short_path(path: &Path) -> String {
    let relative = std::env::current_dir().ok().and_then(|current| path.strip_prefix(current).ok());
    relative.filter(|relative| *relative != Path::new("")).unwrap_or(path).display().to_string()
}

pub(crate) fn build(args: &BuildArgs) -> Outcome {
    let toolbox = Toolbox::new(default_tools_folder()).map_err(refused)?;
    let mut projects = Vec::new();
    for path in &args.paths {
        let discovery = sprag_build::discover(path).map_err(refused)?;
        for (ignored, _) in discovery.without_sdk.iter().filter(|_| !discovery.handlers.is_empty()) {
            anstream::eprintln!("{FAINT}ignored {}: no Sprag SDK found{FAINT:#}", terminal::safe(&short_path(ignored)));
        }
        projects.extend(discovery.into_buildable(path).map_err(refused)?);
    }
    // Cargo reads every member of a workspace, so all copies of the SDK are updated before the first build.
    if args.update_sdk {
        projects.iter().try_for_each(sprag_build::update_sdk).map_err(refused)?;
    }
    let style = ProgressStyle::with_template("{spinner} {prefix} {wide_msg}");
    let spinner = ProgressBar::new_spinner().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
    let mut built = Vec::new();
    for project in &projects {
        let mut configurations = project.folder.ancestors().map(|it| it.join(config::FILE)).filter(|it| it.is_file());
        if args.out.is_none()
            && project.folder.join(config::FILE).is_file()
            && let Some(outer) = configurations.nth(1)
        {
            terminal::warn(&format!(
                "{} has its own sprag.toml, so it is not built for {}; delete the inner file, or pass --out",
                project.name,
                outer.display()
            ));
        }
        if args.force {
            sprag_build::invalidate(project, args.out.as_deref(), &toolbox).map_err(refused)?;
        }
        let mut report = |progress: Progress<'_>| show_progress(&spinner, progress);
        let one = sprag_build::build_project(project, args.out.as_deref(), &toolbox, &mut report);
        built.push(one.inspect_err(|_| spinner.finish_and_clear()).map_err(refused)?);
    }
    spinner.finish_and_clear();
    for mut one in built {
        // The rest of WASI needs no grant, and would fill several lines.
        one.imports.retain(|name| !name.starts_with("wasi:") || name.starts_with("wasi:http/outgoing-handler"));
        let imports = if one.imports.is_empty() {
            String::new()
        } else {
            format!(" {FAINT}imports {}{FAINT:#}", one.imports.join(", "))
        };
        let size = bytesize::ByteSize(one.bytes);
        anstream::eprintln!(
            "{GOOD}{}{GOOD:#} {} in {:.1} s{imports}",
            if one.unchanged { "unchanged" } else { "built" },
            size.display().iec(),
            one.took.as_secs_f64()
        );
        if one.bytes > sprag_console::MAX_COMPONENT as u64 {
            terminal::warn(&format!(
                "{} exceeds the {} MiB that `sprag deploy` accepts; import fewer packages, or split the handler",
                one.name,
                sprag_console::MAX_COMPONENT >> 20
            ));
        }
        output::line(&one.file.display().to_string())?;
    }
    Ok(Exit::Done)
}

fn refused(error: sprag_build::Error) -> Failure {
    use sprag_build::Error::{MissingTool, Name, NoProject, NotEmpty, Unsupported};
    match error {
        error @ (NoProject(_) | Name { .. } | NotEmpty(_) | Unsupported(_)) => Failure::usage(error.to_string()),
        error @ MissingTool { .. } => {
            Failure::failed(error.to_string()).help("`sprag doctor` lists the installed toolchains")
        }
        error => Failure::failed(error.to_string()),
    }
}

/// A spinner with the newest step on a terminal, a line per step elsewhere.
fn show_progress(spinner: &ProgressBar, progress: Progress<'_>) {
    match progress {
        Progress::Step(step) if std::io::stderr().is_terminal() => {
            spinner.set_prefix(terminal::one_line(step));
            spinner.set_message("");
            spinner.enable_steady_tick(Duration::from_millis(120));
        }
        Progress::Step(step) => anstream::eprintln!("{}", terminal::safe(step)),
        Progress::Warning(warning) => spinner.suspend(|| terminal::warn(warning)),
        Progress::Detail(detail) => spinner.set_message(terminal::one_line(detail)),
    }
}
