//! A backup for who asks for it, wherever that is.

use std::{fs::File, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{HeaderValue, Method, header},
    response::{IntoResponse as _, Response},
};
use serde_json::json;
use sprag_api::TakenBackup;
use sprag_server::{access::Role, problem::Problem, route, success};
use tokio::{io::AsyncReadExt as _, sync::mpsc, time::timeout};

use crate::context::{ConsoleRoute, Context};

/// The response header that says why a backup is not in the audit log.
pub const AUDIT_ERROR: &str = "sprag-audit-error";
/// So long nothing may be taken of a backup, which needs room on the host's disk until it has left.
const PATIENCE: Duration = Duration::from_secs(60);
const PART: usize = 256 << 10;

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/backup", Role::Owner, take)
            .doc("takeBackup", "Download a backup of the embedded database")
            .responses(|_, _| json!({ "200": success(json!({}), "application/octet-stream") })),
    ]
}

async fn take(context: Context) -> Result<Response, Problem> {
    context.access.require_unrestricted("backups")?;
    let TakenBackup { file, audit_error } = context.operations.storage.take_backup(&context.caller).await?;
    let length = file.metadata().map_err(|error| sprag_api::Error::Unavailable(error.to_string()))?.len();
    // The length is what tells a whole backup from one that was cut off.
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
        (header::CONTENT_LENGTH, HeaderValue::from(length)),
    ];
    let mut response = (headers, parts(file)).into_response();
    if let Some(error) = audit_error {
        let printable = error.replace(|letter: char| !letter.is_ascii() || letter.is_ascii_control(), " ");
        let value = HeaderValue::from_str(&printable).expect("printable ASCII");
        response.headers_mut().insert(AUDIT_ERROR, value);
    }
    Ok(response)
}

/// The file, as fast as it is taken.
fn parts(file: File) -> Body {
    let (parts, taken) = mpsc::channel::<std::io::Result<Bytes>>(2);
    tokio::spawn(async move {
        let mut file = tokio::fs::File::from_std(file);
        loop {
            let mut part = Vec::with_capacity(PART);
            let part = match file.read_buf(&mut part).await {
                Ok(0) => return,
                read => read.map(|_| Bytes::from(part)),
            };
            let failed = part.is_err();
            // Nobody is there any more, or nobody takes anything.
            if !matches!(timeout(PATIENCE, parts.send(part)).await, Ok(Ok(()))) || failed {
                return;
            }
        }
    });
    let stream = futures_util::stream::unfold(taken, |mut taken| async move { Some((taken.recv().await?, taken)) });
    Body::from_stream(stream)
}
