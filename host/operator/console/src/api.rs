//! Builds the router and the OpenAPI document from one list of routes, so that the two cannot disagree.
//!
//! A route's query, body and response are documented from the types in its handler's signature.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::{Request, State},
    handler::Handler,
    http::{HeaderMap, Method},
    response::Response,
    routing::{self, MethodFilter},
};
use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Value, json};

use crate::{
    access::Role,
    gate::{Gate, ResponseFuture},
    problem::Problem,
    routes::Shared,
};

pub(crate) struct Route {
    method: Method,
    pub path: &'static str,
    /// [`Role::App`] opens the route to applications and operators, and adds it to the application listener. Its
    /// handler must then call `authorize_entity` or `authorize_endpoint`.
    pub role: Role,
    gate: Gate,
    id: &'static str,
    summary: &'static str,
    query: Option<fn(&mut SchemaGenerator) -> Schema>,
    body: Option<fn(&mut SchemaGenerator) -> Value>,
    responses: fn(&mut SchemaGenerator, &Method) -> Value,
}

pub(crate) fn route<H, T: 'static, A>(method: Method, path: &'static str, role: Role, handler: H) -> Route
where
    H: Handler<T, Arc<Shared>, Future = ResponseFuture> + Signature<A>,
{
    let route = Route {
        method,
        path,
        role,
        gate: Gate::new::<H, T>(Some(role), handler),
        id: "",
        summary: "",
        query: None,
        body: None,
        responses: |_, _| json!({}),
    };
    <H as Signature<A>>::document(route)
}

impl Route {
    /// Sets the operation's id and summary in the OpenAPI document.
    pub(crate) fn doc(self, id: &'static str, summary: &'static str) -> Self {
        Self { id, summary, ..self }
    }

    /// Also admits this role.
    pub(crate) fn or_role(mut self, role: Role) -> Self {
        self.gate.alternative_role = Some(role);
        self
    }

    pub(crate) fn for_any_host(self) -> Self {
        Self { gate: self.gate.for_any_host(), ..self }
    }

    pub(crate) fn query<Q: JsonSchema>(self) -> Self {
        Self { query: Some(Q::json_schema), ..self }
    }

    pub(crate) fn json_body<B: JsonSchema>(self) -> Self {
        self.body(|schemas| {
            let body = B::json_schema(schemas).to_value();
            let required = body["type"] == "array" || body["required"].as_array().is_some_and(|it| !it.is_empty());
            json!({ "required": required, "content": { "application/json": { "schema": schemas.subschema_for::<B>() } } })
        })
    }

    pub(crate) fn body(self, describe: fn(&mut SchemaGenerator) -> Value) -> Self {
        Self { body: Some(describe), ..self }
    }

    pub(crate) fn binary_body(self) -> Self {
        self.body(|_| {
            let schema = json!({ "type": "string", "format": "binary" });
            json!({ "required": true, "content": { "application/octet-stream": { "schema": schema } } })
        })
    }

    /// A POST request can also get 202, if its action is still open.
    pub(crate) fn returns<A: JsonSchema>(self) -> Self {
        self.responses(|schemas, method| {
            let response = success(schemas.subschema_for::<A>().to_value(), "application/json");
            if *method == Method::POST {
                json!({ "200": response, "202": response })
            } else {
                json!({ "200": response })
            }
        })
    }

    pub(crate) fn responses(self, responses: fn(&mut SchemaGenerator, &Method) -> Value) -> Self {
        Self { responses, ..self }
    }

