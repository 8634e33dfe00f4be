//! Where an endpoint's own messages and parked copies are sent (P21).
//!
//! [`Route::Direct`] changes nothing. On NimBus's topology, endpoint `E` reads subscription `E` of topic `E`. Messages
//! reach it only through the topic, whose rules select by the application properties `To` and `From`:
//!
//! - Retries and control messages have `To = 'Retry'`. Only `E`'s rule `retry` matches that; it sets `To = 'E'` and
//!   `From = 'Retry'`. `To = 'E'` would also match the `Resolver` subscription.
//! - Parked copies have `To = 'Deferred'` and `OriginalSessionId`.
//! - All have a `From`, because the rules that forward to other endpoints match only messages without one.
//!
//! A handler may read the original `To`, `From` and `RuleName`, so they are saved in Sprag's properties and restored on
//! receipt. Forging the saved values gains nothing: a sender can set `To` and `From` anyway, and a retry or control
//! message is trusted only by its signature (P31).

use std::borrow::Cow;

use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    message::{Message, Origin, Value, property},
};

use crate::address;

const TO: &str = "To";
const FROM: &str = "From";
/// The `To` that the rule `retry` matches.
pub(crate) const RETRY: &str = "Retry";
/// The `To` that the rule `continuation` matches. Sprag never sends it.
pub(crate) const CONTINUATION: &str = "Continuation";
/// The subscription of parked messages, and the `To` that it matches.
pub(crate) const DEFERRED: &str = "Deferred";
/// The broker sets this when a rule with an action matches.
const RULE: &str = "RuleName";
/// The saved values. The first marks every routed message, and is empty if the message had no `From`.
const FROM_BEFORE: &str = "SpragFrom";
const TO_BEFORE: &str = "SpragTo";
const RULE_BEFORE: &str = "SpragRuleName";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// Any entity that can be sent to. Its parked messages are in a second queue.
    Direct,
    /// The subscription of an endpoint on NimBus's topology.
    Nimbus(EndpointName),
}

/// The subscription from which an endpoint on NimBus's topology receives.
pub(crate) fn nimbus_source(endpoint: &EndpointName) -> EntityName {
    format!("{endpoint}/{endpoint}").into()
}

impl Route {
    /// The route of an entity. `nimbus` lists the endpoints on NimBus's topology.
    pub(crate) fn of(entity: &EntityName, nimbus: &[EndpointName]) -> Self {
        let endpoint = nimbus.iter().find(|endpoint| nimbus_source(endpoint) == *entity);
        endpoint.map_or(Self::Direct, |endpoint| Self::Nimbus(endpoint.clone()))
    }

    /// Like [`Self::of`], but also for the entity that holds an endpoint's parked messages.
    pub(crate) fn of_any(place: &EntityName, nimbus: &[EndpointName]) -> Self {
        let routes = nimbus.iter().map(|endpoint| (nimbus_source(endpoint), Self::Nimbus(endpoint.clone())));
        let mut here = routes.filter(|(source, route)| source == place || route.parked(source) == *place);
        here.next().map_or(Self::Direct, |(_, route)| route)
    }

    /// Where the parked messages of `source` are.
    pub(crate) fn parked(&self, source: &EntityName) -> EntityName {
        match self {
            Self::Direct => address::parked(source),
            Self::Nimbus(endpoint) => format!("{endpoint}/{DEFERRED}").into(),
        }
    }

    /// Where messages for `entity` are sent, and where scheduled ones wait.
    pub(crate) fn entry(&self, entity: &EntityName) -> EntityName {
        match self {
            Self::Direct => entity.clone(),
            Self::Nimbus(endpoint) => endpoint.as_str().into(),
        }
    }

    /// Where parked copies are sent.
    pub(crate) fn parked_entry(&self, source: &EntityName) -> EntityName {
        match self {
            Self::Direct => self.parked(source),
            Self::Nimbus(_) => self.entry(source),
        }
    }

