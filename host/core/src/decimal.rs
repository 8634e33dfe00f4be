//! Converts between AMQP decimals (IEEE 754-2008, binary integer decimal encoding) and exact text.

const DECIMAL128_BIAS: i32 = 6_176;
/// .NET's encoder (`Microsoft.Azure.Amqp`) shifts the high bits of the exponent by 9 instead of 7, which amounts to
/// this bias. The IEEE values that share these encodings are all below 1E-4579.
const DOTNET_BIAS: i32 = 1_568;
/// A .NET `decimal` has a 96-bit coefficient and at most 28 places.
const DOTNET_COEFFICIENT_BITS: u32 = 96;
const DOTNET_PLACES: i32 = 28;
/// The most digits that a decimal128 holds. A longer fraction is mostly zeros, and is written with an exponent.
const MAX_PLACES: usize = 34;

/// `-19.90`, with its scale kept. None if `bytes` has the length of no decimal type.
pub fn to_text(bytes: &[u8]) -> Option<String> {
    let (exponent_bits, bias) = match bytes.len() {
        4 => (8, 101),
        8 => (10, 398),
        16 => (14, DECIMAL128_BIAS),
        _ => return None,
    };
    let sign = if bytes[0] & 0x80 == 0 { "" } else { "-" };
    // The bits 11 after the sign stand for a coefficient that starts with 100, and shift the exponent by two bits.
    let (prefix_bits, implicit) = match bytes[0] & 0x7f {
        0x7c.. => return Some("NaN".into()),
        0x78.. => return Some(format!("{sign}Infinity")),
        0x60.. => (3, 0b100),
        _ => (1, 0),
    };
    let bits = bytes.iter().fold(0, |bits, byte| (bits << 8) | u128::from(*byte));
    let coefficient_bits = bytes.len() * 8 - prefix_bits - exponent_bits;
    let coefficient = (implicit << coefficient_bits) | (bits & ((1 << coefficient_bits) - 1));
    let biased = i32::try_from((bits >> coefficient_bits) & ((1 << exponent_bits) - 1)).ok()?;
    // The smaller types cannot have an exponent this large.
    let exponent = biased - if fits_dotnet(coefficient, DOTNET_BIAS - biased) { DOTNET_BIAS } else { bias };
    Some(match usize::try_from(-exponent) {
        Ok(0) => format!("{sign}{coefficient}"),
        Ok(places @ ..=MAX_PLACES) => {
            let digits = format!("{coefficient:0width$}", width = places + 1);
            let (whole, fraction) = digits.split_at(digits.len() - places);
            format!("{sign}{whole}.{fraction}")
        }
        _ => format!("{sign}{coefficient}E{exponent:+}"),
    })
}

/// Encodes text such as `-19.90` as an IEEE decimal128, which .NET decodes correctly. None if the text has another
/// form, or a .NET `decimal` cannot hold it.
pub fn from_text(text: &str) -> Option<[u8; 16]> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let coefficient: u128 = format!("{whole}{fraction}").parse().ok()?;
    let places = i32::try_from(fraction.len()).ok()?;
    if !fits_dotnet(coefficient, places) {
        return None;
    }
    let sign = u128::from(text.starts_with('-'));
    let exponent = u128::try_from(DECIMAL128_BIAS - places).ok()?;
    Some(((sign << 127) | (exponent << 113) | coefficient).to_be_bytes())
}

fn fits_dotnet(coefficient: u128, places: i32) -> bool {
    coefficient >> DOTNET_COEFFICIENT_BITS == 0 && (0..=DOTNET_PLACES).contains(&places)
}

#[cfg(test)]
mod tests {
    use super::{from_text, to_text};

    /// The first two were sent by Azure.Messaging.ServiceBus 7.21.0. The others follow from its encoder's source.
    #[test]
    fn dotnet_decimals_have_their_own_bias() {
        for (bits, text) in [
            (0x0c3c_0000_0000_0000_0000_0000_0000_61f3_u128, "250.75"),
            (0x0c40_0000_0000_0000_0000_0000_0000_0005, "5"),
            (0x8c3c_0000_0000_0000_0000_0000_0000_07c6, "-19.90"),
            (0x0c40_0000_ffff_ffff_ffff_ffff_ffff_ffff, "79228162514264337593543950335"),
            (0x0c08_0000_0000_0000_0000_0000_0000_0001, "0.0000000000000000000000000001"),
            // .NET cannot produce these, so they are IEEE values.
            (0x0c06_0000_0000_0000_0000_0000_0000_0001, "1E-4637"),
            (0x0c42_0000_0000_0000_0000_0000_0000_0001, "1E-4607"),
            (0x0c40_0001_0000_0000_0000_0000_0000_0000, "79228162514264337593543950336E-4608"),
        ] {
            assert_eq!(to_text(&bits.to_be_bytes()).as_deref(), Some(text));
        }
    }

    #[test]
    fn text_is_encoded_as_ieee() {
        assert_eq!(from_text("19.90"), Some(0x303c_0000_0000_0000_0000_0000_0000_07c6_u128.to_be_bytes()));
        assert_eq!(from_text("-5"), Some(0xb040_0000_0000_0000_0000_0000_0000_0005_u128.to_be_bytes()));
        for text in ["", "-", "1.2.3", "1e3", "NaN", "79228162514264337593543950336", "0.00000000000000000000000000001"]
        {
            assert_eq!(from_text(text), None, "{text}");
        }
    }

    /// The bytes are GCC's for the same `_Decimal32`, `_Decimal64` and `_Decimal128` literals on x86-64.
    #[test]
    fn decimals_are_exact() {
        let cases: [(u128, usize, &str); 9] = [
            (0x3200_004b, 4, "7.5"),
            (0x6cb8_967f, 4, "9999999"),
            (0xb160_0000_0000_0005, 8, "-0.005"),
            (0x3580_0000_0000_000c, 8, "12E+30"),
            (0x0c40_0000_0000_0001, 8, "1E-300"),
            (0x303c_0000_0000_0000_0000_0000_0000_07c6, 16, "19.90"),
            (0x3040_0000_ffff_ffff_ffff_ffff_ffff_ffff, 16, "79228162514264337593543950335"),
            (0xf800_0000, 4, "-Infinity"),
            (0x7c00_0000, 4, "NaN"),
        ];
        for (bits, length, text) in cases {
            assert_eq!(to_text(&bits.to_be_bytes()[16 - length..]).as_deref(), Some(text));
        }
        assert_eq!(to_text(&[]), None);
    }
}
