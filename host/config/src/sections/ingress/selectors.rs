//! Checks the selectors of an ingress together: what they would store, and what they would miss.

use sprag_applications::ingress::{Mapping, Selector, Split};

use crate::document::Node;

/// Each selector that reads an event, with its configuration key.
pub(super) fn by_key(mapping: &Mapping) -> Vec<(&'static str, &Selector)> {
    let lists = [
        ("type_from", &mapping.type_from),
        ("id_from", &mapping.id_from),
        ("session_from", &mapping.session_from),
        ("correlation_from", &mapping.correlation_from),
    ];
    let mut all: Vec<(&str, &Selector)> =
        lists.into_iter().flat_map(|(key, list)| list.iter().map(move |selector| (key, selector))).collect();
    all.extend(mapping.filter.iter().map(|condition| ("filter", &condition.selector)));
    all.extend(mapping.properties.iter().map(|(_, selector)| ("properties", selector)));
    all.into_iter().flat_map(|(key, selector)| selector.parts().into_iter().map(move |part| (key, part))).collect()
}

/// Refuses a selector or header that would copy the token into a message.
pub(super) fn forbid_token(node: &Node<'_>, mapping: &Mapping, token: &Selector) {
    let is_token = |selector: &Selector| {
        selector == token || body_location(token).is_some_and(|location| body_location(selector) == Some(location))
    };
    let mut keys: Vec<&str> = by_key(mapping).into_iter().filter(|(_, it)| is_token(it)).map(|(key, _)| key).collect();
    if mapping.headers.iter().any(|name| is_token(&Selector::Header(name.clone()))) {
        keys.push("headers");
    }
    for key in keys {
        node.reject(key, format!("`{key}` in {} reads the token, which must not be stored", node.label));
    }
}

/// `json:` also reads the fields of a converted form, so both kinds of selector can name one value.
fn body_location(selector: &Selector) -> Option<String> {
    match selector {
        Selector::Form(name) => Some(format!("/{name}")),
        other => other.pointer().map(ToString::to_string),
    }
}

pub(super) fn warnings(mapping: &Mapping, split: &Split) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, selector) in by_key(mapping) {
        let Some(pointer) = selector.pointer() else { continue };
        if pointer.has_wildcard() {
            warnings.push(format!(
                "`{key}` reads {pointer}, where `*` is only a member's name; put the array in `split`, and write the \
                 pointer from one of its elements"
            ));
        } else if let Some(array) = pointer.indexed_array() {
            let fix = match split.0.first() {
                Some(outer) => format!("extend `split` to \"json:{outer}/*{array}\""),
                None => format!("set split = \"json:{array}\""),
            };
            warnings.push(format!(
                "`{key}` reads {pointer}, so one element of an array decides for all; if the elements are events, \
                 {fix} and write the pointer from the element"
            ));
        }
    }
    warnings
}

/// A warning if a Stripe ingress orders by customer, but not the events about the customer itself.
pub(super) fn check_stripe_sessions(mapping: &Mapping) -> Option<String> {
    let reads = |text: &str| mapping.session_from.iter().filter_map(Selector::pointer).any(|it| it.to_string() == text);
    let wants_customers = ["created", "updated", "deleted"].iter().any(|it| mapping.wants(&format!("customer.{it}")));
    (wants_customers && reads("/data/object/customer") && !reads("/data/object/id")).then(|| {
        "`session_from` finds no customer in `customer.*` and thin events, so they are neither ordered nor erased with \
         that customer's; add \"json:/data/object/id\" and \"json:/related_object/id\" to it"
            .to_owned()
    })
}
