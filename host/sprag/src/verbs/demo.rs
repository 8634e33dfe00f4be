//! `sprag demo`: creates, builds and runs a sample project with the commands that a user would type.

use std::{
    env, fs,
    path::Path,
    process,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::Duration,
};

use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    hostfile::HostFile,
    terminal::FAINT,
};
use sprag_build::{Language as Toolchain, Toolbox, default_tools_folder};

use super::project;
use crate::args::Language;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Creates the directory sprag-demo-LANGUAGE here, or reuses it, and runs until you press Ctrl-C.

Example:
  sprag demo --lang rust")]
pub(crate) struct DemoArgs {
    /// Language of the sample handler. Default: a language whose tools are installed
    #[arg(long, value_enum)]
    pub lang: Option<Language>,
}

const MESSAGES_FILE: &str = "messages.jsonl";
const MESSAGES: &str = r#"{"id": "a1", "session": "a", "type": "Greeting", "body": {"name": "Earth"}}
{"id": "a1", "session": "a", "type": "Greeting", "body": {"name": "Earth"}}
{"id": "b1", "session": "b", "type": "Greeting", "body": {"name": ""}}
{"id": "b2", "session": "b", "type": "Greeting", "body": {"name": "Mars"}}
"#;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Parses and runs a command line inside this process.
type Dispatch = fn(&[&str]) -> Outcome;

pub(crate) fn demo(args: &DemoArgs, dispatch: Dispatch) -> Outcome {
    let lang = args.lang.map_or_else(choose_language, Ok)?;
    let language = format!("{lang:?}").to_lowercase();
    let name = format!("sprag-demo-{language}");
    let io_failure = |error| Failure::failed(format!("cannot use the directory {name}: {error}"));
    let messages = Path::new(&name).join(MESSAGES_FILE);
    if messages.exists() {
        anstream::eprintln!("Reusing {name} and its data. Delete the directory to start again.");
    } else {
        echo(&format!("sprag new {name} --lang {language}"));
        project::create(Path::new("."), &name, lang, &[])?;
        fs::write(messages, MESSAGES).map_err(io_failure)?;
    }
    echo(&format!("cd {name}"));
    env::set_current_dir(&name).map_err(io_failure)?;
    run(dispatch, &["build"], &[])
        .map_err(|failure| failure.help("fix this and run `sprag demo` again, or try another --lang"))?;

    let (running, stopped) = mpsc::channel();
    let sender = thread::spawn(move || {
        send_messages(dispatch, &name, &stopped).unwrap_or_else(|failure| {
            failure.report();
            failure.exit
        })
    });
    // No fixed ports, so that the demo starts whatever else runs on this machine.
    let host = run(dispatch, &["dev"], &["--console=127.0.0.1:0", "--amqp=off", "--administration=off"]);
    drop(running);
    let sent = sender.join().unwrap_or(Exit::Failed);
    host.map(|exit| if exit == Exit::Done { sent } else { exit })
}

/// Returns the first language that can be built here. Python comes first, unless npm installed this executable.
fn choose_language() -> Result<Language, Failure> {
    let mut candidates = [
        (Language::Python, Toolchain::Python),
        (Language::Typescript, Toolchain::JavaScript),
        (Language::Rust, Toolchain::Rust),
        (Language::C, Toolchain::C),
    ];
    let executable = env::current_exe().and_then(fs::canonicalize);
    if executable.is_ok_and(|path| path.iter().any(|part| part == "node_modules")) {
        candidates.swap(0, 1);
    }
    let toolbox = Toolbox::new(default_tools_folder()).map_err(|error| Failure::failed(error.to_string()))?;
    for (language, toolchain) in candidates {
        if sprag_build::compiler(toolchain, Path::new("."), &toolbox).is_ok() {
            return Ok(language);
        }
    }
    Err(Failure::failed("the demo builds a handler, and the tools of no handler language are installed")
        .help("install Node.js with npm, or Python 3 with venv; `sprag doctor` shows what each language lacks"))
}

/// Waits for the host of this process to start, then sends the sample messages.
fn send_messages(dispatch: Dispatch, name: &str, stopped: &Receiver<()>) -> Outcome {
    let host = loop {
        if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return Ok(Exit::Done);
        }
        // Until the host has written its file, the search may find a stale or unreadable one in a parent directory.
        if let Ok(Some((_, host))) = HostFile::find(Path::new("."))
            && host.pid == process::id()
        {
            break host;
        }
    };
    anstream::eprintln!(
        r#"
The demo sends four messages. a1 is sent twice and runs once. b1 has no name, so it fails and blocks
session b, and b2 is parked behind it. To unblock the session, in a second terminal:

  cd {name}
  sprag events
  sprag resubmit b1 --body '{{"name": "Venus"}}' --reason 'name added'
  sprag console

Edit the handler to rebuild and reload it. Press Ctrl-C to stop.
"#
    );
    // These override SPRAG_HOST and SPRAG_TOKEN, which may name another host.
    let hidden = ["--host", &host.address, &format!("--token={}", host.token)];
    run(dispatch, &["send", name, "--file", MESSAGES_FILE], &hidden)
}

/// Prints a command and runs it. `hidden` arguments are not printed.
fn run(dispatch: Dispatch, shown: &[&str], hidden: &[&str]) -> Outcome {
    echo(&format!("sprag {}", shown.join(" ")));
    dispatch(&[&["sprag"], shown, hidden].concat())
}

fn echo(command: &str) {
    anstream::eprintln!("{FAINT}$ {command}{FAINT:#}");
}
