//! Signed tokens (RFC 7515 and 7519), checked with `ring`, which TLS brings.
//!
//! Of our own, and only what is needed: the crate that people take for it brings a second crypto provider, or asks for features of what everything else
//! here stands on. A token says which key and which algorithm it wants; the key says whether it may have it.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::signature::{self as check, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::{Map, Value};

/// Those that a key can be for. What is not here (`none`, and HMAC, whose secret everybody would know) is no signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
}

impl Algorithm {
    pub(super) const RSA: [Self; 6] = [Self::Rs256, Self::Rs384, Self::Rs512, Self::Ps256, Self::Ps384, Self::Ps512];
}

/// A token in its parts; nothing in it is true yet.
pub(super) struct Token<'t> {
    pub(super) algorithm: Algorithm,
    pub(super) key: Option<String>,
    signed: &'t str,
    signature: Vec<u8>,
    claims: &'t str,
}

#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    /// Extensions that must be understood: none is.
    crit: Option<Value>,
    /// Encoded claims are what is signed, unless this says otherwise.
    b64: Option<Value>,
}

impl<'t> Token<'t> {
    pub(super) fn read(token: &'t str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
        if header.crit.is_some() || header.b64.is_some() {
            return None;
        }
        let signature = BASE64.decode(signature).ok()?;
        Some(Self { algorithm: header.alg, key: header.kid, signed, signature, claims })
    }

    /// What it says, when this key has signed it.
    pub(super) fn claims(&self, key: &Key) -> Option<Map<String, Value>> {
        key.has_signed(self.algorithm, self.signed.as_bytes(), &self.signature).then_some(())?;
        serde_json::from_slice(&BASE64.decode(self.claims).ok()?).ok()
    }
}

/// A public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// A point of P-256 or P-384, not compressed.
    Curve(Vec<u8>),
}

impl Key {
    pub(super) fn rsa(n: &str, e: &str) -> Option<Self> {
        // Some issuers write a zero before the number, which ring does not take.
        let number = |text: &str| -> Option<Vec<u8>> {
            Some(BASE64.decode(text).ok()?.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        Some(Self::Rsa { n: number(n)?, e: number(e)? })
    }

    pub(super) fn curve(x: &str, y: &str) -> Option<Self> {
        Some(Self::Curve([vec![4], BASE64.decode(x).ok()?, BASE64.decode(y).ok()?].concat()))
    }

    fn has_signed(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let curve_has_signed = |algorithm: &'static dyn VerificationAlgorithm| match self {
            Self::Curve(point) => UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok(),
            Self::Rsa { .. } => false,
        };
        let rsa: &'static check::RsaParameters = match algorithm {
            Algorithm::Rs256 => &check::RSA_PKCS1_2048_8192_SHA256,
            Algorithm::Rs384 => &check::RSA_PKCS1_2048_8192_SHA384,
            Algorithm::Rs512 => &check::RSA_PKCS1_2048_8192_SHA512,
            Algorithm::Ps256 => &check::RSA_PSS_2048_8192_SHA256,
            Algorithm::Ps384 => &check::RSA_PSS_2048_8192_SHA384,
            Algorithm::Ps512 => &check::RSA_PSS_2048_8192_SHA512,
            Algorithm::Es256 => return curve_has_signed(&check::ECDSA_P256_SHA256_FIXED),
            Algorithm::Es384 => return curve_has_signed(&check::ECDSA_P384_SHA384_FIXED),
        };
        match self {
            Self::Rsa { n, e } => check::RsaPublicKeyComponents { n, e }.verify(rsa, message, signature).is_ok(),
            Self::Curve(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of RFC 7515, appendices A.2 and A.3: a real RSA key and a real one on P-256.
    #[test]
    fn the_examples_of_the_standard_are_right_and_nothing_near_them_is() {
        let rsa = Key::rsa(
            "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ",
            "AAEAAQ",
        );
        let curve =
            Key::curve("f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0");
        let claims = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
        for (header, key, signature) in [
            (
                "eyJhbGciOiJSUzI1NiJ9",
                rsa.expect("a key"),
                "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw",
            ),
            (
                "eyJhbGciOiJFUzI1NiJ9",
                curve.expect("a key"),
                "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
            ),
        ] {
            let text = format!("{header}.{claims}.{signature}");
            let token = Token::read(&text).expect("a token");
            assert_eq!(token.claims(&key).expect("signed")["iss"], "joe");
            for other in Algorithm::RSA.into_iter().chain([Algorithm::Es256, Algorithm::Es384]) {
                let is_right = key.has_signed(other, token.signed.as_bytes(), &token.signature);
                assert_eq!(is_right, other == token.algorithm, "{other:?}");
            }
            let changed = text.replace("eyJpc3", "eyJpc4");
            assert!(Token::read(&changed).expect("a token").claims(&key).is_none());
        }
    }
}
