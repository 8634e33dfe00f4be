//! Message handlers for Sprag, in Rust.
//!
//! A handler is a type that claims event types and processes one message at a time:
//!
//! ```
//! use sprag_handler::{Failure, Handler, Message, Success};
//!
//! #[derive(serde::Deserialize)]
//! struct OrderPlaced { order: String, total_cents: u64 }
//!
//! struct Orders;
//!
//! impl Handler for Orders {
//!     const EVENT_TYPES: &[&str] = &["OrderPlaced"];
//!
//!     fn handle(message: Message) -> Result<Success, Failure> {
//!         let placed: OrderPlaced = message.json()?;
//!         if placed.total_cents == 0 {
//!             return Err(Failure::failed("empty-order", format!("order {} costs nothing", placed.order)));
//!         }
//!         Ok(Success::Done)
//!     }
//! }
//!
//! sprag_handler::export!(Orders);
//! ```
//!
//! Published messages, timers, state writes and SQL take effect only if the run succeeds, in one commit with the record
//! that the message was processed. A failed run has nothing to undo, and the same message may be run again.
//!
//! A process with several steps, waits or calls is a [`workflow`].
//!
//! The features `state`, `sql`, `config` and `http` add the modules of those names, and with them the import that `sprag.toml`
//! must grant. A component only imports what it calls.

mod annotations;
mod content;
mod errors;
mod json;
// On WASI the C library frees memory that the global allocator handed to the host, so both must be the same allocator.
#[cfg(all(feature = "memory", target_arch = "wasm32", target_os = "unknown"))]
mod memory;
mod message;
mod outcome;
mod outgoing;
#[cfg(feature = "state")]
mod session;

pub mod context;
pub mod log;
pub mod workflow;

#[cfg(feature = "config")]
pub mod config;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "sql")]
pub mod sql;
#[cfg(feature = "state")]
pub mod state;
#[cfg(not(target_family = "wasm"))]
pub mod testing;
#[cfg(feature = "sql")]
pub mod typed_sql;

#[cfg(target_family = "wasm")]
use bindings::sprag::handler as imports;
#[cfg(not(target_family = "wasm"))]
use testing::imports;

pub use bindings::sprag::handler::envelope::Metadata;
pub use bindings::sprag::handler::outgoing::PublishError;
pub use bindings::sprag::handler::types::{
    BodyKind, DeadLetter, Failed, Failure, Handoff, Property, PropertyValue, Success, Transient,
};
pub use content::{Content, cancel_timer, reply, set_timer};
pub use message::{Event, Message};
pub use outgoing::Outgoing;

/// The generated bindings, for [`export!`] and for calls that this crate does not wrap.
#[doc(hidden)]
pub mod bindings;

#[doc(hidden)]
pub use wit_bindgen as __wit_bindgen;
// The generated code names its runtime by this crate's name, inside this crate too.
extern crate self as sprag_handler;

/// A message handler. [`export!`] makes a type that implements it the component's handler.
pub trait Handler {
    /// The event types it takes; `*` matches types that no other handler of the endpoint claims.
    const EVENT_TYPES: &[&str] = &[];

    /// Its workflows. The handler also takes their types and signals, which must not be in `EVENT_TYPES`.
    const WORKFLOWS: &[workflow::Workflow] = &[];

    /// Handles one message. `Err` drops everything this run published or wrote.
    ///
    /// A handler that has only workflows can omit this function and `EVENT_TYPES`.
    fn handle(message: Message) -> Result<Success, Failure> {
        let text = format!("the handler claims {}, but does not implement `Handler::handle`", message.event_type);
        Err(Failure::failed("no-handler", text))
    }
}

/// Exports a [`Handler`] from the component. Use it once, at the crate's top level.
#[macro_export]
macro_rules! export {
    ($handler:ty) => {
        const _: () = {
            const _: () = $crate::workflow::__validate(
                <$handler as $crate::Handler>::EVENT_TYPES,
                <$handler as $crate::Handler>::WORKFLOWS,
            );

            struct Exported;

            impl $crate::bindings::Guest for Exported {
                fn describe() -> $crate::bindings::sprag::handler::types::HandlerInfo {
                    $crate::__describe::<$handler>()
                }

                fn handle(
                    message: $crate::bindings::Message,
                ) -> ::core::result::Result<$crate::Success, $crate::Failure> {
                    $crate::__handle::<$handler>(message)
                }
            }

    $crate::bindings::export_bindings!(Exported with_types_in $crate::bindings);
        };
    };
}

#[doc(hidden)]
pub fn __describe<H: Handler>() -> bindings::sprag::handler::types::HandlerInfo {
    let mut event_types = H::EVENT_TYPES.iter().map(|name| name.to_string()).collect();
    // The condition is constant, so that a handler without workflows has neither their code nor their import.
    if const { !H::WORKFLOWS.is_empty() } {
        workflow::declare(H::WORKFLOWS, &mut event_types);
    }
    bindings::sprag::handler::types::HandlerInfo { event_types }
}

#[doc(hidden)]
pub fn __handle<H: Handler>(message: bindings::Message) -> Result<Success, Failure> {
    // A panic ends the run as `trap`, which says nothing; its text belongs into the host's log.
    std::panic::set_hook(Box::new(|panic| log::error(panic)));
    #[cfg(all(feature = "state", target_family = "wasm"))]
    session::enter(message.session_id.clone());
    workflow::dispatch::<H>(Message::receive(message))
}
