//! `sprag explain`: the pages of `docs/errors`, compiled in, and the catalogue of failure kinds.

#[cfg(test)]
mod coverage;
mod kinds;
#[cfg(test)]
mod reference;

use sprag_assembly::failure::{Exit, Failure, Outcome};
use sprag_config::nearest;

use crate::{args::ExplainArgs, output};

macro_rules! pages {
    ($($code:literal),* $(,)?) => {
        /// Every code with its page, in order.
        pub(crate) const PAGES: &[(&str, &str)] = &[$(($code, include_str!(concat!("../../../../docs/errors/", $code, ".md")))),*];
    };
}

pages!(
    "SPR0101", "SPR0102", "SPR0103", "SPR0104", "SPR0105", "SPR0106", "SPR0107", "SPR0108", "SPR0109", "SPR0201",
    "SPR0202", "SPR0203", "SPR0204", "SPR0205", "SPR0206", "SPR0210", "SPR0211", "SPR0212", "SPR0213", "SPR0214",
    "SPR0215", "SPR0216", "SPR0217", "SPR0218", "SPR0219", "SPR0230", "SPR0231", "SPR0232", "SPR0245", "SPR0299",
    "SPR0301", "SPR0302", "SPR0303", "SPR0401", "SPR0402", "SPR0403", "SPR0404", "SPR0405", "SPR0406", "SPR0407",
    "SPR0408", "SPR0409", "SPR0410", "SPR0420", "SPR0501", "SPR0502", "SPR0503", "SPR0504", "SPR0505", "SPR0506",
    "SPR0507", "SPR0508", "SPR0509", "SPR0510", "SPR0540", "SPR0701", "SPR0711",
);

pub(crate) fn explain(args: &ExplainArgs) -> Outcome {
    match &args.code {
        Some(query) => output::line(&describe(query)?)?,
        None => output::line(&listing().join("\n"))?,
    }
    Ok(Exit::Done)
}

fn listing() -> Vec<String> {
    let codes = PAGES.iter().map(|(code, page)| format!("{code}  {}", title(page)));
    codes.chain(kinds::all().map(|kind| format!("{}  {}", kind.name, kind.summary()))).collect()
}

fn describe(query: &str) -> Result<String, Failure> {
    let query = query.trim_matches(['[', ']']);
    let code = query.to_ascii_uppercase();
    if let Some((_, page)) = PAGES.iter().find(|(known, _)| *known == code) {
        return Ok(page.trim_end().to_owned());
    }
    if let Some(entry) = kinds::describe(query) {
        return Ok(entry);
    }
    let names = PAGES.iter().map(|(code, _)| *code).chain(kinds::all().map(|kind| kind.name));
    let near = nearest(query, names).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
    if code.starts_with("SPR") {
        return Err(Failure::usage(format!("there is no code {code}{near}")).help("`sprag explain` lists them"));
    }
    Err(Failure::usage(format!("there is no code or failure kind {query}{near}"))
        .help("`sprag explain` lists Sprag's own; for a kind that a handler chose, see that handler's source"))
}

fn title(page: &str) -> &str {
    let first = page.lines().next().unwrap_or_default();
    first.split_once(": ").map_or(first, |(_, title)| title)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    /// Every code that the program's sources mention has a page, and every page begins with its code.
    #[test]
    fn every_code_has_a_page() {
        let mut codes = BTreeSet::new();
        find(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &mut codes);
        for code in &codes {
            assert!(PAGES.iter().any(|(known, _)| known == code), "{code} has no page in docs/errors");
        }
        for (code, page) in PAGES {
            assert!(page.starts_with(&format!("# {code}: ")), "{code}");
            assert!(page.lines().count() > 3, "{code}: a title is no explanation");
        }
    }

    fn find(folder: &Path, codes: &mut BTreeSet<String>) {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                find(&path, codes);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a source");
                for (at, _) in text.match_indices("\"SPR") {
                    let code = &text[at + 1..(at + 8).min(text.len())];
                    if code.len() == 7 && code[3..].bytes().all(|byte| byte.is_ascii_digit()) {
                        codes.insert(code.to_owned());
                    }
                }
            }
        }
    }
}
