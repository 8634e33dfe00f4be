//! One table from which both the routes and the OpenAPI document are made, so that neither can say what the other does not do.

use axum::{
    Extension, Router,
    extract::{Request, State},
    handler::Handler,
    http::Method,
    middleware::{self, Next},
    response::IntoResponse,
    routing::{self, MethodRouter},
};
use std::sync::Arc;

use schemars::{JsonSchema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value as Json, json};

use crate::{
    access::{Access, Role},
    problem::{self, Problem},
    routes::{Asked, Shared},
};

/// Nothing: no query, no body.
#[derive(JsonSchema)]
pub(crate) struct Nothing {}

/// What a place is called and who may go there.
pub(crate) struct Place {
    pub path: &'static str,
    /// The operation's id in the document.
    pub id: &'static str,
    pub says: &'static str,
    /// [`Role::App`] opens the route to applications and operators, and adds it to the application listener. Its
    /// handler must then call [`Shared::authorize_entity`] or [`Shared::authorize_endpoint`].
    pub role: Role,
}

#[derive(Default)]
pub(crate) struct Routes {
    pub all: Router<Arc<Shared>>,
    /// The routes that are open to applications, by path.
    pub applications: Vec<(&'static str, MethodRouter<Arc<Shared>>)>,
}

pub(crate) struct Api {
    routes: Routes,
    paths: Map<String, Json>,
    schemas: SchemaGenerator,
}

impl Api {
    pub(crate) fn new() -> Self {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
        });
        Self { routes: Routes::default(), paths: Map::new(), schemas: settings.into_generator() }
    }

    /// A place that is read: `Q` is its query, `A` its answer.
    pub(crate) fn get<Q: JsonSchema, A: JsonSchema, H, T>(
        self,
        path: &'static str,
        id: &'static str,
        says: &'static str,
        handler: H,
    ) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        self.read::<Q, A, H, T>(Place { path, id, says, role: Role::Reader }, handler)
    }

    /// [`Self::get`] with the query and response types taken from the handler's signature.
    pub(crate) fn query<
        Q: JsonSchema,
        A: JsonSchema,
        F: Future<Output = Result<axum::Json<A>, Problem>>,
        T: 'static,
    >(
        self,
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        handler: impl Handler<T, Arc<Shared>> + Fn(State<Arc<Shared>>, Extension<Access>, Asked<Q>) -> F,
    ) -> Self {
        self.get::<Q, A, _, T>(path, id, summary, handler)
    }

    /// The same for others than readers.
    pub(crate) fn read<Q: JsonSchema, A: JsonSchema, H, T>(mut self, place: Place, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let answer = self.schemas.subschema_for::<A>().to_value();
        self.describe::<Q, Nothing>("get", &place, json!({ "200": answer_of(answer, "application/json") }));
        self.add(place, routing::get(handler))
    }

    /// A place that changes something: `Q` is its query, `B` its body, `A` its answer. 202 means that what was accepted is not over yet.
    pub(crate) fn post<Q: JsonSchema, B: JsonSchema, A: JsonSchema, H, T>(mut self, place: Place, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let answer = self.schemas.subschema_for::<A>().to_value();
        let answers = json!({
            "200": answer_of(answer.clone(), "application/json"),
            "202": answer_of(answer, "application/json"),
        });
        self.describe::<Q, B>("post", &place, answers);
        self.add(place, routing::post(handler))
    }

    /// A route whose request body is a file of this media type.
    pub(crate) fn upload<Q: JsonSchema, A: JsonSchema, H, T>(self, route: Place, media_type: &str, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let path = format!("/api{}", route.path);
        let mut api = self.post::<Q, Nothing, A, H, T>(route, handler);
        let content = json!({ media_type: { "schema": { "type": "string", "format": "binary" } } });
        api.paths[&path]["post"]["requestBody"] = json!({ "required": true, "content": content });
        api
    }

    /// A route that responds with a handler's answer. The body of a POST request is the body of the message.
    /// `accepted` is the body of a 202 response, if the route has one.
    pub(crate) fn answer<Q: JsonSchema, H, T>(
        mut self,
        method: Method,
        place: Place,
        accepted: Option<fn(&mut SchemaGenerator) -> schemars::Schema>,
        handler: H,
    ) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let responses = crate::answer::describe_responses(&mut self.schemas, accepted);
        if method == Method::GET {
            self.describe::<Q, Nothing>("get", &place, responses);
            return self.add(place, routing::get(handler));
        }
        self.describe::<Q, Nothing>("post", &place, responses);
        let content = json!({ "*/*": { "schema": {} }, "application/json": { "schema": {} } });
        self.paths[&format!("/api{}", place.path)]["post"]["requestBody"] =
            json!({ "description": "The message's body", "required": false, "content": content });
        self.add(place, routing::post(handler))
    }

    pub(crate) fn delete<A: JsonSchema, H, T>(mut self, place: Place, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let answer = self.schemas.subschema_for::<A>().to_value();
        let answers = json!({ "200": answer_of(answer, "application/json") });
        self.describe::<Nothing, Nothing>("delete", &place, answers);
        self.add(place, routing::delete(handler))
    }

    /// A stream of server-sent events, each with `A` as its data.
    pub(crate) fn stream<Q: JsonSchema, A: JsonSchema, H, T>(
        mut self,
        path: &'static str,
        id: &'static str,
        says: &'static str,
        handler: H,
    ) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let place = Place { path, id, says, role: Role::Reader };
        // Named so that a reader of the document finds what the events are made of.
        let _ = self.schemas.subschema_for::<A>();
        let answers = json!({ "200": answer_of(json!({ "type": "string" }), "text/event-stream") });
        self.describe::<Q, Nothing>("get", &place, answers);
        self.add(place, routing::get(handler))
    }

    /// Bytes that are read.
    pub(crate) fn bytes<H, T>(mut self, place: Place, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let answers = json!({ "200": answer_of(json!({}), "application/octet-stream") });
        self.describe::<Nothing, Nothing>("get", &place, answers);
        self.add(place, routing::get(handler))
    }

    fn add(mut self, place: Place, method: MethodRouter<Arc<Shared>>) -> Self {
        let role = place.role;
        let method = method.route_layer(middleware::from_fn(
            move |Extension(access): Extension<Access>, request: Request, next: Next| async move {
                match access.needs(role) {
                    Ok(()) if access.role == Role::App => problem::redact(next.run(request).await),
                    Ok(()) => next.run(request).await,
                    Err(problem) => problem.into_response(),
                }
            },
        ));
        if role == Role::App {
            self.routes.applications.push((place.path, method.clone()));
        }
        self.routes.all = self.routes.all.route(place.path, method);
        self
    }

    fn describe<Q: JsonSchema, B: JsonSchema>(&mut self, method: &str, place: &Place, mut answers: Json) {
        let mut parameters: Vec<Json> = place
            .path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
            .map(|name| {
                let number = name == "number";
                let schema = if number {
                    json!({ "type": "integer", "format": "int64" })
                } else {
                    json!({ "type": "string", "minLength": 1 })
                };
                json!({ "name": name, "in": "path", "required": true, "schema": schema })
            })
            .collect();
        let query = Q::json_schema(&mut self.schemas).to_value();
        let required = query["required"].as_array().cloned().unwrap_or_default();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let needed = required.iter().any(|other| other == name);
            parameters.push(json!({ "name": name, "in": "query", "required": needed, "schema": schema }));
        }
        let problem = self.schemas.subschema_for::<Problem>().to_value();
        answers["default"] = json!({
            "description": "An error (RFC 9457). Run `sprag explain CODE` for details.",
            "content": { "application/problem+json": { "schema": problem } },
        });
        let roles = if place.role == Role::App { "app or operator" } else { place.role.name() };
        let mut operation = json!({
            "operationId": place.id,
            "summary": place.says,
            "description": format!("Requires the {roles} role."),
            "parameters": parameters,
            "responses": answers,
        });
        let body = B::json_schema(&mut self.schemas).to_value();
        let is_array = body["type"] == "array";
        if is_array || body["properties"].as_object().is_some_and(|properties| !properties.is_empty()) {
            let needed = is_array || body["required"].as_array().is_some_and(|required| !required.is_empty());
            let schema = self.schemas.subschema_for::<B>().to_value();
            operation["requestBody"] =
                json!({ "required": needed, "content": { "application/json": { "schema": schema } } });
        }
        if method == "post" {
            operation["parameters"].as_array_mut().expect("made above").push(json!({
                "name": "Idempotency-Key",
                "in": "header",
                "required": false,
                "description": "Repeating a request with the same key returns the first response.",
                "schema": { "type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$" },
            }));
        }
        let path = self.paths.entry(format!("/api{}", place.path)).or_insert_with(|| json!({}));
        path[method] = operation;
    }

    /// The routes, and the document about them.
    pub(crate) fn finish(mut self) -> (Routes, Json) {
        let schemas = self.schemas.take_definitions(true);
        let document = json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Sprag",
                "version": env!("CARGO_PKG_VERSION"),
                "description": "Send messages, inspect events and operate a Sprag host. Times are RFC 3339 in UTC. Unknown values \
             are null, never omitted. To paginate, pass a page's `next` value as `after`.",
            },
            "security": [{ "token": [] }],
            "paths": self.paths,
            "components": {
                "schemas": schemas,
                "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            },
        });
        (self.routes, document)
    }
}

fn answer_of(schema: Json, kind: &str) -> Json {
    json!({ "description": "Success", "content": { kind: { "schema": schema } } })
}
