//! `new` and `build`.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use sprag_build::{Import, Progress, Project, Toolbox, default_tools_folder};

use crate::{
    cli::{BuildArgs, Language, NewArgs},
    failure::{Exit, Failure, Outcome},
    output::{self, FAINT, GOOD},
};

pub(super) fn create(parent: &Path, name: &str, language: Language, with: &[Import]) -> Result<PathBuf, Failure> {
    let language = match language {
        Language::Rust => sprag_build::Language::Rust,
        Language::Javascript => sprag_build::Language::JavaScript,
        Language::Typescript => return sprag_build::new_typescript(parent, name, with).map_err(refused),
        Language::Python => sprag_build::Language::Python,
        Language::C => sprag_build::Language::C,
    };
    sprag_build::new(parent, name, language, with).map_err(refused)
}

pub(crate) fn new(args: &NewArgs) -> Outcome {
    let with: Vec<Import> = args.with.iter().map(|name| name.parse()).collect::<Result<_, _>>().map_err(refused)?;
    let folder = create(&args.dir, &args.name, args.lang, &with)?;
    output::line(&folder.display().to_string())?;
    anstream::eprintln!("next:\n  cd {}\n  sprag dev", output::id(&folder.to_string_lossy()));
    Ok(Exit::Done)
}

pub(crate) fn build(args: &BuildArgs) -> Outcome {
    let toolbox = Toolbox::new(default_tools_folder()).map_err(refused)?;
    let shown = Shown::new();
    let mut built = Vec::new();
    for path in &args.paths {
        for project in Project::find(path).map_err(refused)? {
            if args.update_sdk {
                sprag_build::update_sdk(&project).map_err(refused)?;
            }
            if args.force {
                sprag_build::invalidate(&project, args.out.as_deref(), &toolbox).map_err(refused)?;
            }
            let mut report = |progress: Progress<'_>| shown.show(progress);
            let one = sprag_build::build_project(&project, args.out.as_deref(), &toolbox, &mut report);
            built.push(one.inspect_err(|_| shown.end()).map_err(refused)?);
        }
    }
    shown.end();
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
struct Shown {
    spinner: ProgressBar,
    terminal: bool,
}

impl Shown {
    fn new() -> Self {
        let terminal = std::io::stderr().is_terminal();
        let spinner = ProgressBar::new_spinner().with_style(
            ProgressStyle::with_template("{spinner} {prefix} {wide_msg}")
                .unwrap_or_else(|_| ProgressStyle::default_spinner()),
        );
        spinner.set_draw_target(if terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() });
        Self { spinner, terminal }
    }

    fn show(&self, progress: Progress<'_>) {
        match progress {
            Progress::Step(step) if self.terminal => {
                self.spinner.set_prefix(output::one_line(step));
                self.spinner.set_message("");
                self.spinner.enable_steady_tick(Duration::from_millis(120));
            }
            Progress::Step(step) => anstream::eprintln!("{}", output::safe(step)),
            Progress::Detail(detail) => self.spinner.set_message(output::one_line(detail)),
        }
    }

    fn end(&self) {
        self.spinner.finish_and_clear();
    }
}
