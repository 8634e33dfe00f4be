//! How entities are addressed, and which ones belong to another.

use sprag_core::ids::EntityName;

const DEAD_LETTERS: &str = "/$DeadLetterQueue";
const TRANSFER_DEAD_LETTERS: &str = "/$Transfer/$DeadLetterQueue";
pub(crate) const PARKED: &str = ".deferred";

/// The path of an entity. Here a subscription is `topic/subscription`, on the wire `topic/Subscriptions/subscription`.
pub(crate) fn path(entity: &EntityName) -> String {
    let name = entity.as_str();
    let side = [TRANSFER_DEAD_LETTERS, DEAD_LETTERS].into_iter().find(|side| name.ends_with(side)).unwrap_or_default();
    let (name, dead) = (&name[..name.len() - side.len()], side);
    let is_named_so = name.split('/').rev().nth(1).is_some_and(|part| part.eq_ignore_ascii_case("subscriptions"));
    match name.rsplit_once('/').filter(|_| !is_named_so) {
        Some((topic, subscription)) => format!("{topic}/Subscriptions/{subscription}{dead}"),
        None => format!("{name}{dead}"),
    }
}

pub(crate) fn dead_letters(entity: &EntityName) -> EntityName {
    format!("{entity}{DEAD_LETTERS}").into()
}

/// What the entity could not forward.
pub(crate) fn transfer_dead_letters(entity: &EntityName) -> EntityName {
    format!("{entity}{TRANSFER_DEAD_LETTERS}").into()
}

pub(crate) fn is_transfer_dead_letters(entity: &EntityName) -> bool {
    entity.as_str().ends_with(TRANSFER_DEAD_LETTERS)
}

/// The entity whose dead letters these are, of either kind; any other entity is itself.
pub(crate) fn without_dead_letters(entity: &EntityName) -> EntityName {
    let name = entity.as_str();
    let side = [TRANSFER_DEAD_LETTERS, DEAD_LETTERS].into_iter().find_map(|side| name.strip_suffix(side));
    side.map_or_else(|| entity.clone(), Into::into)
}

/// The queue beside an endpoint's own on which its parked messages are (P21).
pub(crate) fn parked(entity: &EntityName) -> EntityName {
    format!("{entity}{PARKED}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entities_have_paths() {
        for (name, wanted) in [
            ("orders", "orders"),
            ("orders/$DeadLetterQueue", "orders/$DeadLetterQueue"),
            ("orders/$Transfer/$DeadLetterQueue", "orders/$Transfer/$DeadLetterQueue"),
            ("shop/billing/$Transfer/$DeadLetterQueue", "shop/Subscriptions/billing/$Transfer/$DeadLetterQueue"),
            ("shop/billing", "shop/Subscriptions/billing"),
            ("shop/billing/$DeadLetterQueue", "shop/Subscriptions/billing/$DeadLetterQueue"),
            ("shop/subscriptions/billing", "shop/subscriptions/billing"),
        ] {
            assert_eq!(path(&name.into()), wanted);
        }
        for dead in ["shop/billing/$DeadLetterQueue", "shop/billing/$Transfer/$DeadLetterQueue", "shop/billing"] {
            assert_eq!(without_dead_letters(&dead.into()).as_str(), "shop/billing");
        }
        assert_eq!(parked(&"orders".into()).as_str(), "orders.deferred");
    }
}
