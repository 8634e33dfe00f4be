//! Removes the files that an update of the JavaScript SDK would leave behind.

use std::collections::BTreeSet;
use std::path::Path;

use crate::Error;
use crate::files::{mentions, remove};

/// Up to release 0.5.0, the JavaScript SDK had `workflow-NAME.js` in place of `workflow/NAME.js`.
const MOVED_MODULES: &str = "arguments attention backlog cancellation chains closures combinators errors execution \
                             operation preview promises queues report scheduler";

/// Call this before the SDK in `directory` is overwritten. A file that this SDK does not import is the user's own.
pub(crate) fn remove_moved_modules(directory: &Path) -> Result<(), Error> {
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
