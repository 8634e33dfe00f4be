//! Texts with a unit: durations and sizes.

use std::{collections::BTreeMap, time::Duration};

pub use sprag_api::duration::parse as duration;
use sprag_runtime::HandlerConfig;

/// The limits that apply to a service.
pub(crate) const SERVICE_LIMITS: [&str; 4] = ["time", "outgoing", "outgoing_bytes", "body"];

/// `64MiB`, `1GB`, `512B`, or a Kubernetes quantity: `64Mi`, `1G`, `129e6`. A bare number is refused.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let invalid = || format!("{text:?} is not a size such as \"64MiB\", \"64Mi\" or \"1GB\"");
    let value = text.trim();
    // Kubernetes reads `64m` as 0.064 bytes and rejects the other three; Docker and the JVM read powers of 1024.
    if value.ends_with(['m', 'g', 't', 'K']) {
        return Err(format!("{}: its unit could be binary or decimal", invalid()));
    }
    let value = match value.parse::<f64>() {
        Ok(number) if value.contains(['e', 'E']) => format!("{}B", number.ceil()),
        Ok(_) => return Err(format!("{}: the unit is missing", invalid())),
        Err(_) => value.to_owned(),
    };
    value.parse::<bytesize::ByteSize>().map(|size| size.as_u64()).map_err(|_| invalid())
}

/// A duration as one would write it.
pub fn show_duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// A size as one would write it: in the largest unit that leaves nothing over.
fn show_bytes(bytes: usize) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let fits = |(shift, _): &(u32, &str)| bytes > 0 && bytes.trailing_zeros() >= *shift;
    units
        .into_iter()
        .find(fits)
        .map_or_else(|| format!("{bytes}B"), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

/// A handler's limits as the configuration has them: names and values of its table `limits`.
pub fn limits(HandlerConfig { limits, service, .. }: &HandlerConfig) -> BTreeMap<String, String> {
    [
        ("time", show_duration(limits.time)),
        ("memory", show_bytes(limits.memory)),
        ("stack", show_bytes(limits.stack)),
        ("tables", limits.tables.to_string()),
        ("outgoing", limits.outgoing.to_string()),
        ("outgoing_bytes", show_bytes(limits.outgoing_bytes)),
        ("log", show_bytes(limits.log)),
        ("body", show_bytes(limits.body)),
        ("sql_time", show_duration(limits.sql_time)),
        ("sql_rows", limits.sql_rows.to_string()),
        ("sql_bytes", show_bytes(limits.sql_bytes)),
        ("http_requests", limits.http_requests.to_string()),
        ("http_bytes", show_bytes(limits.http_bytes)),
        ("recording", show_bytes(limits.recording)),
    ]
    .into_iter()
    .filter(|(name, _)| !*service || SERVICE_LIMITS.contains(name))
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit() {
        assert_eq!(bytes("64MiB"), Ok(64 << 20));
        assert_eq!(bytes("1KB"), Ok(1_000));
        assert_eq!(bytes("0B"), Ok(0));
        for (text, size) in [("64Mi", 64 << 20), ("1.5Gi", 3 << 29), ("129M", 129_000_000), ("129e6", 129_000_000)] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for text in ["64", "64m", "1,5GB", "-1e3", "MiB", "-1B", "64 Mib!"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn what_is_shown_can_be_written() {
        for (size, shown) in [(64 << 20, "64MiB"), (3 << 30, "3GiB"), (1 << 10, "1KiB"), (1_000, "1000B"), (0, "0B")] {
            assert_eq!(show_bytes(size), shown);
            assert_eq!(bytes(shown), Ok(size as u64));
        }
    }

    /// Every key of the table, with its default as the sample has it.
    #[test]
    fn limits_are_shown_as_they_are_written() {
        let shown = limits(&HandlerConfig::default());
        let table = crate::tests::all_keys().into_iter().find(|key| key.name == "limits").unwrap();
        let keys: Vec<_> = table.keys().collect();
        assert_eq!(shown.len(), keys.len());
        for key in keys {
            assert_eq!(shown[key.name], key.example().trim_matches('"'), "{}", key.name);
        }
    }

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("1h 30m"), Ok(Duration::from_secs(5_400)));
        for text in ["30", "-1s", "", "30 parsecs"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
