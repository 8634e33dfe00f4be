//! Bypasses duplicate detection for messages that a host sends to its own source.
//!
//! A replayed dead letter keeps its id, and the retries of an event that starts over repeat theirs. A queue with
//! duplicate detection would acknowledge and drop them, so they travel under a unique id.

use sprag_core::message::{IdKind, Message, Value};

const REAL_ID: &str = "SpragMessageId";
/// An alias ends with the AMQP type of the real id.
const SUFFIXES: [(IdKind, &str); 4] = [
    (IdKind::String, "alias-string"),
    (IdKind::Ulong, "alias-ulong"),
    (IdKind::Uuid, "alias-uuid"),
    (IdKind::Binary, "alias-binary"),
];

pub(crate) fn assign(message: &mut Message, unique_id: impl FnOnce(&str) -> String) {
    let Some(id) = message.message_id.take() else { return };
    let kind = message.rare.as_mut().map(|rare| std::mem::take(&mut rare.message_id_kind)).unwrap_or_default();
    let (_, suffix) = SUFFIXES.into_iter().find(|(it, _)| *it == kind).unwrap_or(SUFFIXES[0]);
    message.set_property(REAL_ID, Value::string(id.as_str()));
    message.message_id = Some(unique_id(suffix).into());
}

/// A copy that another tool sent under a new id keeps that id.
pub(super) fn restore(message: &mut Message) {
    let Some(Value::String(id)) = message.properties.remove(REAL_ID) else { return };
    let alias = message.message_id.as_ref().map_or("", |alias| alias.as_str());
    let Some((kind, _)) = SUFFIXES.into_iter().find(|(_, suffix)| alias.ends_with(suffix)) else { return };
    message.message_id = Some((&*id).into());
    if kind != IdKind::String {
        message.rare_mut().message_id_kind = kind;
    }
}
