//! `[retention]`: how long event data is kept.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_worker::Keep;

use crate::{document::Node, schema::duration};

#[derive(Deserialize, JsonSchema)]
#[serde(remote = "Keep")]
pub(crate) struct Retention {
    /// Stored messages of resolved events.
    #[schemars(transform = duration("0s", "3650d"), extend("default" = "7d"))]
    bodies: Duration,
    /// Outcomes and history of resolved events.
    #[schemars(transform = duration("1m", "3650d"), extend("default" = "30d"))]
    history: Duration,
    /// Audit log entries.
    #[schemars(transform = duration("1d", "3650d"), extend("default" = "365d"))]
    audit: Duration,
}

pub(crate) fn check_retention(keep: Keep, node: &Node<'_>) -> Keep {
    if keep.bodies > keep.history && node.has("bodies") {
        let text = "`bodies` in [retention] is longer than `history`, but messages are deleted with their events; \
             increase `history`";
        node.reject("bodies", text);
    }
    keep
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use crate::parse::parse;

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
            ("retention.history = '1m'\nendpoint = [{ name = 'e' }]", "could run a message twice"),
            ("[[endpoint]]\nname = 'e'\nstore = 'memory'\ndrop_history_when_full = true", "needs the embedded store"),
        ] {
            let findings = parse(text, Path::new("/base")).expect_err(text);
            assert_eq!(findings.len(), 1, "{findings:?}");
            assert!(format!("{:?}", findings[0]).contains(&said.replace('"', "\\\"")), "{:?}", findings[0]);
        }
    }
}
