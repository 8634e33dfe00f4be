//! The time zone in a connection string, which is one of the server's command-line switches in `options`.

/// The syntax of a connection string.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    Url,
    Libpq,
    Npgsql,
}

impl Syntax {
    /// The text that names `zone`. A second `options` would replace the first, so an existing one is extended.
    pub(super) fn setting(self, zone: &str, has_options: bool) -> String {
        match (self, has_options) {
            (Self::Url, false) => format!("options=-ctimezone%3D{zone}"),
            (Self::Url, true) => format!("options=...%20-ctimezone%3D{zone}"),
            (Self::Libpq, false) => format!("options=-ctimezone={zone}"),
            (Self::Libpq, true) => format!("options='... -ctimezone={zone}'"),
            (Self::Npgsql, _) => format!("Timezone={zone}"),
        }
    }
}

/// Returns the zone that `options` names, and the other switches. As on the server, the last value counts.
pub(super) fn extract(options: &str) -> (Option<String>, String) {
    let mut zone = None;
    let mut others = Vec::new();
    let mut arguments = split(options).into_iter();
    while let Some(switch) = arguments.next() {
        let operand = if switch == "-c" { arguments.next() } else { None };
        let assignment = operand.as_deref().or(switch.strip_prefix("-c")).or(switch.strip_prefix("--"));
        match assignment.and_then(|assignment| assignment.split_once('=')) {
            Some((name, value)) if name.eq_ignore_ascii_case("timezone") => zone = Some(value.to_owned()),
            _ => others.extend([switch].into_iter().chain(operand).map(|argument| escape(&argument))),
        }
    }
    (zone, others.join(" "))
}

/// Spaces separate arguments, and a backslash escapes the next character.
fn split(options: &str) -> Vec<String> {
    let mut arguments = vec![String::new()];
    let mut characters = options.chars();
    while let Some(character) = characters.next() {
        let argument = arguments.last_mut().expect("the list starts with one");
        match character {
            '\\' => argument.extend(characters.next()),
            _ if character.is_ascii_whitespace() => arguments.push(String::new()),
            _ => argument.push(character),
        }
    }
    arguments.retain(|argument| !argument.is_empty());
    arguments
}

fn escape(argument: &str) -> String {
    let mut escaped = String::new();
    for character in argument.chars() {
        if character == '\\' || character.is_ascii_whitespace() {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_is_separated_from_the_other_switches() {
        for (options, zone, others) in [
            ("", None, ""),
            ("-ctimezone=UTC", Some("UTC"), ""),
            (" -c TimeZone=Asia/Tokyo ", Some("Asia/Tokyo"), ""),
            (r"--timezone=UTC -c search_path=a,\ b\\c", Some("UTC"), r"-c search_path=a,\ b\\c"),
            ("-ctimezone=UTC -cjit=off -c timezone=CET", Some("CET"), "-cjit=off"),
            (r"-capp.note=a\ -ctimezone=UTC", None, r"-capp.note=a\ -ctimezone=UTC"),
            ("-clog_timezone=UTC -c", None, "-clog_timezone=UTC -c"),
        ] {
            assert_eq!(extract(options), (zone.map(str::to_owned), others.to_owned()), "{options}");
        }
    }
}
