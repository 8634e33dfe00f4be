//! Files with certificates and keys. The format is taken from the content, because a `.jks` file is often PKCS#12.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use sprag_core::input::text;
use sprag_kafka::Error;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

use super::pkcs12::{self, Pkcs12Error};
use crate::options::SecretSource;

/// The magic numbers of JKS and JCEKS.
const JAVA_STORES: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];

/// Decrypting is slow, so a rotation is detected by comparing the bytes.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFile {
    path: PathBuf,
    bytes: Vec<u8>,
    pub(super) password: Option<String>,
}

impl TlsFile {
    pub(super) fn read(path: &Path, password: Option<&SecretSource>) -> Result<Self, Error> {
        let bytes = fs::read(path).map_err(|error| unreadable(path, error))?;
        let password =
            password.map(|read| read()).transpose().map_err(|error| Error::LoginRefused(error.to_string()))?;
        Ok(Self { path: path.to_owned(), bytes, password })
    }

    /// `setting` is the key of `[kafka.NAME]` that takes such a file with a password.
    pub(super) fn certificates(&self, setting: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
        let pem = self.to_pem(setting)?;
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        match all {
            Ok(all) if all.is_empty() => Err(unreadable(&self.path, "there is no certificate in it")),
            Ok(all) => Ok(all),
            // The parser's error can quote a key.
            Err(_) => Err(unreadable(&self.path, "a PEM block is damaged; check its line breaks and its END line")),
        }
    }

    pub(super) fn private_key(&self) -> Result<String, Error> {
        let pem = self.to_pem("keystore")?;
        if !pem.contains("PRIVATE KEY-----") {
            return Err(unreadable(&self.path, "it has no private key; CA certificates belong in `truststore`"));
        }
        if pem.contains("ENCRYPTED") && self.password.is_none() {
            return Err(unreadable(
                &self.path,
                "the key is encrypted; set `key_password`, or the keystore's `password`",
            ));
        }
        Ok(pem)
    }

    fn to_pem(&self, setting: &str) -> Result<String, Error> {
        let path = &self.path;
        let conversion = format!(
            "convert it with `keytool -importkeystore -srckeystore {path:?} -destkeystore {setting}-new.p12 \
             -deststoretype PKCS12` of Java 17 or later, and set `{setting} = {{ file = \"{setting}-new.p12\", \
             password = \"env:NAME\" }}`"
        );
        if JAVA_STORES.iter().any(|magic| self.bytes.starts_with(magic)) {
            return Err(unreadable(path, format!("it has Java's JKS format; {conversion}")));
        }
        let text = text::decode_pem(&self.bytes);
        if text.contains("-----BEGIN") {
            return Ok(text);
        }
        let problem = match pkcs12::to_pem(&self.bytes, self.password.as_deref().unwrap_or_default()) {
            Ok(pem) => return Ok(pem),
            Err(Pkcs12Error::WrongPassword) if self.password.is_some() => "the store's password is wrong".to_owned(),
            Err(Pkcs12Error::WrongPassword) => {
                format!("it is a PKCS#12 store; set `{setting} = {{ file = {path:?}, password = \"env:NAME\" }}`")
            }
            Err(Pkcs12Error::Unreadable(reason)) => format!("OpenSSL cannot decrypt it ({reason}); {conversion}"),
            Err(Pkcs12Error::NotPkcs12) if self.bytes.is_empty() => "it is empty".to_owned(),
            Err(Pkcs12Error::NotPkcs12) => {
                "it is neither PEM nor PKCS#12; if it is DER, convert it with `openssl x509` or `openssl pkey`"
                    .to_owned()
            }
        };
        Err(unreadable(path, problem))
    }
}

fn unreadable(path: &Path, problem: impl Display) -> Error {
    Error::LoginRefused(format!("cannot read {}: {problem}", path.display()))
}
