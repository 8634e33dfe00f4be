//! The content codings gzip, deflate and br (RFC 9110, section 8.4).

use std::io::{self, Read, Write as _};

use flate2::{Compression, bufread, write};
use hyper::{
    HeaderMap,
    header::{CONTENT_ENCODING, TRANSFER_ENCODING},
};

use crate::config::size;

/// The limit of curl and Node.js. Each coding may expand to the size limit.
const MAX_CODINGS: usize = 5;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coding {
    Gzip,
    Deflate,
    Brotli,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum CodingError {
    #[error("its response has the unsupported content coding {0:?}; gzip, deflate and br are supported")]
    Unsupported(String),
    #[error("its response has more than {MAX_CODINGS} content codings")]
    TooMany,
    #[error("its response is not valid {}: {}", .0.name(), .1)]
    Corrupt(Coding, String),
    #[error("its response has more than {} after decompression (limits.http_bytes)", size(*.0))]
    TooLarge(usize),
}

/// The codings of a body, in the order in which they were applied.
pub(super) fn applied(headers: &HeaderMap) -> Result<Vec<Coding>, CodingError> {
    let mut codings = Vec::new();
    for value in headers.get_all(CONTENT_ENCODING).iter().chain(headers.get_all(TRANSFER_ENCODING)) {
        for name in String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase().split(',').map(str::trim) {
            codings.push(match name {
                "gzip" | "x-gzip" => Coding::Gzip,
                "deflate" => Coding::Deflate,
                "br" => Coding::Brotli,
                "zstd" | "compress" | "x-compress" => return Err(CodingError::Unsupported(name.to_owned())),
                // Not a compression. Servers also send labels such as `UTF-8` and `aws-chunked`, which Node.js ignores.
                _ => continue,
            });
        }
    }
    if codings.len() > MAX_CODINGS { Err(CodingError::TooMany) } else { Ok(codings) }
}

/// Stops as soon as the output of any coding exceeds `limit`. Servers also label empty bodies, which stay empty.
pub(super) fn decode(codings: &[Coding], mut body: Vec<u8>, limit: usize) -> Result<Vec<u8>, CodingError> {
    for coding in codings.iter().rev() {
        if body.is_empty() {
            break;
        }
        body = coding.decode(&body, limit).map_err(|error| CodingError::Corrupt(*coding, error.to_string()))?;
        if body.len() > limit {
            return Err(CodingError::TooLarge(limit));
        }
    }
    Ok(body)
}

/// Gives a stub's body the form that its headers declare.
pub(super) fn encode(codings: &[Coding], body: Vec<u8>) -> Vec<u8> {
    codings.iter().fold(body, |body, coding| coding.encode(&body).expect("writing to memory cannot fail"))
}

impl Coding {
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
            Self::Brotli => "br",
        }
    }

    /// Returns at most one byte more than `limit`.
    // The decoders take 48 KiB of stack. Inlined, every recorded body would touch that much of its guest's stack.
    #[inline(never)]
    fn decode(self, mut input: &[u8], limit: usize) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        let mut append = |decoder: &mut dyn Read| {
            let room = limit.saturating_add(1) - output.len();
            decoder.take(room as u64).read_to_end(&mut output).map(|_| output.len() <= limit)
        };
        match self {
            // A body may have several members. Node.js and urllib3 ignore other bytes after the last one.
            Self::Gzip => while append(&mut bufread::GzDecoder::new(&mut input))? && input.starts_with(&GZIP_MAGIC) {},
            Self::Deflate if has_zlib_header(input) => _ = append(&mut bufread::ZlibDecoder::new(input))?,
            // Some servers omit the zlib wrapper (RFC 9110, section 8.4.1.2).
            Self::Deflate => _ = append(&mut bufread::DeflateDecoder::new(input))?,
            // RFC 7932 reserves this window size. The library would take it for an extension with windows of 1 GiB.
            Self::Brotli if input.first().is_some_and(|byte| byte & 0x7f == 0x11) => {
                return Err(io::Error::other("invalid window size"));
            }
            Self::Brotli => _ = append(&mut brotli_decompressor::Decompressor::new(input, 16 << 10))?,
        }
        Ok(output)
    }

    fn encode(self, input: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip => {
                let mut encoder = write::GzEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(input).and_then(|()| encoder.finish())
            }
            Self::Deflate => {
                let mut encoder = write::ZlibEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(input).and_then(|()| encoder.finish())
            }
            Self::Brotli => Ok(store_as_brotli(input)),
        }
    }
}

/// RFC 1950, section 2.2.
fn has_zlib_header(input: &[u8]) -> bool {
    matches!(*input, [method, flags, ..] if method & 0x0f == 8 && u16::from_be_bytes([method, flags]).is_multiple_of(31))
}

/// Writes uncompressed meta-blocks (RFC 7932, section 11.1), which saves the binary a Brotli encoder.
fn store_as_brotli(input: &[u8]) -> Vec<u8> {
    const WINDOW_AND_EMPTY_METADATA: u8 = 12;
    const EMPTY_LAST_BLOCK: u8 = 3;
    let mut output = vec![WINDOW_AND_EMPTY_METADATA];
    for block in input.chunks(1 << 16) {
        let header = ((block.len() - 1) << 3) | (1 << 19);
        output.extend(header.to_le_bytes()[..3].iter().chain(block));
    }
    output.push(EMPTY_LAST_BLOCK);
    output
}
