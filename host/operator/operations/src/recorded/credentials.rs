//! Hides credentials in headers, and in the URLs within a text.
//!
//! A recording keeps whatever a replay may need, and a replay compares URLs. A page needs none of it, so these rules
//! hide more.

use sprag_replay::REDACTED;

/// Parts of the names of parameters that carry credentials, in lower case.
const NAME_PARTS: [&str; 9] = ["token", "secret", "passw", "pwd", "signature", "credential", "auth", "jwt", "hmac"];
const NAMES: [&str; 5] = ["sig", "code", "pass", "sid", "ticket"];

pub(super) fn hide_credentials(text: &str) -> String {
    hide_parameters(&hide_accounts(text))
}

/// Replaces `user:password` in `scheme://user:password@host`.
fn hide_accounts(text: &str) -> String {
    let mut hidden = String::new();
    for (index, part) in text.split_inclusive("://").enumerate() {
        let authority = part.split(|c: char| c.is_whitespace() || "/?#\"'<>".contains(c)).next().unwrap_or_default();
        match authority.rfind('@').filter(|_| index > 0) {
            Some(at) => hidden.extend([REDACTED, &part[at..]]),
            None => hidden.push_str(part),
        }
    }
    hidden
}

fn hide_parameters(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "?&;#\"'<>\\".contains(c);
    let mut hidden = String::new();
    for part in text.split_inclusive(is_separator) {
        let parameter = part.trim_end_matches(is_separator);
        match parameter.split_once('=') {
            Some((name, value)) if is_credential(name) && !value.is_empty() => {
                hidden.extend([name, "=", REDACTED, &part[parameter.len()..]]);
            }
            _ => hidden.push_str(part),
        }
    }
    hidden
}

/// By the name of a parameter or a header.
pub(super) fn is_credential(name: &str) -> bool {
    // .NET and Go escape the `&` of a URL in JSON.
    let name = name.strip_prefix("u0026").unwrap_or(name).to_ascii_lowercase();
    let is_key = (name.ends_with("key") || name.ends_with("keyid")) && !name.contains("idempoten");
    is_key || NAMES.contains(&name.as_str()) || NAME_PARTS.iter().any(|part| name.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_and_the_rest_stays() {
        for (url, shown) in [
            ("https://ada:p@ss@api.example/a@b?to=c@d", "https://REDACTED@api.example/a@b?to=c@d"),
            ("[config:carrier]/book?key=k1&parcel=7", "[config:carrier]/book?key=REDACTED&parcel=7"),
            (
                "https://s3.example/f?X-Amz-Credential=AKIA%2F1&X-Amz-Expires=60&X-Amz-Signature=ab12",
                "https://s3.example/f?X-Amz-Credential=REDACTED&X-Amz-Expires=60&X-Amz-Signature=REDACTED",
            ),
            ("cannot fetch http://a/b#access_token=t1 twice", "cannot fetch http://a/b#access_token=REDACTED twice"),
            ("/pay?idempotency_key=k1&country_code=DE", "/pay?idempotency_key=k1&country_code=DE"),
            (r#"{"a":"http://b?c=1\u0026sig=s1","d":"e@f"}"#, r#"{"a":"http://b?c=1\u0026sig=REDACTED","d":"e@f"}"#),
            ("text/html; charset=utf-8", "text/html; charset=utf-8"),
        ] {
            assert_eq!(hide_credentials(url), shown);
        }
    }
}
