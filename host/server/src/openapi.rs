//! Writes the OpenAPI document.

use axum::http::Method;
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Value, json};

use crate::{access::Role, problem::Problem, route::RouteSpec};

const DESCRIPTION: &str = "Send messages, inspect events and operate a Sprag host. Times are RFC 3339 in UTC. Unknown \
    values are null, never omitted. To paginate, pass a page's `next` value as `after`.";

/// Paths and schemas are sorted by name. Schemas that share a name, such as `Listing`, are numbered in the order of
/// `routes`.
pub(crate) fn document<'a>(routes: impl Iterator<Item = &'a RouteSpec>) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.full_path()][route.method.as_str().to_lowercase()] = operation(route, &mut generator);
    }
    let schemas = generator.take_definitions(true);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Sprag", "version": env!("CARGO_PKG_VERSION"), "description": DESCRIPTION },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn operation(route: &RouteSpec, schemas: &mut SchemaGenerator) -> Value {
    let mut responses = (route.responses)(schemas, &route.method);
    let mut parameters = Vec::new();
    for name in route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')) {
        let schema = match name {
            "number" => json!({ "type": "integer", "format": "int64" }),
            _ => json!({ "type": "string", "minLength": 1 }),
        };
        parameters.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }
    let query = route.query.map_or(Value::Null, |query| query(schemas).to_value());
    for (name, schema) in query["properties"].as_object().into_iter().flatten() {
        let required = query["required"].as_array().into_iter().flatten().any(|other| other == name);
        parameters.push(json!({ "name": name, "in": "query", "required": required, "schema": schema }));
    }
    if route.method == Method::POST {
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
    let roles = if route.role == Role::App { "app or operator" } else { route.role.name() };
    let alternative = route.alternative_role.map(|role| format!(" or {}", role.name())).unwrap_or_default();
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.summary,
        "description": format!("Requires the {roles}{alternative} role."),
        "parameters": parameters,
        "responses": responses,
    });
    if let Some(body) = route.body {
        operation["requestBody"] = body(schemas);
    }
    operation
}
