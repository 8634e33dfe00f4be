//! AMQP decimals (IEEE 754-2008, binary integer decimal encoding) as exact text.

/// The most digits that a decimal128 holds. A longer fraction is mostly zeros, and is written with an exponent.
const MAX_PLACES: usize = 34;

/// `-19.90`, with its scale kept. None if `bytes` has the length of no decimal type.
pub(super) fn to_text(bytes: &[u8]) -> Option<String> {
    let (exponent_bits, bias) = match bytes.len() {
        4 => (8, 101),
        8 => (10, 398),
        16 => (14, 6_176),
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
    let exponent = i32::try_from((bits >> coefficient_bits) & ((1 << exponent_bits) - 1)).ok()? - bias;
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

#[cfg(test)]
mod tests {
    use super::to_text;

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