    /// Addresses the messages so that only this endpoint gets them.
    pub(crate) fn addressed<'m>(&self, messages: &'m [Message]) -> Cow<'m, [Message]> {
        match self {
            Self::Direct => Cow::Borrowed(messages),
            Self::Nimbus(_) => Cow::Owned(messages.iter().map(|message| addressed(message, RETRY)).collect()),
        }
    }

    /// Prepares a parked copy for sending. It stays in its session and does not expire (P19).
    pub(crate) fn parked_copy(&self, copy: &Message, session: &SessionId) -> Message {
        let mut copy = match self {
            Self::Direct => copy.clone(),
            Self::Nimbus(_) => {
                let mut copy = addressed(copy, DEFERRED);
                copy.set_property(property::ORIGINAL_SESSION_ID, Value::string(session.as_str()));
                copy
            }
        };
        (copy.session_id, copy.scheduled_for) = (Some(session.clone()), None);
        copy.clear_expiry();
        copy
    }

    /// Prepares a dead letter for replay to the queue that it came from.
    pub(crate) fn replay(&self, mut message: Message, side: Origin) -> Message {
        if *self == Self::Direct {
            return message;
        }
        self.restore(&mut message);
        match (side, message.session_id.clone()) {
            (Origin::Parked, Some(session)) => self.parked_copy(&message, &session),
            _ => addressed(&message, RETRY),
        }
    }

    /// Restores the properties that routing has replaced.
    pub(crate) fn restore(&self, message: &mut Message) {
        let Self::Nimbus(_) = self else { return };
        let Some(from) = message.properties.remove(FROM_BEFORE) else { return };
        let mut before = |name: &str| message.properties.remove(name);
        for (name, before) in [(FROM, Some(from)), (TO, before(TO_BEFORE)), (RULE, before(RULE_BEFORE))] {
            match before.filter(|value| value.as_str() != Some("")) {
                Some(value) => message.set_property(name, value),
                None => drop(message.properties.remove(name)),
            }
        }
    }

    /// Whether a message that is scheduled at the entry will reach the endpoint.
    pub(crate) fn leads_here(&self, message: &Message) -> bool {
        match self {
            Self::Direct => true,
            Self::Nimbus(endpoint) => {
                message.text_property(TO).is_some_and(|to| [RETRY, CONTINUATION, endpoint.as_str()].contains(&to))
            }
        }
    }
}

fn addressed(message: &Message, to: &str) -> Message {
    let mut message = message.clone();
    let from = take_property(&mut message, FROM).unwrap_or_else(|| Value::string(""));
    // A parked copy keeps its sender, which NimBus reads if it takes the endpoint back.
    let kept = from.as_str().filter(|text| to == DEFERRED && !text.is_empty()).map(str::to_owned);
    message.set_property(FROM, Value::string(kept.as_deref().unwrap_or(to)));
    message.set_property(FROM_BEFORE, from);
    for (name, saved_as) in [(TO, TO_BEFORE), (RULE, RULE_BEFORE)] {
        if let Some(before) = take_property(&mut message, name) {
            message.set_property(saved_as, before);
        }
    }
    message.set_property(TO, Value::string(to));
    message
}

