//! Keeps an application from posing as a webhook or a schedule.
//!
//! Ids in envelopes and bodies, which only the endpoint decodes, are kept apart by [`sprag_core::reserved_ids`].

use sprag_core::{
    format::ingress,
    message::{Message, property},
};
use sprag_server::{
    access::{Access, Role},
    problem::{FORBIDDEN, Problem},
};

#[derive(Clone)]
pub(super) struct ReservedOrigins {
    id_prefixes: Vec<String>,
}

impl ReservedOrigins {
    pub(super) fn new(id_prefixes: Vec<String>) -> Self {
        Self { id_prefixes }
    }

    pub(super) fn authorize(&self, access: &Access, message: &Message) -> Result<(), Problem> {
        if access.role != Role::App {
            return Ok(());
        }
        let id = message.message_id.as_ref().map_or("", |id| id.as_str());
        let prefix = self.id_prefixes.iter().find(|prefix| id.starts_with(*prefix));
        let header = [ingress::PROPERTY, property::SCHEDULE].into_iter().find(|name| message.property(name).is_some());
        let reserved = match (prefix, header) {
            (Some(prefix), _) => format!("an id that starts with {prefix:?}"),
            (None, Some(header)) => format!("the header {header}"),
            (None, None) => return Ok(()),
        };
        Err(Problem::new(FORBIDDEN, format!("{reserved} is reserved for webhooks and schedules")))
    }
}
