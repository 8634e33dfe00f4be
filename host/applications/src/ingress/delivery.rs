//! A request and its events, and the values that selectors find in them.
//!
//! The body is parsed only on demand, so a request with a wrong signature costs no more than its HMAC.

use std::{
    cell::{OnceCell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use axum::http::{HeaderMap, HeaderName, request::Parts};
use bytes::Bytes;
use sprag_core::{format::ingress::form_payload, ids::Digest};

use super::{
    form::Form,
    selector::{Condition, Selector},
};

/// Remembers the values that all events of a batch share. Finding one again would take another pass over the body.
#[derive(Default)]
struct Cache(RefCell<HashMap<Selector, Option<String>>>);

impl Cache {
    fn get(&self, selector: &Selector, find: impl FnOnce() -> Option<String>) -> Option<String> {
        self.0.borrow_mut().entry(selector.clone()).or_insert_with(find).clone()
    }
}

pub(super) struct Delivery<'a> {
    pub headers: &'a HeaderMap,
    pub query: Option<&'a str>,
    pub body: Bytes,
    /// Whether a form is stored as JSON.
    pub converts_forms: bool,
    form_json: OnceCell<Option<String>>,
    cache: Cache,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(request: &'a Parts, body: Bytes, converts_forms: bool) -> Self {
        Self {
            headers: &request.headers,
            query: request.uri.query(),
            body,
            converts_forms,
            form_json: OnceCell::new(),
            cache: Cache::default(),
        }
    }

    pub(super) fn header(&self, name: &HeaderName) -> Option<&'a str> {
        str::from_utf8(self.headers.get(name)?.as_bytes()).ok().filter(|text| !text.trim().is_empty())
    }

    pub(super) fn form(&self) -> Option<Form<'_>> {
        Form::detect(&self.body)
    }

    /// The JSON in a form's only field `payload`, or else the converted form.
    pub(super) fn form_json(&self) -> Option<&str> {
        let convert = || match form_payload(&self.body) {
            Some(payload) => String::from_utf8(payload.into()).ok(),
            None if self.converts_forms => self.form()?.to_json(),
            None => None,
        };
        self.form_json.get_or_init(convert).as_deref()
    }

    /// The text that `json:` reads. It need not be valid JSON.
    pub(super) fn json(&self) -> &str {
        self.form_json().unwrap_or_else(|| {
            let text = str::from_utf8(&self.body).unwrap_or_default();
            text.strip_prefix('\u{feff}').unwrap_or(text)
        })
    }

    /// The request as one event.
    pub(super) fn whole(&self) -> Event<'_> {
        Event { delivery: self, element: None }
    }
}

/// A part of a batch that contains events.
pub(super) struct Parent<'a> {
    json: &'a str,
    outer: Option<Rc<Self>>,
    /// Covers the members beside the events, here and in the outer parts.
    context: Digest,
    cache: Cache,
}

impl<'a> Parent<'a> {
    /// `other_members` is the text of the members that lead to no events.
    pub(super) fn new(json: &'a str, other_members: &str, outer: Option<Rc<Self>>) -> Rc<Self> {
        let outer_context = outer.as_ref().map(|outer| outer.context.to_string()).unwrap_or_default();
        let context = Digest::of(format!("{outer_context}\n{other_members}").as_bytes());
        Rc::new(Self { json, outer, context, cache: Cache::default() })
    }

    fn find(&self, selector: &Selector) -> Option<String> {
        let own = self.cache.get(selector, || selector.pointer()?.scalar(self.json));
        own.or_else(|| self.outer.as_ref()?.find(selector))
    }
}

/// One event of a batch.
pub(super) struct Element<'a> {
    pub json: &'a str,
    pub parent: Rc<Parent<'a>>,
    /// The path from the parent to its array. Empty if that is the body or an element itself.
    pub array: &'a [String],
    /// 1, unless earlier elements of the batch have the same bytes and surroundings.
    pub occurrence: usize,
}

impl Element<'_> {
    /// Equal bytes are different events in another array or beside other members, such as an account or a time. The
    /// other events do not count, because a provider may redeliver the element in another batch.
    pub(super) fn digest(&self) -> Digest {
        Digest::of(format!("{}\n{:?}\n{}", self.parent.context, self.array.join("/"), self.json).as_bytes())
    }
}

pub(super) struct Event<'a> {
    pub delivery: &'a Delivery<'a>,
    /// `None`: the event is the whole request.
    pub element: Option<Element<'a>>,
}

impl<'a> Event<'a> {
    pub(super) fn json(&self) -> &'a str {
        self.element.as_ref().map_or_else(|| self.delivery.json(), |element| element.json)
    }

    /// The value of the first alternative that has one.
    pub(super) fn select(&self, alternatives: &[Selector]) -> Option<String> {
        alternatives.iter().find_map(|selector| self.evaluate(selector))
    }

    /// Like [`Self::select`] for one selector, except that `json:` also reads a boolean.
    pub(super) fn scalar(&self, selector: &Selector) -> Option<String> {
        match selector {
            Selector::Json(pointer) => pointer.scalar(self.json()),
            Selector::Template(parts) => parts.iter().map(|part| self.scalar(part)).collect(),
            other => self.evaluate(other),
        }
    }

    pub(super) fn meets(&self, conditions: &[Condition]) -> bool {
        conditions.iter().all(|condition| condition.accepts(self.scalar(&condition.selector).as_deref()))
    }

    /// Equal elements of one batch are different events, so the later ones get a number.
    pub(super) fn body_hash(&self) -> String {
        match &self.element {
            None => Digest::of(&self.delivery.body).to_string(),
            Some(element) if element.occurrence == 1 => element.digest().to_string(),
            Some(element) => format!("{}-{}", element.digest(), element.occurrence),
        }
    }

    fn evaluate(&self, selector: &Selector) -> Option<String> {
        let delivery = self.delivery;
        match selector {
            Selector::Header(name) => delivery.header(name).map(str::to_owned),
            Selector::Query(name) => delivery.cache.get(selector, || Form(delivery.query?).get(name)),
            Selector::Form(name) => delivery.cache.get(selector, || delivery.form()?.get(name)),
            Selector::Json(pointer) => pointer.string_or_number(self.json()),
            Selector::Bool(pointer) => pointer.boolean(self.json()),
            Selector::Parent(pointer) => match &self.element {
                Some(element) => element.parent.find(selector),
                None => pointer.scalar(self.json()),
            },
            Selector::Array => self.element.as_ref()?.array.last().cloned().filter(|name| !name.is_empty()),
            Selector::BodyHash => Some(self.body_hash()),
            Selector::Unique => {
                Some(format!("{:x}-{:x}", sprag_clock::since_epoch().as_nanos(), sprag_clock::random().to_bits()))
            }
            Selector::Literal(text) => Some(text.clone()),
            Selector::Template(parts) => parts.iter().map(|part| self.evaluate(part)).collect(),
        }
    }
}