/// Removes a property in every spelling, because rules ignore the case of names. Null counts as absent.
fn take_property(message: &mut Message, name: &str) -> Option<Value> {
    let exact = message.properties.remove(name);
    let alike: Vec<_> = message.properties.keys().filter(|key| key.eq_ignore_ascii_case(name)).cloned().collect();
    let others = alike.into_iter().filter_map(|key| message.properties.remove(&key));
    let all: Vec<_> = exact.into_iter().chain(others).collect();
    all.into_iter().find(|value| *value != Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(properties: &[(&str, Value)]) -> Message {
        let mut message = Message { session_id: Some("s".into()), ..Message::default() };
        for (name, value) in properties {
            message.set_property(name, value.clone());
        }
        message
    }

    fn text<'m>(message: &'m Message, name: &str) -> Option<&'m str> {
        message.text_property(name)
    }

    fn nimbus() -> Route {
        Route::of(&"billing/billing".into(), &["crm".into(), "billing".into()])
    }

    #[test]
    fn places() {
        let route = nimbus();
        assert_eq!(route, Route::Nimbus("billing".into()));
        let source = nimbus_source(&"billing".into());
        assert_eq!((route.parked(&source).as_str(), route.entry(&source).as_str()), ("billing/Deferred", "billing"));
        for other in ["billing", "billing/crm", "billing/Deferred", "shop/shop"] {
            assert_eq!(Route::of(&other.into(), &["crm".into(), "billing".into()]), Route::Direct, "{other}");
        }
        assert_eq!(Route::Direct.parked(&"orders".into()).as_str(), "orders.deferred");
        for (place, is_nimbus) in [("billing/billing", true), ("billing/Deferred", true), ("billing/crm", false)] {
            let found = Route::of_any(&place.into(), &["crm".into(), "billing".into()]);
            assert_eq!(found, if is_nimbus { nimbus() } else { Route::Direct }, "{place}");
        }
        let message = with(&[("To", Value::string("x"))]);
        let (sent, same) = (std::slice::from_ref(&message), std::slice::from_ref(&message));
        assert_eq!(&*Route::Direct.addressed(sent), same);
    }

    /// P21: only the rule `retry` matches, whatever properties the event had.
    #[test]
    fn a_stand_in_is_addressed_and_comes_back_as_it_was() {
        let route = nimbus();
        for properties in [
            vec![],
            vec![("To", Value::string("billing")), ("From", Value::string("shop"))],
            vec![("To", Value::Int(7)), ("RuleName", Value::string("OrderPlaced"))],
            vec![("From", Value::Bool(true)), ("a", Value::Null)],
        ] {
            let message = with(&properties);
            let mut sent = route.addressed(std::slice::from_ref(&message)).into_owned().remove(0);
            assert_eq!((text(&sent, "To"), text(&sent, "From")), (Some("Retry"), Some("Retry")));
            assert!(route.leads_here(&sent));
            // What the rule does.
            sent.set_property("To", Value::string("billing"));
            sent.set_property("RuleName", Value::string("retry"));
            route.restore(&mut sent);
            assert_eq!(sent, message);
            route.restore(&mut sent);
            assert_eq!(sent, message, "a message that was not routed is unchanged");
        }
    }

    /// Rules ignore the case of names, and treat null as absent.
    #[test]
    fn what_is_written_otherwise_does_not_lead_elsewhere() {
        let message = with(&[("TO", Value::string("crm")), ("from", Value::Null), ("From", Value::Null)]);
        let sent = nimbus().addressed(std::slice::from_ref(&message)).into_owned().remove(0);
        let alike = |name: &str| sent.properties.keys().filter(|key| key.eq_ignore_ascii_case(name)).count();
        assert_eq!((alike("to"), alike("from")), (1, 1));
        assert_eq!((text(&sent, "To"), text(&sent, "From")), (Some("Retry"), Some("Retry")));
    }

    #[test]
    fn a_parked_copy_keeps_from_whom_it_came() {
        let route = nimbus();
        let message = Message { time_to_live: Some(std::time::Duration::from_secs(1)), ..with(&[]) };
        let copy = route.parked_copy(&message, &"s".into());
        assert_eq!((text(&copy, "To"), text(&copy, "From")), (Some("Deferred"), Some("Deferred")));
        assert_eq!((text(&copy, property::ORIGINAL_SESSION_ID), copy.time_to_live), (Some("s"), None));
        let copy = route.parked_copy(&with(&[("From", Value::string("shop"))]), &"s".into());
        assert_eq!((text(&copy, "To"), text(&copy, "From")), (Some("Deferred"), Some("shop")));
        let mut back = copy;
        route.restore(&mut back);
        assert_eq!((text(&back, "To"), text(&back, "From")), (None, Some("shop")));
    }
}
