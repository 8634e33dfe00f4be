//! The header: what concerns the transport of a message.

use crate::performative::{
    descriptors,
    fields::{self, composite},
};

/// Priority of a message that does not say one.
const DEFAULT_PRIORITY: u8 = 4;

composite! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Header as HEADER {
        pub durable as "durable": bool,
        pub priority as "priority": u8 = DEFAULT_PRIORITY,
        /// Milliseconds.
        pub ttl as "ttl": Option<u32>,
        pub first_acquirer as "first-acquirer": bool,
        /// Earlier deliveries that have failed.
        pub delivery_count as "delivery-count": u32 = 0,
    }
}

impl Default for Header {
    fn default() -> Self {
        Self { durable: false, priority: DEFAULT_PRIORITY, ttl: None, first_acquirer: false, delivery_count: 0 }
    }
}

impl Header {
    /// Writes null for flags and a priority that have their default value, as Azure does.
    pub fn write_without_defaults(&self, out: &mut Vec<u8>) {
        let (durable, first_acquirer) = (self.durable.then_some(true), self.first_acquirer.then_some(true));
        let priority = (self.priority != DEFAULT_PRIORITY).then_some(self.priority);
        fields::write(
            out,
            descriptors::HEADER,
            &[&durable, &priority, &self.ttl, &first_acquirer, &self.delivery_count],
        );
    }
}
