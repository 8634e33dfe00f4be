//! `per_key` of an endpoint.

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_worker::limits::KeyLimits;

use crate::document::{BAD_VALUE, MISSING, Node};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct PerKeySection {
    /// Property name or JSON path that holds the key. Messages without it share one allowance.
    #[schemars(example = &"$.tenant")]
    from: String,
    /// Maximum runs of one key per second (`/s`), minute (`/m`) or hour (`/h`). Default: no limit.
    #[schemars(example = &"5/s")]
    rate: Option<String>,
    /// Maximum concurrent runs of one key. Default: no limit.
    #[schemars(range(min = 1, max = 4_096), example = 4)]
    concurrency: Option<u32>,
}

impl PerKeySection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> Option<KeyLimits> {
        if self.rate.is_none() && self.concurrency.is_none() {
            node.report(MISSING, "`per_key` limits nothing; add `rate`, `concurrency` or both");
        }
        let rate = self.rate.and_then(|rate| node.get("rate").check(BAD_VALUE, rate.parse()));
        let from = node.get("from").check(BAD_VALUE, self.from.parse())?;
        Some(KeyLimits { from, rate, concurrency: self.concurrency })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::parse::parse;

    fn text(limits: &str) -> String {
        format!("[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = {{ queue = \"q\" }}\n{limits}\n")
    }

    #[test]
    fn limits_are_read() {
        let written = "rate = \"600/min\"\nper_key = { from = \"$.tenant\", rate = \"5/s\", concurrency = 4 }";
        let limits = parse(&text(written), Path::new(".")).unwrap().endpoints.remove(0).limits;
        assert_eq!(limits.rate.unwrap().to_string(), "600/m");
        let per_key = limits.per_key.unwrap();
        assert_eq!((per_key.from.to_string().as_str(), per_key.concurrency), ("$.tenant", Some(4)));
        assert_eq!(per_key.rate.unwrap().to_string(), "5/s");
    }

    #[test]
    fn invalid_limits_are_explained() {
        for (written, problem) in [
            ("rate = 50", "expected a quoted string"),
            ("rate = \"50\"", "is not a rate such as"),
            ("rate = \"50/d\"", "is not a rate such as"),
            ("rate = \"0/s\"", "a whole number from 1"),
            ("rate = \"0.5/s\"", "a whole number from 1"),
            ("per_key = { from = \"tenant\" }", "add `rate`, `concurrency` or both"),
            ("per_key = { concurrency = 2 }", "from"),
            ("per_key = { from = \"$.items[*]\", concurrency = 2 }", "not a JSON path"),
            ("per_key = { from = \"tenant\", concurrency = 0 }", "concurrency"),
            ("per_key = { from = \"tenant\", rate = \"fast\" }", "is not a rate such as"),
        ] {
            let findings = parse(&text(written), Path::new(".")).expect_err(written);
            assert!(findings.iter().any(|finding| finding.text.contains(problem)), "{written}: {findings:?}");
        }
    }
}