    /// The OpenAPI operation.
    fn describe(&self, schemas: &mut SchemaGenerator) -> Value {
        let mut responses = (self.responses)(schemas, &self.method);
        let mut parameters = Vec::new();
        for name in self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')) {
            let schema = match name {
                "number" => json!({ "type": "integer", "format": "int64" }),
                _ => json!({ "type": "string", "minLength": 1 }),
            };
            parameters.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
        }
        let query = self.query.map_or(Value::Null, |query| query(schemas).to_value());
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required = query["required"].as_array().into_iter().flatten().any(|other| other == name);
            parameters.push(json!({ "name": name, "in": "query", "required": required, "schema": schema }));
        }
        if self.method == Method::POST {
            parameters.push(json!({
                "name": "Idempotency-Key",
                "in": "header",
                "required": false,
                "description": "Repeating a request with the same key returns the first response.",
                "schema": { "type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$" },
            }));
        }
        responses["default"] = json!({
            "description": "An error (RFC 9457). Run `sprag explain CODE` for details.",
            "content": { "application/problem+json": { "schema": schemas.subschema_for::<Problem>() } },
        });
        let roles = if self.role == Role::App { "app or operator" } else { self.role.name() };
        let alternative = self.gate.alternative_role.map(|role| format!(" or {}", role.name())).unwrap_or_default();
        let mut operation = json!({
            "operationId": self.id,
            "summary": self.summary,
            "description": format!("Requires the {roles}{alternative} role."),
            "parameters": parameters,
            "responses": responses,
        });
        if let Some(body) = self.body {
            operation["requestBody"] = body(schemas);
        }
        operation
    }
}

pub(crate) fn success(schema: Value, media_type: &str) -> Value {
    json!({ "description": "Success", "content": { media_type: { "schema": schema } } })
}

/// The routes under `/api`. They are not nested, because nesting rewrites the URI of every request.
pub(crate) fn router(routes: &[Route]) -> Router<Arc<Shared>> {
    routes.iter().fold(Router::new(), |router, route| {
        let filter = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        router.route(&format!("/api{}", route.path), routing::on::<Gate, (), Arc<Shared>>(filter, route.gate.clone()))
    })
}

/// Schemas that share a name, such as `Listing`, are numbered in the order of `routes`.
pub(crate) fn openapi(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let (mut generator, mut paths) = (settings.into_generator(), json!({}));
    for route in routes {
        paths[format!("/api{}", route.path)][route.method.as_str().to_lowercase()] = route.describe(&mut generator);
    }
    let schemas = generator.take_definitions(true);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Sprag",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Send messages, inspect events and operate a Sprag host. Times are RFC 3339 in UTC. Unknown values \
                are null, never omitted. To paginate, pass a page's `next` value as `after`.",
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// An argument or result of a handler, which may add a schema to its route.
pub(crate) trait Documented {
    fn document(route: Route) -> Route {
        route
    }
}

impl<S> Documented for State<S> {}
impl<T> Documented for Extension<T> {}
impl Documented for HeaderMap {}
// A route whose handler has one of these types describes the content itself.
impl Documented for Body {}
impl Documented for Request {}
impl Documented for Response {}

impl<A: JsonSchema> Documented for Json<A> {
    fn document(route: Route) -> Route {
        route.returns::<A>()
    }
}

impl<E, T: Documented> Documented for (Extension<E>, T) {
    fn document(route: Route) -> Route {
        T::document(route)
    }
}

impl<T: Documented> Documented for Result<T, Problem> {
    fn document(route: Route) -> Route {
        T::document(route)
    }
}

/// A handler whose arguments `A` and result are all [`Documented`].
pub(crate) trait Signature<A> {
    fn document(route: Route) -> Route;
}

macro_rules! signature {
    ($($argument:ident),*) => {
        impl<F, R, $($argument: Documented),*> Signature<($($argument,)*)> for F
        where
            F: Fn($($argument),*) -> R,
            R: Future<Output: Documented>,
        {
            fn document(route: Route) -> Route {
                $(let route = <$argument as Documented>::document(route);)*
                <R::Output as Documented>::document(route)
            }
        }
    };
}

signature!(A1);
signature!(A1, A2);
signature!(A1, A2, A3);
signature!(A1, A2, A3, A4);
signature!(A1, A2, A3, A4, A5);
