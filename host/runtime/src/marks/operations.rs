//! Adds and releases a run's marks, and rolls back to them.

use std::collections::BTreeSet;

use sprag_core::timer;

use super::{Change, Mark, Marks};
use crate::{config::size, ends::Stop, log::Level, run_state::RunState};

impl RunState {
    pub(crate) fn add_mark(&mut self) -> wasmtime::Result<u32> {
        let marks = &mut self.work.marks;
        let limit = self.shared.config.limits.memory;
        if marks.saved_bytes + marks.open.len() * size_of::<Mark>() > limit {
            let text = format!("open transactions keep more than {} for a rollback (limits.memory)", size(limit));
            return Err(wasmtime::Error::new(Stop::Memory(text)));
        }
        marks.last_id += 1;
        marks.open.push(Mark { id: marks.last_id, changes: marks.changes.len(), bytes: self.work.bytes });
        marks.saved_keys.clear();
        Ok(marks.last_id)
    }

    pub(crate) fn release_mark(&mut self, id: u32) {
        let marks = &mut self.work.marks;
        marks.open.retain(|mark| mark.id != id);
        if marks.is_empty() {
            *marks = Marks { last_id: marks.last_id, ..Marks::default() };
        }
    }

    pub(crate) fn roll_back_to_mark(&mut self, id: u32) {
        let work = &mut self.work;
        let Some(mark) = work.marks.open.iter().find(|mark| mark.id == id).copied() else { return };
        let Some(changed) = describe(&work.marks.changes[mark.changes..]) else { return };
        self.sink.line(Level::Info, &format!("a rollback has dropped {changed}"));
        for change in work.marks.changes.split_off(mark.changes).into_iter().rev() {
            work.marks.saved_bytes -= change.bytes();
            match change {
                Change::Published { .. } => drop(work.outgoing.pop()),
                Change::Replaced(index, outgoing) => work.outgoing.insert(index, *outgoing),
                Change::Written { key, earlier } => work.set_write(key, earlier),
            }
        }
        work.bytes = mark.bytes;
        work.marks.saved_keys.clear();
        for later in work.marks.open.iter_mut().filter(|later| later.id > id) {
            *later = Mark { id: later.id, ..mark };
        }
    }
}

/// Keys are left out, because they may be personal data.
fn describe(changes: &[Change]) -> Option<String> {
    let mut parts = BTreeSet::new();
    for change in changes {
        match change {
            Change::Published { event_type } => parts.insert(format!("messages of the type {event_type:?}")),
            Change::Written { key, .. } if !timer::is_key(key) => parts.insert("writes to state".to_owned()),
            Change::Written { .. } | Change::Replaced(..) => parts.insert("changes of timers".to_owned()),
        };
    }
    (!parts.is_empty()).then(|| Vec::from_iter(parts).join(", "))
}
