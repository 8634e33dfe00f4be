//! Where compilers are kept that handlers need and the machine does not have, and how programs are run.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::{env, thread};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::error::Doing;
use crate::files::replace;
use crate::{Error, Progress, Report, project};

/// The folder for pinned tools, shared build results and stamps. Safe to delete at any time, and to share between processes.
#[derive(Debug, Clone)]
pub struct Toolbox {
    folder: PathBuf,
    /// None: programs belong to the terminal, as this process does, and end with it.
    running: Option<Arc<Mutex<Running>>>,
    /// The program of the last [`run_in_kept_program`].
    kept: Arc<Mutex<Option<KeptProgram>>>,
    pub(crate) prefers_quick_builds: bool,
}

/// The programs of a build that can be ended.
#[derive(Debug, Default)]
struct Running {
    is_over: bool,
    groups: Vec<Pid>,
}

/// Call it before waiting for the child, after which its number can be another process's.
fn forget(running: Option<&Mutex<Running>>, child: &Child) {
    if let Some(running) = running {
        running.lock().groups.retain(|group| *group != Pid::from_child(child));
    }
}

/// Stands in the folder of a tool once everything of it is there.
const COMPLETE: &str = ".complete";

/// `SPRAG_TOOLS`, else `sprag/tools` in the user's cache folder.
pub fn default_tools_folder() -> PathBuf {
    let named = |name: &str| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    named("SPRAG_TOOLS")
        .or_else(|| named("XDG_CACHE_HOME").map(|cache| cache.join("sprag/tools")))
        .or_else(|| named("HOME").map(|home| home.join(".cache/sprag/tools")))
        .unwrap_or_else(|| env::temp_dir().join("sprag-tools"))
}

impl Toolbox {
    pub fn new(folder: impl Into<PathBuf>) -> Result<Toolbox, Error> {
        let folder = folder.into();
        fs::create_dir_all(&folder).doing(|| format!("creating {}", folder.display()))?;
        let folder = fs::canonicalize(&folder).doing(|| format!("opening {}", folder.display()))?;
        let toolbox = Toolbox { folder, running: None, kept: Arc::default(), prefers_quick_builds: false };
        toolbox.ignore(&["/built/", "/python-builds/", "/rust/"])?;
        Ok(toolbox)
    }

    /// CI systems cache only directories of the checkout, so `SPRAG_TOOLS` may be in a repository. The entries are named,
    /// because Python's build back ends read the `.gitignore` of parent directories, and `*` would empty their wheels.
    fn ignore(&self, patterns: &[&str]) -> Result<(), Error> {
        match crate::git::ignore_cache(&self.folder, patterns) {
            // Tools that are already installed can be used from a read-only directory.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) =>
            {
                Ok(())
            }
            written => written.doing(|| format!("writing {}/.gitignore", self.folder.display())),
        }
    }

    /// For builds beside something else: what they run can be ended by [`Toolbox::end`].
    pub fn with_end(self) -> Toolbox {
        Toolbox { running: Some(Arc::default()), ..self }
    }

    /// For the builds between two edits: a Rust handler is compiled incrementally, without link-time optimisation.
    pub fn with_quick_builds(self) -> Toolbox {
        Toolbox { prefers_quick_builds: true, ..self }
    }

    /// Ends the compilers that run, with all that they have started, and lets no other begin. What is built is replaced as a whole or not
    /// at all, so nothing is left half done.
    pub fn end(&self) {
        let Some(mut running) = self.running() else { return };
        running.is_over = true;
        for group in running.groups.drain(..) {
            // One that has ended by itself meanwhile is gone, which is what is wanted.
            let _ = kill_process_group(group, Signal::TERM);
        }
    }

    pub fn is_over(&self) -> bool {
        self.running().is_some_and(|running| running.is_over)
    }

