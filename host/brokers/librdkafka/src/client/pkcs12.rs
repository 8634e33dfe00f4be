//! Converts a PKCS#12 store to PEM in memory. librdkafka cannot use such a store for its CA certificates.

#![allow(unsafe_code, reason = "calls into OpenSSL")]

use std::{
    ffi::{CStr, CString, c_long},
    ptr, slice,
};

use openssl_sys as sys;

use super::ffi::Owned;

pub(super) enum Pkcs12Error {
    NotPkcs12,
    WrongPassword,
    /// With OpenSSL's reason. Older versions of Java encrypt with RC2, which OpenSSL 3 has disabled.
    Unreadable(String),
}

/// The first key and its certificate, followed by the other certificates.
pub(super) fn to_pem(store: &[u8], password: &str) -> Result<String, Pkcs12Error> {
    let password = CString::new(password).map_err(|_| Pkcs12Error::WrongPassword)?;
    let length = c_long::try_from(store.len()).map_err(|_| Pkcs12Error::NotPkcs12)?;
    let mut input = store.as_ptr();
    // SAFETY: `input` has `length` bytes. Each object is owned from its creation, and is checked for null before use.
    unsafe {
        let parsed = Owned(sys::d2i_PKCS12(ptr::null_mut(), &raw mut input, length), sys::PKCS12_free);
        if parsed.0.is_null() {
            sys::ERR_clear_error();
            return Err(Pkcs12Error::NotPkcs12);
        }
        let mut key = Owned(ptr::null_mut(), sys::EVP_PKEY_free);
        let mut leaf = Owned(ptr::null_mut(), sys::X509_free);
        let mut others = ptr::null_mut();
        let result = sys::PKCS12_parse(parsed.0, password.as_ptr(), &raw mut key.0, &raw mut leaf.0, &raw mut others);
        let others = Owned(others.cast(), sys::OPENSSL_sk_free);
        let mut certificates = vec![leaf];
        // A null stack has the length -1.
        for index in 0..sys::OPENSSL_sk_num(others.0) {
            certificates.push(Owned(sys::OPENSSL_sk_value(others.0, index).cast(), sys::X509_free));
        }
        let output = Owned(sys::BIO_new(sys::BIO_s_mem()), sys::BIO_free_all);
        if result != 1 || output.0.is_null() {
            return Err(take_error());
        }
        if !key.0.is_null()
            && sys::PEM_write_bio_PrivateKey(output.0, key.0, ptr::null(), ptr::null_mut(), 0, None, ptr::null_mut())
                != 1
        {
            return Err(take_error());
        }
        for certificate in certificates.iter().filter(|it| !it.0.is_null()) {
            if sys::PEM_write_bio_X509(output.0, certificate.0) != 1 {
                return Err(take_error());
            }
        }
        let mut text = ptr::null_mut();
        match usize::try_from(sys::BIO_get_mem_data(output.0, &raw mut text)) {
            Ok(length @ 1..) => Ok(String::from_utf8_lossy(slice::from_raw_parts(text.cast(), length)).into_owned()),
            _ => Ok(String::new()),
        }
    }
}

/// Empties this thread's error queue, which librdkafka reads too.
fn take_error() -> Pkcs12Error {
    // SAFETY: a reason is null or a static string.
    let reason = unsafe {
        let reason = sys::ERR_reason_error_string(sys::ERR_peek_last_error());
        sys::ERR_clear_error();
        if reason.is_null() { c"unknown error" } else { CStr::from_ptr(reason) }
    };
    if reason == c"mac verify failure" {
        return Pkcs12Error::WrongPassword;
    }
    Pkcs12Error::Unreadable(reason.to_string_lossy().into_owned())
}
