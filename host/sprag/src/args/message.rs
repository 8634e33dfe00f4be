//! Reads a message's body and headers from arguments.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::Path,
};

use clap::Args;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use sprag_assembly::failure::Failure;
use sprag_core::input::text;
use sprag_server::wire::{self, NewMessage};

use crate::client::answer::Payload;

/// The limit of the HTTP API. An entity may have a lower one.
const LARGEST_BODY: u64 = 16 << 20;

#[derive(Debug, Args)]
pub(crate) struct MessageArgs {
    /// Body: literal text, @FILE, or - for standard input
    #[arg(long, value_name = "TEXT|@FILE|-", allow_hyphen_values = true)]
    body: Option<String>,
    /// Send the bytes of --body unchanged, whatever their encoding
    #[arg(long)]
    binary: bool,
    /// Content type of the body
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Application property; can be repeated
    #[arg(long, value_name = "K=V")]
    header: Vec<String>,
}

impl MessageArgs {
    /// A message with this body, content type and headers.
    pub(crate) fn to_message(&self) -> Result<NewMessage, Failure> {
        let content_type = self.content_type.clone();
        let headers = headers(&self.header)?;
        let mut message = NewMessage { content_type, headers, ..NewMessage::default() };
        if let Some(body) = &self.body {
            message.set_body(read_body(body, self.binary)?);
        }
        Ok(message)
    }

    pub(crate) fn payload(&self) -> Result<Payload, Failure> {
        let bytes = self.body.as_deref().map(|body| read_body(body, self.binary)).transpose()?.unwrap_or_default();
        if self.content_type.as_ref().is_some_and(|text| !text.is_ascii() || text.contains(char::is_control)) {
            return Err(Failure::usage("--content-type must be printable ASCII"));
        }
        Ok(Payload { content_type: self.content_type.clone(), bytes })
    }

    /// The value of the `headers` parameter.
    pub(crate) fn headers(&self) -> Result<Option<String>, Failure> {
        let headers = headers(&self.header)?;
        Ok((!headers.is_empty()).then(|| json!(headers).to_string()))
    }
}

/// Parses the values of `--header K=V`.
pub(crate) fn headers(arguments: &[String]) -> Result<BTreeMap<String, Value>, Failure> {
    let header = |argument: &String| {
        let Some((name, value)) = argument.split_once('=') else {
            return Err(Failure::usage(format!("--header {argument:?} is not K=V")));
        };
        wire::may_be_sent(name, Some(value)).map_err(Failure::usage)?;
        Ok((name.to_owned(), Value::String(value.to_owned())))
    };
    arguments.iter().map(header).collect()
}

/// The body that a `--body` argument stands for. Without `binary`, it is UTF-8.
pub(crate) fn read_body(argument: &str, binary: bool) -> Result<Vec<u8>, Failure> {
    let bytes = match argument {
        "-" => read_limited(io::stdin().lock(), "standard input")?,
        file if file.starts_with('@') => {
            let path = Path::new(&file[1..]);
            let opened = File::open(path)
                .map_err(|error| Failure::usage(format!("cannot read the body from {}: {error}", path.display())))?;
            read_limited(opened, &path.display().to_string())?
        }
        text => text.into(),
    };
    if binary {
        return Ok(bytes);
    }
    let invalid =
        |error| Failure::usage(format!("invalid body: {error}")).help("add --binary to send the bytes unchanged");
    let text = text::decode(&bytes).map_err(invalid)?;
    // JSON parsers reject a byte order mark. Other UTF-8 text, such as CSV for Excel, may need it.
    let is_converted = matches!(text, Cow::Owned(_)) || serde_json::from_str::<IgnoredAny>(&text).is_ok();
    Ok(if is_converted { text.into_owned().into_bytes() } else { bytes })
}

fn read_limited(from: impl Read, name: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    from.take(LARGEST_BODY + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::usage(format!("cannot read the body from {name}: {error}")))?;
    if bytes.len() as u64 > LARGEST_BODY {
        return Err(Failure::usage(format!(
            "the body in {name} is larger than {} MiB, the limit of the HTTP API",
            LARGEST_BODY >> 20
        )));
    }
    Ok(bytes)
}
