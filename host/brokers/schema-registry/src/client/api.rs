//! The registry's REST API. Requests block.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use sprag_kafka::registry::{SchemaError, SchemaId};
use ureq::{Agent, http::StatusCode};

use super::error::RequestError;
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
    /// Outside the default context, it has the form `:.CONTEXT:NAME`.
    subject: Option<String>,
    references: Option<Vec<Reference>>,
}

impl RegisteredSchema {
    /// A reference without a context is in that of this schema.
    fn qualify(&self, subject: &str) -> String {
        match self.subject.as_deref().and_then(|own| own.strip_prefix(":.")?.split_once(':')) {
            Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
            _ => subject.to_owned(),
        }
    }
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
    fn refusal(self) -> RequestError {
        RequestError::Refused { url: self.url, status: self.status }
    }

    fn into_schema(self) -> Result<RegisteredSchema, SchemaError> {
        let schema = RegisteredSchema::deserialize(&self.body).ok().filter(|_| self.status.is_success());
        schema.ok_or_else(|| self.refusal().into())
    }
}

pub(super) struct Api {
    url: String,
    agent: Agent,
    authorization: Option<String>,
}

impl Api {
    pub(super) fn new(options: &RegistryOptions) -> Result<Self, RequestError> {
        let builder = if options.url.starts_with("https:") {
            sprag_http::secure(TIMEOUT, &options.ca_files)?
        } else {
            sprag_http::plain(TIMEOUT)
        };
        let authorization = match &options.login {
            Some(Login { username, secret }) => {
                let secret = secret().map_err(RequestError::Secret)?;
                Some(match username {
                    Some(username) => format!("Basic {}", BASE64_STANDARD.encode(format!("{username}:{secret}"))),
                    None => format!("Bearer {secret}"),
                })
            }
            None => None,
        };
        Ok(Self { url: options.url.trim_end_matches('/').to_owned(), agent: builder.build(), authorization })
    }

    /// A login that may only read its subjects can be forbidden to make this request.
    pub(super) fn probe(&self) -> Result<(), RequestError> {
        let response = self.get("schemas/types")?;
        if response.body.is_array() || response.status == StatusCode::FORBIDDEN {
            return Ok(());
        }
        Err(response.refusal())
    }

    pub(super) fn schema(&self, id: SchemaId, subject: &str) -> Result<RegisteredSchema, SchemaError> {
        let response = match id {
            SchemaId::Guid(_) => self.get(&format!("schemas/guids/{id}"))?,
            SchemaId::Number(_) => {
                let response =
                    self.get(&format!("schemas/ids/{id}?subject={}", utf8_percent_encode(subject, ESCAPED)))?;
                // A producer may name its subjects after its records, and some registries then find nothing.
                if response.status == StatusCode::NOT_FOUND {
                    self.get(&format!("schemas/ids/{id}"))?
                } else {
                    response
                }
            }
        };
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
                return Err(SchemaError::Unusable(format!("it has more than {MAX_REFERENCES} references").into()));
            }
            let subject = schema.qualify(subject);
            // Old records still need a version that has been soft-deleted.
            let path = format!("subjects/{}/versions/{version}?deleted=true", utf8_percent_encode(&subject, ESCAPED));
            let referenced = self.get(&path)?.into_schema()?;
            self.add_references(&referenced, seen, references)?;
            references.push((name.clone(), referenced.schema));
        }
        Ok(())
    }

    fn get(&self, path: &str) -> Result<Response, RequestError> {
        let url = format!("{}/{path}", self.url);
        let mut request = self.agent.get(&url).header("accept", ACCEPT);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let failed = |source| RequestError::Transport { url: self.url.clone(), source };
        let mut response = request.call().map_err(failed)?;
        let body = response.body_mut().read_to_vec().map_err(failed)?;
        Ok(Response { url, status: response.status(), body: serde_json::from_slice(&body).unwrap_or_default() })
    }
}
