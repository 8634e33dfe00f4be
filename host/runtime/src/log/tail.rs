//! The last lines of a run's log, which are stored with a failed attempt.

/// Size limit in bytes, not counting the truncation notice.
const LIMIT: usize = 8 << 10;
/// Size limit of one line, so that a logged payload does not displace the stack trace.
const LINE_LIMIT: usize = 1 << 10;
const TRUNCATED: &str = "… (earlier lines omitted)\n";

#[derive(Default)]
pub(super) struct LogTail {
    text: String,
    is_truncated: bool,
}

impl LogTail {
    /// Appends an entry. Its continuation lines are indented, so that they cannot pass for entries.
    pub(super) fn push(&mut self, label: &str, entry: &str) {
        for (index, line) in entry.lines().enumerate() {
            self.text.push_str(if index == 0 { label } else { "      " });
            if line.len() <= LINE_LIMIT {
                self.text.push_str(line);
            } else {
                // Masking matches whole words, so a cut must not leave part of one.
                let end = (0..=LINE_LIMIT).rfind(|end| line.is_char_boundary(*end)).unwrap_or(0);
                self.text.extend([line[..end].trim_end_matches(char::is_alphanumeric), "… (cut)"]);
            }
            self.text.push('\n');
            if self.text.len() > 2 * LIMIT {
                self.truncate();
            }
        }
    }

    fn truncate(&mut self) {
        let excess = self.text.len().saturating_sub(LIMIT);
        if excess > 0
            && let Some(offset) = self.text.bytes().skip(excess).position(|byte| byte == b'\n')
        {
            self.text.drain(..=excess + offset);
            self.is_truncated = true;
        }
    }

    pub(super) fn finish(mut self) -> Option<String> {
        self.truncate();
        let notice = if self.is_truncated { TRUNCATED } else { "" };
        (!self.text.is_empty()).then(|| [notice, self.text.trim_end()].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_last_whole_lines_within_the_limit() {
        let mut tail = LogTail::default();
        (0..5_000).for_each(|n| tail.push("INFO  ", &format!("é {n}")));
        tail.push("ERROR ", &format!("card: {}\r\nat main", "中4".repeat(999)));
        let text = tail.finish().unwrap();
        assert!(text.starts_with("… (earlier lines omitted)\nINFO  é "), "{text}");
        assert!(text.ends_with("INFO  é 4999\nERROR card: … (cut)\n      at main"), "{text}");
        assert!((LIMIT - 20..=LIMIT).contains(&(text.len() - TRUNCATED.len())));
        assert_eq!(LogTail::default().finish(), None);
    }
}
