//! Responses that a provider prescribes: a status, and a body and headers that may quote the request.

use std::str::FromStr;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};

use super::{authentication::Signer, delivery::Event, error::SettingError, selector::Selector};

/// Text with placeholders such as `{query:challenge}`. Other braces, like those of JSON, are literal.
#[derive(Debug, Clone)]
pub struct Text(Vec<TextPart>);

#[derive(Debug, Clone)]
enum TextPart {
    Literal(String),
    Value(Selector),
    Hmac(Selector),
}

impl FromStr for Text {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(start) = find_placeholder(rest) {
            let unclosed = || SettingError::UnclosedPlaceholder(text.to_owned());
            let (name, after) = rest[start + 1..].split_once('}').ok_or_else(unclosed)?;
            let placeholder = match name.strip_prefix("hmac:").map(str::parse).transpose()? {
                // Anyone who has seen one signed request could have any text in its query or headers signed.
                Some(selector @ (Selector::Json(_) | Selector::Form(_))) => TextPart::Hmac(selector),
                Some(_) => return Err(SettingError::UnsignedHmacInput { name: name.to_owned() }),
                None => TextPart::Value(name.parse()?),
            };
            parts.extend([TextPart::Literal(rest[..start].to_owned()), placeholder]);
            rest = after;
        }
        parts.push(TextPart::Literal(rest.to_owned()));
        Ok(Self(parts))
    }
}

/// The position of the first `{` that a word in lower case and a colon follow.
fn find_placeholder(text: &str) -> Option<usize> {
    text.match_indices('{').map(|(position, _)| position).find(|position| {
        let kind = text[position + 1..].split_once(':').map_or("", |(kind, _)| kind);
        !kind.is_empty() && kind.bytes().all(|byte| byte.is_ascii_lowercase())
    })
}

impl Text {
    /// A placeholder without a value becomes empty.
    fn render(&self, event: &Event<'_>, signer: Option<Signer<'_>>, escape: fn(&str) -> String) -> String {
        let render_part = |part: &TextPart| match part {
            TextPart::Literal(text) => Some(text.clone()),
            TextPart::Value(selector) => Some(escape(&event.scalar(selector)?)),
            TextPart::Hmac(selector) => {
                let (scheme, key) = signer?;
                Some(scheme.sign_text(key, &event.scalar(selector)?))
            }
        };
        self.0.iter().filter_map(render_part).collect()
    }
}

/// The parts of a response that replace Sprag's own.
#[derive(Debug, Clone, Default)]
pub struct Reply {
    status: Option<StatusCode>,
    body: Option<Text>,
    content_type: Option<HeaderValue>,
    headers: Vec<(HeaderName, Text)>,
}

impl Reply {
    pub fn new(
        status: Option<u16>,
        body: Option<&str>,
        content_type: Option<&str>,
        headers: Vec<(HeaderName, Text)>,
    ) -> Result<Self, SettingError> {
        let status = status.map(StatusCode::from_u16).transpose().map_err(SettingError::Status)?;
        let is_bodiless = matches!(status, Some(StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT));
        if is_bodiless && body.is_some_and(|text| !text.is_empty()) {
            return Err(SettingError::UnexpectedBody);
        }
        let body = body.or(is_bodiless.then_some(""));
        let content_type = content_type.or(body.and_then(default_content_type)).map(|text| {
            HeaderValue::from_str(text).map_err(|source| SettingError::ContentType { text: text.to_owned(), source })
        });
        let framing = [header::CONTENT_TYPE, header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::CONNECTION];
        for (name, text) in &headers {
            if framing.contains(name) {
                return Err(SettingError::FramingHeader(name.clone()));
            }
            if text.0.iter().any(|part| matches!(part, TextPart::Literal(text) if HeaderValue::from_str(text).is_err()))
            {
                return Err(SettingError::ControlCharacters(name.clone()));
            }
        }
        Ok(Self { status, body: body.map(str::parse).transpose()?, content_type: content_type.transpose()?, headers })
    }

    fn parts(&self) -> impl Iterator<Item = &TextPart> {
        self.body.iter().chain(self.headers.iter().map(|(_, text)| text)).flat_map(|text| &text.0)
    }

    /// The selectors of all placeholders.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.parts().filter_map(|part| match part {
            TextPart::Literal(_) => None,
            TextPart::Value(selector) | TextPart::Hmac(selector) => Some(selector),
        })
    }

    pub fn has_hmac(&self) -> bool {
        self.parts().any(|part| matches!(part, TextPart::Hmac(_)))
    }

    pub(super) fn render(&self, event: &Event<'_>, signer: Option<Signer<'_>>) -> Rendered {
        let mut headers = HeaderMap::new();
        headers.extend(self.content_type.clone().map(|value| (header::CONTENT_TYPE, value)));
        for (name, text) in &self.headers {
            // A header cannot quote a value that has control characters, so it is left out like one without a value.
            let value = HeaderValue::try_from(text.render(event, signer, str::to_owned)).ok();
            headers.extend(value.filter(|value| !value.is_empty()).map(|value| (name.clone(), value)));
        }
        let content_type = self.content_type.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default();
        let escape: fn(&str) -> String = match content_type.to_ascii_lowercase() {
            name if name.contains("json") => escape_json,
            name if name.contains("xml") || name.contains("html") => escape_markup,
            _ => str::to_owned,
        };
        Rendered {
            status: self.status,
            body: self.body.as_ref().map(|text| text.render(event, signer, escape)),
            headers,
        }
    }
}

fn default_content_type(body: &str) -> Option<&'static str> {
    match body.trim_start().strip_prefix('{') {
        Some(rest) if rest.trim_start().starts_with(['"', '}']) => Some("application/json"),
        _ if body.is_empty() => None,
        _ => Some("text/plain; charset=utf-8"),
    }
}

/// For a placeholder inside a JSON string.
fn escape_json(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

/// A [`Reply`] with the values of one request.
pub(super) struct Rendered {
    pub status: Option<StatusCode>,
    body: Option<String>,
    headers: HeaderMap,
}

impl Rendered {
    pub(super) fn apply_to(self, mut response: Response) -> Response {
        if let Some(status) = self.status {
            *response.status_mut() = status;
        }
        if let Some(body) = self.body {
            *response.body_mut() = Body::from(body);
            response.headers_mut().remove(header::CONTENT_TYPE);
        }
        response.headers_mut().extend(self.headers);
        response
    }
}
