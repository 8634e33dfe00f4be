//! Signatures of webhooks, after the Standard Webhooks specification: HMAC-SHA256 over id, time and body.

use std::fmt;

use hmac::{Hmac, Mac};
use sha2::Sha256;
use sprag_api::view::{base64, base64_decode};

/// What the specification writes before a secret.
const PREFIX: &str = "whsec_";
/// Bytes of a key, as the specification has them.
const SIZES: std::ops::RangeInclusive<usize> = 24..=64;

/// A key that signs. Never shown.
#[derive(Clone)]
pub struct Secret(Hmac<Sha256>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// `whsec_` and 24 to 64 bytes in base64; the prefix may be missing. The error says nothing of the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let key = base64_decode(text.strip_prefix(PREFIX).unwrap_or(text)).filter(|key| SIZES.contains(&key.len()));
        let Some(key) = key else {
            return Err(format!(
                "expected {PREFIX} and {} to {} bytes in base64; generate a secret with `echo {PREFIX}$(head -c 32 /dev/urandom | base64)`",
                SIZES.start(),
                SIZES.end()
            ));
        };
        Ok(Self(Hmac::new_from_slice(&key).expect("HMAC takes keys of any length")))
    }

    /// As it stands in `webhook-signature`. `at` is in seconds since 1970.
    pub(crate) fn sign(&self, id: &str, at: i64, body: &[u8]) -> String {
        let mut mac = self.0.clone();
        mac.update(format!("{id}.{at}.").as_bytes());
        mac.update(body);
        format!("v1,{}", base64(&mac.finalize().into_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The vector of the reference implementations (standard-webhooks/standard-webhooks, libraries/rust).
    #[test]
    fn the_specifications_vector() {
        let body = br#"{"email":"test@example.com","username":"test_user"}"#;
        for text in ["whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD", " C2FVsBQIhrscChlQIMV+b5sSYspob7oD\n"] {
            let secret = Secret::parse(text).expect("a secret");
            let signature = secret.sign("msg_27UH4WbU6Z5A5EzD8u03UvzRbpk", 1_649_367_553, body);
            assert_eq!(signature, "v1,tZ1I4/hDygAJgO5TYxiSd6Sd0kDW6hPenDe+bTa3Kkw=");
        }
    }

    #[test]
    fn weak_and_broken_secrets_are_refused_and_not_shown() {
        for text in ["", "whsec_", "hunter2", "whsec_aHVudGVyMg==", "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7o!"] {
            let error = Secret::parse(text).expect_err(text);
            assert!(
                error.contains("24 to 64 bytes") && !error.contains("hunter") && !error.contains("C2FV"),
                "{error}"
            );
        }
        assert_eq!(format!("{:?}", Secret::parse("C2FVsBQIhrscChlQIMV+b5sSYspob7oD").expect("a secret")), "Secret");
    }
}