    fn running(&self) -> Option<MutexGuard<'_, Running>> {
        self.running.as_ref().map(|running| running.lock())
    }

    fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let Some(mut running) = self.running() else { return command.spawn() };
        if running.is_over {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the build was cancelled"));
        }
        let child = command.process_group(0).spawn()?;
        running.groups.push(Pid::from_child(&child));
        Ok(child)
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.folder)
    }

    /// Rust's build results for every project: what they have in common, the standard library above all, is compiled once.
    pub(crate) fn rust_target(&self) -> PathBuf {
        self.folder.join("rust")
    }

    /// The file that records the state of `subject` at its last build.
    pub(crate) fn stamp_file(&self, subject: &str) -> PathBuf {
        self.folder.join("built").join(format!("{}.json", &project::digest(subject.as_bytes())[..32]))
    }

    /// The directory that a project's Python builds share. Hold the returned lock while using it.
    pub(crate) fn python_build_directory(&self, project: &Path) -> Result<(PathBuf, File), Error> {
        let name = project::digest(project.as_os_str().as_encoded_bytes());
        let directory = self.folder.join("python-builds").join(&name[..32]);
        let doing = || format!("locking {}", directory.display());
        fs::create_dir_all(&directory).doing(doing)?;
        let lock = File::create(directory.with_extension("lock")).doing(doing)?;
        lock.lock().doing(doing)?;
        Ok((directory, lock))
    }

    /// Waits until no other process uses what `name` stands for.
    pub(crate) fn lock(&self, name: &str) -> Result<File, Error> {
        self.ignore(&[&format!("/{name}/"), &format!("/{name}.lock")])?;
        let path = self.folder.join(format!("{name}.lock"));
        let doing = || format!("locking {}", path.display());
        let file = File::create(&path).doing(doing)?;
        file.lock().doing(doing)?;
        Ok(file)
    }

    /// Whether [`Toolbox::installed`] finds it complete.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.folder.join(name).join(COMPLETE).is_file()
    }

    /// The folder `name`, filled by `install` if it is not complete yet. One process installs at a time, and what an interrupted
    /// one left is thrown away.
    pub(crate) fn installed(
        &self,
        name: &str,
        install: impl FnOnce(&Path) -> Result<(), Error>,
    ) -> Result<PathBuf, Error> {
        let folder = self.folder.join(name);
        let complete = folder.join(COMPLETE);
        let _one_at_a_time = self.lock(name)?;
        if complete.is_file() {
            return Ok(folder);
        }
        if folder.exists() {
            fs::remove_dir_all(&folder).doing(|| format!("removing {}", folder.display()))?;
        }
        fs::create_dir_all(&folder).doing(|| format!("creating {}", folder.display()))?;
        install(&folder)?;
        replace(&complete, b"")?;
        Ok(folder)
    }
}

/// The program of this name on the `PATH`.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// Runs a program to its end and answers what it printed. What it says on stderr is progress, and its error if it fails.
pub(crate) fn run(toolbox: &Toolbox, step: &str, command: &mut Command, report: Report<'_>) -> Result<String, Error> {
    let program = command.get_program().to_string_lossy().into_owned();
    let starting = || format!("{step}: running {program}");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = toolbox.spawn(command).doing(starting)?;
    let mut stdout = child.stdout.take().expect("stdout is piped");
    let stderr = child.stderr.take().expect("stderr is piped");
    // Both pipes are read at once, else a program that fills one while we read the other never ends.
    let printed = thread::spawn(move || -> io::Result<Vec<u8>> {
        let mut printed = Vec::new();
        stdout.read_to_end(&mut printed)?;
        Ok(printed)
    });
    let (said, _) = read_messages(&mut BufReader::new(stderr), &[], report).doing(starting)?;
    forget(toolbox.running.as_deref(), &child);
    let status = child.wait().doing(starting)?;
    let printed = printed.join().expect("reading a pipe does not panic").doing(starting)?;
    let printed = String::from_utf8_lossy(&printed).into_owned();
    if status.success() {
        return Ok(printed);
    }
    let output = [said.trim(), printed.trim()].join("\n");
    Err(Error::Step { step: step.to_owned(), output: format!("{}\n({program}: {status})", output.trim()) })
}

/// Reports and collects lines, up to the end of the input or one of `last_lines`, whose position it returns.
fn read_messages(
    input: &mut impl BufRead,
    last_lines: &[String],
    report: Report<'_>,
) -> io::Result<(String, Option<usize>)> {
    let mut said = String::new();
    for line in input.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        if let Some(position) = last_lines.iter().position(|last| *last == line) {
            return Ok((said, Some(position)));
        }
        report(Progress::Detail(line.trim_end()));
        said.push_str(line.trim_end());
        said.push('\n');
    }
    Ok((said, None))
}

/// One request to a program that stays alive, because starting it takes longer than its work.
pub(crate) struct Job<'a> {
    pub(crate) step: &'a str,
    /// The program is started anew unless this is the same as for its last job.
    pub(crate) subject: String,
    /// One line.
    pub(crate) request: String,
    /// The program ends its messages on stderr with the line `built DIRECTORY` or `failed DIRECTORY`.
    pub(crate) directory: &'a Path,
}

#[derive(Debug)]
struct KeptProgram {
    subject: String,
    child: Child,
    messages: BufReader<ChildStderr>,
    running: Option<Arc<Mutex<Running>>>,
}

