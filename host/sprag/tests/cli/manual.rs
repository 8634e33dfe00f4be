//! What shells and `man` are told of the command, tried on them.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

/// Exit code, and what was said where.
fn said(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn sprag(args: &[&str]) -> (Option<i32>, String, String) {
    said(Command::new(env!("CARGO_BIN_EXE_sprag")).args(args))
}

/// Does in a real bash what it does when somebody presses Tab behind these words.
const TAB: &str = r#"
source "$1"
shift
COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)) COMP_LINE="$*" COMP_POINT=${#COMP_LINE}
found=$(complete -p sprag)
found=${found#*-F }
"${found%% *}" sprag "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
printf '%s\n' "${COMPREPLY[@]}"
"#;

#[test]
fn bash_completes_verbs_options_and_values() {
    let folder = tempfile::tempdir().expect("a folder");
    let script = folder.path().join("completions");
    let (code, text, error) = sprag(&["completions", "bash"]);
    assert_eq!((code, error.as_str()), (Some(0), ""));
    fs::write(&script, text).expect("written");
    for (words, expected, not) in [
        (&["sprag", "ev"][..], &["events"][..], "explain"),
        (&["sprag", "events", "sh"], &["show"], "list"),
        (&["sprag", "run", "--c"], &["--config"], "--log"),
        (&["sprag", "run", "--log", ""], &["human", "json"], "--config"),
        (&["sprag", "token", "create", "ann", "--role", "o"], &["operator", "owner"], "reader"),
        (&["sprag", "completions", ""], &["bash", "fish", "powershell", "zsh"], "csh"),
    ] {
        let mut bash = Command::new("bash");
        let answer = said(bash.args(["--norc", "--noprofile", "-c", TAB, "tab"]).arg(&script).args(words));
        let offered: Vec<&str> = answer.1.lines().collect();
        assert!(expected.iter().all(|word| offered.contains(word)), "{words:?}: {answer:?}");
        assert!(!offered.contains(&not), "{words:?}: {answer:?}");
    }
}

#[test]
fn every_shell_gets_every_verb() {
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let (code, text, error) = sprag(&["completions", shell]);
        assert_eq!((code, error.as_str()), (Some(0), ""));
        for verb in ["resubmit", "dead-letters", "completions"] {
            assert!(text.contains(verb), "{shell}: {verb}");
        }
    }
    assert_eq!(sprag(&["completions", "csh"]).0, Some(2));
}

fn rendered(page: &Path) -> String {
    let (code, text, error) = said(Command::new("groff").args(["-man", "-Tutf8", "-P-cbou"]).arg(page));
    assert_eq!((code, error.as_str()), (Some(0), ""), "{}", page.display());
    // Lines are filled, and a hyphen may be a sign of its own.
    text.replace(['\u{2010}', '\u{2212}'], "-").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn the_manual_is_a_manual() {
    let folder = tempfile::tempdir().expect("a folder");
    let pages = folder.path().join("man1");
    let mut command = Command::new(env!("CARGO_BIN_EXE_sprag"));
    let made = said(command.args(["man", "--out"]).arg(&pages).env("SPRAG_TOKEN", "geheim"));
    assert_eq!(made.0, Some(0), "{made:?}");
    let whole = rendered(&pages.join("sprag.1"));
    for part in ["NAME", "SYNOPSIS", "sprag-events(1)", "Exit codes: 0 done, 1 failed"] {
        assert!(whole.contains(part), "{part}: {whole}");
    }
    let mut count = 0;
    for page in fs::read_dir(&pages).expect("a folder") {
        let text = rendered(&page.expect("a page").path());
        assert!(!text.contains("geheim"), "{text}");
        count += 1;
    }
    assert!(count > 30, "a page for each verb: {count}");
    let page = folder.path().join("sprag.1");
    fs::write(&page, sprag(&["man"]).1).expect("written");
    assert_eq!(rendered(&page), whole);
}
