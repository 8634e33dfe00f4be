//! The registry's REST API. Requests block.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use sprag_kafka::registry::{SchemaError, SchemaId};
use ureq::{Agent, http::StatusCode};

use crate::options::{Login, RegistryOptions};

const TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT: &str = "application/vnd.schemaregistry.v1+json, application/json";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// Only this `error_code` says that an id is unknown. A proxy or a wrong URL also responds with 404.
const SCHEMA_NOT_FOUND: u64 = 40403;
const MAX_REFERENCES: usize = 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegisteredSchema {
    pub(super) schema: String,
    pub(super) schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// The names and texts of referenced schemas. Each follows those that it refers to.
pub(super) type References = Vec<(String, String)>;

struct Response {
    url: String,
    status: StatusCode,
    /// Null unless it is JSON.
    body: Value,
}

impl Response {
    /// Omits the body, which can quote the request's login.
    fn refusal(&self) -> String {
        let advice = match self.status.as_u16() {
            401 => "; check `username` and `password`, or `token`, in `schema_registry`",
            403 => "; allow this login to read the topic's subjects and those that they refer to",
            200..=299 => ", but not as a registry does; check the URL of `schema_registry`",
            300..=399 | 404 => "; check the URL of `schema_registry`",
            _ => "",
        };
        format!("{} responded with {}{advice}", self.url, self.status)
    }

    fn into_schema(self) -> Result<RegisteredSchema, SchemaError> {
        let schema = RegisteredSchema::deserialize(&self.body).ok().filter(|_| self.status.is_success());
        schema.ok_or_else(|| SchemaError::Unavailable(self.refusal()))
    }
}

pub(super) struct Api {
    url: String,
    agent: Agent,
    authorization: Option<String>,
}

impl Api {
    pub(super) fn new(options: &RegistryOptions) -> Result<Self, String> {
        let builder = if options.url.starts_with("https:") {
            sprag_http::secure(TIMEOUT, &options.ca_files).map_err(|error| error.to_string())?
        } else {
            sprag_http::plain(TIMEOUT)
        };
        let authorization = match &options.login {
            Some(Login { username: Some(username), secret }) => {
                Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{username}:{}", secret()?))))
            }
            Some(Login { username: None, secret }) => Some(format!("Bearer {}", secret()?)),
            None => None,
        };
        Ok(Self { url: options.url.trim_end_matches('/').to_owned(), agent: builder.build(), authorization })
    }

    /// A login that may only read its subjects can be forbidden to make this request.
    pub(super) fn probe(&self) -> Result<(), String> {
        let response = self.get("schemas/types")?;
        if response.body.is_array() || response.status == StatusCode::FORBIDDEN {
            return Ok(());
        }
        Err(response.refusal())
    }

    pub(super) fn schema(&self, id: SchemaId) -> Result<RegisteredSchema, SchemaError> {
        let collection = if matches!(id, SchemaId::Guid(_)) { "guids" } else { "ids" };
        let response = self.get(&format!("schemas/{collection}/{id}")).map_err(SchemaError::Unavailable)?;
        if response.body["error_code"] == SCHEMA_NOT_FOUND {
            return Err(SchemaError::Unknown(format!("{} has no such schema", self.url)));
        }
        response.into_schema()
    }

    pub(super) fn references(&self, root: &RegisteredSchema) -> Result<References, SchemaError> {
        let mut references = References::new();
        self.add_references(root, &mut BTreeSet::new(), &mut references)?;
        Ok(references)
    }

    fn add_references(
        &self,
        schema: &RegisteredSchema,
        seen: &mut BTreeSet<String>,
        references: &mut References,
    ) -> Result<(), SchemaError> {
        for Reference { name, subject, version } in schema.references.iter().flatten() {
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > MAX_REFERENCES {
                return Err(SchemaError::Unusable(format!("it has more than {MAX_REFERENCES} references")));
            }
            // Old records still need a version that has been soft-deleted.
            let path = format!("subjects/{}/versions/{version}?deleted=true", utf8_percent_encode(subject, ESCAPED));
            let referenced = self.get(&path).map_err(SchemaError::Unavailable)?.into_schema()?;
            self.add_references(&referenced, seen, references)?;
            references.push((name.clone(), referenced.schema));
        }
        Ok(())
    }

    fn get(&self, path: &str) -> Result<Response, String> {
        let url = format!("{}/{path}", self.url);
        let mut request = self.agent.get(&url).header("accept", ACCEPT);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let explain = |error: ureq::Error| {
            let is_untrusted = error.to_string().contains("UnknownIssuer");
            let advice = if is_untrusted { "; add its CA to `ca_files` in `schema_registry`" } else { "" };
            format!("the request to {} failed: {error}{advice}", self.url)
        };
        let mut response = request.call().map_err(explain)?;
        let body = response.body_mut().read_to_vec().map_err(explain)?;
        Ok(Response { url, status: response.status(), body: serde_json::from_slice(&body).unwrap_or_default() })
    }
}
