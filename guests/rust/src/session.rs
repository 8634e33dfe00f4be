//! The session of the current run, and the prefix of its state keys.

#[cfg(target_family = "wasm")]
thread_local! {
    static ACTIVE: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

/// Call before each run: an instance can handle several messages.
#[cfg(target_family = "wasm")]
pub(crate) fn enter(session_id: Option<String>) {
    ACTIVE.set(session_id);
}

#[cfg(target_family = "wasm")]
pub(crate) fn current_id() -> Option<String> {
    ACTIVE.with_borrow(Clone::clone)
}

#[cfg(not(target_family = "wasm"))]
pub(crate) use crate::testing::imports::context::session_id as current_id;

/// The host finds a session's keys by this prefix. Escaping keeps it from being the start of another session's.
pub(crate) fn key_prefix(session_id: &str) -> String {
    let escaped = session_id.replace('%', "%25").replace('/', "%2F");
    format!("$session/{escaped}/")
}