impl Drop for KeptProgram {
    fn drop(&mut self) {
        forget(self.running.as_deref(), &self.child);
        // It also ends by itself once its input is closed.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

pub(crate) fn run_in_kept_program(
    toolbox: &Toolbox,
    command: &mut Command,
    Job { step, subject, request, directory }: Job<'_>,
    report: Report<'_>,
) -> Result<(), Error> {
    let name = command.get_program().to_string_lossy().into_owned();
    let doing = || format!("{step}: running {name}");
    let kept = toolbox.kept.lock().take().filter(|kept| kept.subject == subject);
    let is_alive = |mut kept: KeptProgram| matches!(kept.child.try_wait(), Ok(None)).then_some(kept);
    let mut program = match kept.and_then(is_alive) {
        Some(program) => program,
        None => {
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
            let mut child = toolbox.spawn(command).doing(doing)?;
            let messages = BufReader::new(child.stderr.take().expect("stderr is piped"));
            KeptProgram { subject, child, messages, running: toolbox.running.clone() }
        }
    };
    // A program that has ended at once has printed why.
    let sent = writeln!(program.child.stdin.as_mut().expect("stdin is piped"), "{request}");
    let last_lines = ["built", "failed"].map(|result| format!("{result} {}", directory.display()));
    let (said, last_line) = read_messages(&mut program.messages, &last_lines, report).doing(doing)?;
    let failed = |output: String| Err(Error::Step { step: step.to_owned(), output });
    let Some(last_line) = last_line else {
        forget(program.running.as_deref(), &program.child);
        return failed(format!("{}\n({name}: {})", said.trim(), program.child.wait().doing(doing)?));
    };
    sent.doing(doing)?;
    *toolbox.kept.lock() = Some(program);
    if last_line == 0 { Ok(()) } else { failed(said.trim().to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_installation_is_thrown_away_and_a_complete_one_kept() {
        let folder = tempfile::tempdir().unwrap();
        let toolbox = Toolbox::new(folder.path()).unwrap();
        let broken = toolbox.installed("tool", |folder| {
            fs::write(folder.join("half"), "").unwrap();
            Err(Error::Unsupported("the network went away".to_owned()))
        });
        assert!(broken.is_err());
        let tool = toolbox.installed("tool", |folder| {
            assert!(!folder.join("half").exists());
            fs::write(folder.join("whole"), "").doing(|| "writing".to_owned())
        });
        assert!(tool.unwrap().join("whole").exists());
        toolbox.installed("tool", |_| panic!("it is complete")).unwrap();
    }

    #[test]
    fn a_program_that_fails_is_quoted_and_one_that_says_much_does_not_hang() {
        let folder = tempfile::tempdir().unwrap();
        let toolbox = Toolbox::new(folder.path()).unwrap();
        let run = |step: &str, command: &mut Command, report: Report<'_>| run(&toolbox, step, command, report);
        let mut details = Vec::new();
        let mut report = |progress: Progress<'_>| match progress {
            Progress::Step(text) | Progress::Detail(text) | Progress::Warning(text) => details.push(text.to_owned()),
        };
        let script = "yes out | head -n 50000; yes err | head -n 50000 >&2; echo bad luck >&2; exit 3";
        let error = run("the step", Command::new("sh").args(["-c", script]), &mut report).unwrap_err().to_string();
        assert!(error.starts_with("the step failed\n") && error.contains("bad luck"), "{}", &error[..200]);
        assert!(error.contains("exit status: 3"));
        assert_eq!(details.len(), 50_001);
        assert_eq!(run("s", Command::new("echo").arg("hello"), &mut |_| {}).unwrap(), "hello\n");
        let none = run("the step", &mut Command::new("no-such-program"), &mut |_| {}).unwrap_err().to_string();
        assert!(none.contains("running no-such-program"), "{none}");
    }

    #[test]
    fn a_program_is_kept_for_the_same_subject_also_after_a_failed_job() {
        let folder = tempfile::tempdir().unwrap();
        let toolbox = Toolbox::new(folder.path()).unwrap();
        let run = |subject: &str, request: &str| {
            let script = r#"while read -r result; do n=$((n + 1)); echo "job $n" >&2; eval "$result"; done"#;
            let job = Job { step: "it", subject: subject.into(), request: request.into(), directory: "/d".as_ref() };
            let result = run_in_kept_program(&toolbox, Command::new("sh").args(["-c", script]), job, &mut |_| {});
            result.map_err(|error| error.to_string())
        };
        assert_eq!(run("a", "echo built /d >&2"), Ok(()));
        assert_eq!(run("a", "echo failed /d >&2"), Err("it failed\njob 2".to_owned()));
        assert_eq!(run("a", "exit 3"), Err("it failed\njob 3\n(sh: exit status: 3)".to_owned()));
        assert_eq!(run("a", "echo failed /d >&2"), Err("it failed\njob 1".to_owned()));
        assert_eq!(run("b", "echo failed /d >&2"), Err("it failed\njob 1".to_owned()));
    }

    /// What a compiler has started ends with it: the pipe is read until nobody holds it any more.
    #[test]
    fn what_runs_can_be_ended_with_all_that_it_started() {
        let folder = tempfile::tempdir().unwrap();
        let toolbox = Toolbox::new(folder.path()).unwrap().with_end();
        let mut report = |progress: Progress<'_>| {
            if matches!(progress, Progress::Detail("compiling")) {
                toolbox.end();
            }
        };
        let script = "sleep 1000 & echo compiling >&2; wait";
        let ended = run(&toolbox, "the step", Command::new("sh").args(["-c", script]), &mut report);
        assert!(ended.unwrap_err().to_string().contains("signal: 15"));
        assert!(toolbox.is_over());
        let late = run(&toolbox, "the step", &mut Command::new("true"), &mut |_| {}).unwrap_err().to_string();
        assert!(late.contains("the build was cancelled"), "{late}");
    }
}
