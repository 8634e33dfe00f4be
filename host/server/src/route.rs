//! One route under `/api`: its handler, the rules of its gate and its OpenAPI description.
//!
//! The router and the OpenAPI document are built from the same routes, so the two cannot disagree.

use std::pin::Pin;

use axum::{extract::Request, handler::Handler, http::Method, response::Response};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::{access::Role, body::MAX_REQUEST, idempotency::KeyPolicy};

pub type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// A route whose handler uses a service of type `S`. Create it with [`crate::route()`].
pub struct Route<S> {
    pub(crate) spec: RouteSpec,
    pub(crate) handler: Box<dyn Fn(Request, S) -> ResponseFuture + Send + Sync>,
}

pub(crate) struct RouteSpec {
    pub method: Method,
    /// Without `/api`.
    pub path: &'static str,
    pub role: Role,
    pub alternative_role: Option<Role>,
    pub keys: KeyPolicy,
    pub max_body: usize,
    pub is_held: bool,
    pub id: &'static str,
    pub summary: &'static str,
    pub query: Option<fn(&mut SchemaGenerator) -> Schema>,
    pub body: Option<fn(&mut SchemaGenerator) -> Value>,
    pub responses: fn(&mut SchemaGenerator, &Method) -> Value,
}

impl RouteSpec {
    pub(crate) fn full_path(&self) -> String {
        format!("/api{}", self.path)
    }
}

impl<S> Route<S> {
    pub(crate) fn new<H, T>(method: Method, path: &'static str, role: Role, handler: H) -> Self
    where
        H: Handler<T, S, Future = ResponseFuture>,
    {
        let spec = RouteSpec {
            is_held: method == Method::GET,
            method,
            path,
            role,
            alternative_role: None,
            keys: KeyPolicy::Save,
            max_body: MAX_REQUEST,
            id: "",
            summary: "",
            query: None,
            body: None,
            responses: |_, _| json!({}),
        };
        let call = move |request: Request, service: S| <H as Handler<T, S>>::call(handler.clone(), request, service);
        Self { spec, handler: Box::new(call) }
    }

    /// Also admits this role.
    pub fn or_role(mut self, role: Role) -> Self {
        self.spec.alternative_role = Some(role);
        self
    }

    /// Sets what happens to an `Idempotency-Key`. By default the response is saved under it.
    pub fn key_policy(mut self, policy: KeyPolicy) -> Self {
        self.spec.keys = policy;
        self
    }

    /// The body of a request with an `Idempotency-Key` is read before the handler runs. This raises its limit from
    /// [`MAX_REQUEST`], for callers that have the route's role and are not restricted to an endpoint.
    pub fn max_body(mut self, bytes: usize) -> Self {
        self.spec.max_body = bytes;
        self
    }

    /// Marks a route that can wait, so that its requests end when their token does. Every GET route has this mark.
    /// A request to any other route gets its response, because the caller has to learn that its change was made.
    pub fn held(mut self) -> Self {
        self.spec.is_held = true;
        self
    }

    /// Sets the operation's id and summary in the OpenAPI document.
    pub fn doc(mut self, id: &'static str, summary: &'static str) -> Self {
        self.spec.id = id;
        self.spec.summary = summary;
        self
    }

    pub fn query<Q: JsonSchema>(mut self) -> Self {
        self.spec.query = Some(Q::json_schema);
        self
    }

    pub fn json_body<B: JsonSchema>(self) -> Self {
        self.body(|schemas| {
            let body = B::json_schema(schemas).to_value();
            let required = body["type"] == "array" || body["required"].as_array().is_some_and(|it| !it.is_empty());
            let schema = schemas.subschema_for::<B>();
            json!({ "required": required, "content": { "application/json": { "schema": schema } } })
        })
    }

    pub fn body(mut self, describe: fn(&mut SchemaGenerator) -> Value) -> Self {
        self.spec.body = Some(describe);
        self
    }

    pub fn binary_body(self) -> Self {
        self.body(|_| {
            let schema = json!({ "type": "string", "format": "binary" });
            json!({ "required": true, "content": { "application/octet-stream": { "schema": schema } } })
        })
    }

    /// A POST request can also get 202, if its action is still open.
    pub fn returns<A: JsonSchema>(self) -> Self {
        self.responses(|schemas, method| {
            let response = success(schemas.subschema_for::<A>().to_value(), "application/json");
            if *method == Method::POST {
                json!({ "200": response, "202": response })
            } else {
                json!({ "200": response })
            }
        })
    }

    pub fn responses(mut self, describe: fn(&mut SchemaGenerator, &Method) -> Value) -> Self {
        self.spec.responses = describe;
        self
    }
}

/// The OpenAPI description of a successful response.
pub fn success(schema: Value, media_type: &str) -> Value {
    json!({ "description": "Success", "content": { media_type: { "schema": schema } } })
}
