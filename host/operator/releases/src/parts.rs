//! Stores a component in the components' table.
//!
//! Each part is compressed by itself with DEFLATE, so several hosts can share an upload or resume it.

use std::io::{self, Read as _};

use bytes::Bytes;
use flate2::{
    Compression,
    bufread::{DeflateDecoder, DeflateEncoder},
};
use sprag_store::{Error, components::Components};

/// Before compression. Part of the stored format.
const PART_SIZE: usize = 512 << 10;

/// Writes the parts that are missing.
pub(crate) async fn write(table: &dyn Components, id: &str, bytes: &Bytes) -> Result<(), Error> {
    for (number, part) in (0..).zip(bytes.chunks(PART_SIZE)) {
        if table.read_part(id, number).await?.is_none() {
            // New workflows wait for the upload, so speed matters more than size.
            let encoder = DeflateEncoder::new(io::Cursor::new(bytes.slice_ref(part)), Compression::fast());
            let compressed = read_on_thread(encoder).await;
            let compressed =
                compressed.map_err(|error| Error::Unavailable(format!("cannot compress a component: {error}")))?;
            table.insert_part(id, number, compressed.into()).await?;
        }
    }
    Ok(())
}

/// `None` if a part is missing or cannot be decompressed.
pub(crate) async fn read(table: &dyn Components, id: &str, size: usize) -> Result<Option<Vec<u8>>, Error> {
    let mut bytes = Vec::with_capacity(size);
    for number in (0..).take(size.div_ceil(PART_SIZE)) {
        let Some(compressed) = table.read_part(id, number).await? else { return Ok(None) };
        match read_on_thread(DeflateDecoder::new(io::Cursor::new(compressed)).take(PART_SIZE as u64)).await {
            Ok(part) => bytes.extend_from_slice(&part),
            Err(error) => {
                tracing::warn!(id, part = number, %error, "cannot decompress a row of sprag_component");
                return Ok(None);
            }
        }
    }
    Ok(Some(bytes))
}

async fn read_on_thread(mut reader: impl io::Read + Send + 'static) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(PART_SIZE);
    tokio::task::spawn_blocking(move || reader.read_to_end(&mut bytes).map(|_| bytes)).await?
}
