//! Finds command lines in Markdown, shell scripts and the string literals of any language.

/// Replaces an escaped double quote, which cannot end a string literal.
const ESCAPED_QUOTE: char = '\u{1}';

/// What can precede a command in running text or in a script.
const INTRODUCERS: [&str; 12] = ["`", "\"", "'", "(", ">", "bin/", "$ ", "| ", "&& ", "; ", ": ", "-- "];

/// Texts that only look like a command: the prefix of an error that an SDK parses.
const NOT_COMMANDS: [&str; 1] = ["sprag error \""];

pub(super) struct Suggestion {
    /// The program, then its arguments without their quotes.
    pub words: Vec<String>,
    /// It starts a line of its own and omits nothing, so readers paste it as it is.
    pub is_complete: bool,
}

/// `NAME`, `<name>`, `{name}` or `$name`.
pub(super) fn is_placeholder(word: &str) -> bool {
    let is_upper_case = word.starts_with(char::is_uppercase) && !word.contains(char::is_lowercase);
    is_upper_case || word.contains(['{', '$', '<', '…'])
}

/// The uses of `program` that follow an introducer or name a known subcommand.
pub(super) fn find(text: &str, program: &str, is_subcommand: impl Fn(&str) -> bool) -> Vec<Suggestion> {
    if !text.contains(program) {
        return Vec::new();
    }
    let text = unescape(text);
    let mut found = Vec::new();
    for (start, _) in text.match_indices(program) {
        let before = &text[..start];
        let after = &text[start + program.len()..];
        let is_part_of_name = before.ends_with(|last: char| last.is_alphanumeric() || "-_.$@".contains(last));
        let is_python_import = before.ends_with("from ") && after.starts_with(" import ");
        let is_excluded = is_python_import || NOT_COMMANDS.iter().any(|other| text[start..].starts_with(other));
        if is_part_of_name || is_excluded || !after.starts_with([' ', '\n']) {
            continue;
        }
        let mut words = if before.ends_with('`') {
            split_words(&unwrap_code_span(after), false)
        } else {
            split_words(after, before.ends_with('\''))
        };
        let ellipsis = words.iter().position(|word| word == "..." || word == "…");
        words.truncate(ellipsis.unwrap_or(words.len()));
        let Some(first) = words.first() else { continue };
        let starts_line = ["", "$"].contains(&before.rsplit('\n').next().unwrap_or_default().trim());
        let is_introduced = starts_line || INTRODUCERS.iter().any(|introducer| before.ends_with(introducer));
        let is_name = first.starts_with(|first: char| first.is_ascii_lowercase() || first == '-');
        if is_subcommand(first) || (is_introduced && is_name) {
            let is_complete = starts_line && ellipsis.is_none();
            found.extend(alternatives(program, &words).into_iter().map(|words| Suggestion { words, is_complete }));
        }
    }
    found
}

/// Joins continued lines, and resolves the escapes of string literals and Markdown tables.
fn unescape(text: &str) -> String {
    let joined: String = text.split("\\\n").map(str::trim_start).collect();
    joined.replace("\\n", "\n").replace("\\\"", &ESCAPED_QUOTE.to_string()).replace("\\|", "|").replace("\\`", "`")
}

/// The rest of a code span as one line, without the comment markers of the lines that it wraps to.
fn unwrap_code_span(text: &str) -> String {
    let span = text.split('`').next().unwrap_or_default();
    let words = span.split_whitespace().filter(|word| !["//", "///", "//!", "#", "*"].contains(word));
    Vec::from_iter(words).join(" ")
}

/// Splits like a shell, up to the end of the command, of its string literal or of its sentence.
fn split_words(mut text: &str, is_single_quoted: bool) -> Vec<String> {
    let mut words = Vec::new();
    loop {
        text = text.strip_prefix(' ').unwrap_or(text);
        let is_operator = ["|", "&", ">", "2>", "< ", "<<", "#", "("].iter().any(|it| text.starts_with(it));
        if is_operator {
            return words;
        }
        let Some((word, rest)) = read_word(text, is_single_quoted) else { return words };
        let is_quoted = text[..text.len() - rest.len()].ends_with(['\'', '"', ESCAPED_QUOTE]);
        let bare = word.strip_suffix(['.', ',', ':']).filter(|bare| !is_quoted && !bare.trim_matches('.').is_empty());
        words.push(bare.unwrap_or(&word).to_owned());
        if bare.is_some() || !rest.starts_with(' ') {
            return words;
        }
        text = rest;
    }
}

/// One word without its quotes, and the text after it. `None` if there is no word, or its quote is not closed.
fn read_word(text: &str, is_single_quoted: bool) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let tail = &rest[next.len_utf8()..];
        let closer = match next {
            '\'' if !is_single_quoted => '\'',
            '"' if word.is_empty() || word.ends_with('=') => '"',
            ESCAPED_QUOTE => ESCAPED_QUOTE,
            '(' => ')',
            '<' if tail.starts_with('/') => break,
            ' ' | '\n' | '\r' | '`' | '"' | '\'' | ')' | ';' => break,
            _ => {
                word.push(next);
                rest = tail;
                continue;
            }
        };
        let (quoted, after) = tail.split_once(closer).filter(|(quoted, _)| closer != '"' || !quoted.contains('\n'))?;
        word.push_str(quoted);
        rest = after;
    }
    (rest.len() < text.len()).then_some((word, rest))
}

/// One command line for each choice in `complete|fail`. Optional parts in brackets are included.
fn alternatives(program: &str, words: &[String]) -> Vec<Vec<String>> {
    let mut lines = vec![vec![program.to_owned()]];
    for word in words {
        let word = word.trim_start_matches('[').trim_end_matches(']');
        // A format string may append further options to one.
        let word = if word.starts_with("--") { word.split('{').next().unwrap_or(word) } else { word };
        let choices: Vec<&str> = if word.contains(' ') { vec![word] } else { word.split('|').collect() };
        let mut longer = Vec::new();
        for line in &lines {
            longer.extend(choices.iter().map(|choice| [&line[..], &[(*choice).to_owned()]].concat()));
        }
        lines = longer;
    }
    lines
}
