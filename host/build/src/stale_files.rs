//! Removes the files that an update of an SDK would leave behind.

use std::collections::BTreeSet;
use std::path::Path;

use crate::files::{mentions, remove};
use crate::{Error, Language, contract};

/// An old copy of the JavaScript SDK has `workflow-NAME.js` in place of `workflow/NAME.js`.
const MOVED_MODULES: &str = "arguments attention backlog cancellation chains closures combinators errors execution \
                             operation preview promises queues report scheduler";

/// The other files and directories that a released SDK had, and the current one lacks.
fn removed_paths(language: Language) -> &'static str {
    match language {
        Language::Rust => {
            "build.rs src/edition2026 src/testing/workflow_agenda.rs src/testing/workflow_failures.rs \
             src/testing/workflow_record.rs src/testing/workflow_steps.rs src/testing/workflow_substitution.rs \
             src/testing/workflow_turn.rs src/workflow/attention.rs"
        }
        Language::JavaScript => {
            "edition2026 pg/footprint.js pg/journal.js pg/overtaking.js pg/turns.js testing/edition.js \
             testing/edition2026.js testing/promise-hooks.js testing/workflow-agenda.js testing/workflow-record.js \
             testing/workflow-recovery.js testing/workflow-turn.js testing/workflows.js"
        }
        Language::Python => {
            "_db/exclusive.py _db/overlap.py _db/turns.py _edition2026 _editions.py _net/step_errors.py _text.py \
             _workflow_attention.py _workflow_cancellation.py _workflow_closures.py testing/_workflow.py \
             testing/_workflow_host.py testing/_workflow_mailbox.py testing/_workflow_recovery.py"
        }
        Language::C => "",
    }
}

/// Call this before the SDK in `directory` is overwritten.
pub(crate) fn remove_stale_files(directory: &Path, language: Language) -> Result<(), Error> {
    if !contract::predates_current_rules(directory, language) {
        return Ok(());
    }
    remove_moved_modules(directory)?;
    let paths = removed_paths(language).split_whitespace().map(|path| directory.join(path));
    paths.filter(|path| path.exists()).try_for_each(|path| remove(&path))
}

/// A file that the SDK in `directory` does not import is the user's own.
fn remove_moved_modules(directory: &Path) -> Result<(), Error> {
    let mut importers = vec![directory.join("workflow.js")];
    let mut moved = BTreeSet::new();
    while let Some(importer) = importers.pop() {
        for name in MOVED_MODULES.split(' ').map(|module| format!("workflow-{module}.js")) {
            let file = directory.join(&name);
            if file.is_file() && mentions(&importer, &format!("./{name}")) && moved.insert(file.clone()) {
                importers.push(file);
            }
        }
    }
    moved.iter().try_for_each(|file| remove(file))
}
