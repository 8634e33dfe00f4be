//! Removes the files that an update of an SDK would leave behind.

use std::collections::BTreeSet;
use std::path::Path;

use sprag_runtime::Edition;

use crate::files::{mentions, remove};
use crate::{Error, Language, embedded};

/// Up to release 0.5.0, the JavaScript SDK had `workflow-NAME.js` in place of `workflow/NAME.js`.
const MOVED_MODULES: &str = "arguments attention backlog cancellation chains closures combinators errors execution \
                             operation preview promises queues report scheduler";

/// The other files that released SDKs had. Most have moved to the directory of edition 2026.
fn removed_files(language: Language) -> &'static str {
    match language {
        Language::Rust => {
            "src/testing/workflow_agenda.rs src/testing/workflow_failures.rs src/testing/workflow_record.rs \
             src/testing/workflow_steps.rs src/testing/workflow_substitution.rs src/testing/workflow_turn.rs \
             src/workflow/attention.rs"
        }
        Language::JavaScript => {
            "pg/footprint.js pg/journal.js pg/overtaking.js pg/turns.js testing/promise-hooks.js \
             testing/workflow-agenda.js testing/workflow-record.js testing/workflow-recovery.js \
             testing/workflow-turn.js testing/workflows.js workflow/attention.js workflow/backlog.js \
             workflow/cancellation.js workflow/chains.js workflow/closures.js workflow/combinators.js \
             workflow/operation.js workflow/preview.js workflow/promises.js workflow/queues.js workflow/report.js"
        }
        Language::Python => {
            "_db/overlap.py _db/turns.py _net/step_errors.py _workflow_attention.py _workflow_cancellation.py \
             _workflow_closures.py testing/_workflow.py testing/_workflow_host.py testing/_workflow_mailbox.py \
             testing/_workflow_recovery.py"
        }
        Language::C => "",
    }
}

/// Call this before the SDK in `directory` is overwritten with the files for this edition.
pub(crate) fn remove_obsolete_files(directory: &Path, language: Language, edition: Edition) -> Result<(), Error> {
    remove_moved_modules(directory)?;
    let is_current = |path: &str| embedded::sdk_files(language, edition).any(|(current, _)| current == path);
    let frozen = embedded::frozen_directory(language).filter(|_| edition != Edition::E2026);
    let paths = removed_files(language).split_whitespace().filter(|path| !is_current(path)).chain(frozen);
    paths.map(|path| directory.join(path)).filter(|path| path.exists()).try_for_each(|path| remove(&path))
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
