//! Arguments of the commands that the host suggests.

/// Senders and handlers choose ids and names, and operators paste these commands into a shell.
pub fn quote(argument: &str) -> String {
    if argument.chars().all(|character| character.is_ascii_alphanumeric() || "-_./:@".contains(character)) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}
