//! What is kept of events, for how long, and what operators do not see of their messages.

use sprag_core::operations::mask::Masks;
use sprag_worker::Keep;

use super::{
    keys::{Key, Kind, Section, key, optional},
    parse::DECLARED,
    read::{self, Table},
};

pub(crate) static RETENTION: Section = Section {
    doc: "Retention of event data. Each inbox has its own `retention`.",
    keys: &[
        key("bodies", Kind::Duration("0s", "3650d"), "\"7d\"", "Stored messages of resolved events."),
        key("history", Kind::Duration("1h", "3650d"), "\"30d\"", "Outcomes and history of resolved events."),
        key("audit", Kind::Duration("1d", "3650d"), "\"365d\"", "Audit log entries."),
    ],
    later: &[],
};

pub(super) const KEEP_BODIES: Key = key(
    "keep_bodies",
    Kind::Bool,
    "false",
    "Also store completed events' messages for `retention.bodies`, so that they can be viewed, exported \
             and run again.",
);

pub(super) const MASK: Key = optional(
    "mask",
    Kind::Texts,
    "[\"$.card.number\", \"$.items[*].price\"]",
    "JSON paths to hide from operators, case-insensitive. If set, non-JSON bodies are hidden entirely. \
             Handlers are not affected. Default: none.",
);

pub(super) fn read_retention(table: &Table<'_, '_>) -> Keep {
    let time = |name: &str| table.duration(name).expect(DECLARED);
    let keep = Keep { bodies: time("bodies"), history: time("history"), audit: time("audit") };
    if keep.bodies > keep.history && table.has("bodies") {
        let text = "`bodies` in [retention] is longer than `history`, but messages are deleted with their events; \
             increase `history`";
        table.source.found(table.span_of("bodies"), read::BAD_VALUE, text);
    }
    keep
}

/// The paths of `mask` in [host].
pub(super) fn read_masks(table: &Table<'_, '_>) -> Masks {
    let paths = table.texts("mask").unwrap_or_default();
    for (path, span) in &paths {
        if let Err(error) = Masks::new([path.as_str()]) {
            table.source.found(Some(span.clone()), read::BAD_VALUE, format!("`mask` in [host]: {error}"));
        }
    }
    // What is wrong has been found; the configuration is not used then.
    Masks::new(paths.iter().map(|(path, _)| path.as_str())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use crate::config::parse::parse;

    #[test]
    fn what_is_kept_and_hidden() {
        const DAY: Duration = Duration::from_secs(86_400);
        let config = parse("", Path::new("/base")).expect("defaults");
        assert_eq!((config.keep.bodies, config.keep.history, config.keep.audit), (7 * DAY, 30 * DAY, 365 * DAY));
        assert!(config.host.masks.is_empty());
        let text = "[host]\nmask = [\"$.card\"]\n[retention]\nbodies = \"0s\"\naudit = \"2d\"\n";
        let config = parse(text, Path::new("/base")).expect("they are taken");
        assert_eq!((config.keep.bodies, config.keep.history, config.keep.audit), (Duration::ZERO, 30 * DAY, 2 * DAY));
        assert!(!config.host.masks.is_empty());
        for (text, said) in [
            ("[host]\nmask = [\"$.a\", \"card\"]\n", "\"card\" is not a JSON path such as"),
            ("[retention]\nbodies = \"60d\"\n", "longer than `history`"),
        ] {
            let findings = parse(text, Path::new("/base")).expect_err(text);
            assert_eq!(findings.len(), 1, "{findings:?}");
            assert!(format!("{:?}", findings[0]).contains(&said.replace('"', "\\\"")), "{:?}", findings[0]);
        }
    }
}
