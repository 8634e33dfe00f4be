//! Gives null parameters a type on the wire.
//!
//! tiberius encodes null text, bytes and times as NULLTYPE and has no API for a typed null. Babelfish rejects NULLTYPE,
//! so requests that contain it are rewritten to the encoding that SqlClient uses (MS-TDS 2.2.6.6). Handler SQL never
//! binds a null and passes unchanged.

const NULLTYPE: u8 = 0x1f;
const INTN: u8 = 0x26;
const DATETIME2: u8 = 0x2a;
const VARBINARY: u8 = 0xa5;
const NVARCHAR: u8 = 0xe7;
/// Type, unlimited length and the default collation.
const NVARCHAR_MAX: [u8; 8] = [NVARCHAR, 0xff, 0xff, 0, 0, 0, 0, 0];

struct Parameter<'a> {
    /// Name and status flags.
    head: &'a [u8],
    /// Type information and value.
    encoded: &'a [u8],
    /// The value alone, for text and bytes.
    content: &'a [u8],
}

/// Rewrites the body of an `sp_executesql` request. `None` if it is to be sent as it is.
pub(super) fn add_types(mut request: &[u8]) -> Option<Vec<u8>> {
    let headers = u32::from_le_bytes(*request.first_chunk()?) as usize;
    // The procedure id and its options follow the headers.
    let mut out = request.split_off(..headers + 6)?.to_vec();
    let mut parameters = Vec::new();
    while !request.is_empty() {
        parameters.push(read_parameter(&mut request)?);
    }
    let [statement, declaration, values @ ..] = parameters.as_slice() else { return None };
    values.iter().find(|value| value.encoded == [NULLTYPE])?;
    let declared: String = declaration.content.iter().step_by(2).copied().map(char::from).collect();
    let typed = || declared.split(',').zip(values);

    // The declaration is part of the plan cache's key. One size per type leaves at most four plans per statement.
    let mut uniform = declared.clone();
    for (short, long) in [("varbinary(8000)", "varbinary(max)"), ("nvarchar(4000)", "nvarchar(max)")] {
        let has_long = typed().any(|(kind, value)| kind.ends_with(long) && value.encoded != [NULLTYPE]);
        uniform = if has_long { uniform.replace(short, long) } else { uniform.replace(long, short) };
    }
    let uniform: Vec<u8> = uniform.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let length = (uniform.len() as u64).to_le_bytes();
    // The declaration is its total length, one chunk and a terminator.
    for part in
        [statement.head, statement.encoded, declaration.head, &NVARCHAR_MAX, &length, &length[..4], &uniform, &[0; 4]]
    {
        out.extend_from_slice(part);
    }
    for (kind, value) in typed() {
        out.extend_from_slice(value.head);
        out.extend_from_slice(match value.encoded {
            // A maximum length of 8,000 bytes, and the length 0xffff for null.
            [NULLTYPE] if kind.contains("nvarchar") => &[NVARCHAR, 0x40, 0x1f, 0, 0, 0, 0, 0, 0xff, 0xff],
            [NULLTYPE] if kind.contains("varbinary") => &[VARBINARY, 0x40, 0x1f, 0xff, 0xff],
            [NULLTYPE] if kind.contains("datetime2") => &[DATETIME2, 7, 0],
            encoded => encoded,
        });
    }
    Some(out)
}

/// `None` for a type that the store does not bind.
fn read_parameter<'a>(input: &mut &'a [u8]) -> Option<Parameter<'a>> {
    let head = input.split_off(..2 + 2 * usize::from(*input.first()?))?;
    let start = *input;
    let content = match *input.split_off_first()? {
        NULLTYPE => &[],
        INTN | DATETIME2 => {
            input.split_off_first()?;
            read_counted(input, 1)?
        }
        kind @ (NVARCHAR | VARBINARY) => {
            let info = input.split_off(..if kind == NVARCHAR { 7 } else { 2 })?;
            if info.starts_with(&[0xff, 0xff]) {
                // tiberius writes the total length, at most one chunk, and an empty chunk.
                input.split_off(..8)?;
                let chunk = read_counted(input, 4)?;
                (chunk.is_empty() || read_counted(input, 4)?.is_empty()).then_some(chunk)?
            } else {
                read_counted(input, 2)?
            }
        }
        _ => return None,
    };
    Some(Parameter { head, encoded: &start[..start.len() - input.len()], content })
}

/// Reads a little-endian length of `width` bytes, then that many bytes.
fn read_counted<'a>(input: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = input.split_off(..width)?.iter().rev().fold(0, |length, byte| length << 8 | usize::from(*byte));
    input.split_off(..length)
}
