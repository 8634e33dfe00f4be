//! The state keys that belong to a session. The SDKs' `state.session` builds the same keys.

use crate::ids::SessionId;

const PREFIX: &str = "$session/";

/// The start of a session's keys: `$session/SESSION/`.
pub fn prefix(session: &SessionId) -> String {
    format!("{PREFIX}{}/", escape(session))
}

pub fn is_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// The session that a state key belongs to.
pub fn owner(key: &str) -> Option<SessionId> {
    let (escaped, _) = key.strip_prefix(PREFIX)?.split_once('/')?;
    Some(escaped.replace("%2F", "/").replace("%25", "%").into())
}

/// A session id as one segment of a key.
pub(crate) fn escape(session: &SessionId) -> String {
    session.as_str().replace('%', "%25").replace('/', "%2F")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_leads_back_to_its_session() {
        for (session, expected) in [("a", "$session/a/"), ("a/b", "$session/a%2Fb/"), ("a%2Fb", "$session/a%252Fb/")] {
            assert_eq!(prefix(&session.into()), expected);
            assert_eq!(owner(&format!("{expected}cart/1")), Some(session.into()));
        }
        assert_eq!(owner("cart/1"), None);
    }
}
