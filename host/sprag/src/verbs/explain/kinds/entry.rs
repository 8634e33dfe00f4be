//! The entries of the catalogue.

pub(crate) struct Kind {
    /// The stored value.
    pub name: &'static str,
    /// Its first sentence is the summary in listings.
    pub meaning: &'static str,
    pub advice: &'static str,
}

pub(crate) struct Group {
    pub title: &'static str,
    /// The page about these kinds, relative to `docs`.
    pub page: &'static str,
    pub kinds: &'static [Kind],
}

impl Kind {
    pub(crate) fn summary(&self) -> &'static str {
        self.meaning.split_once(". ").map_or(self.meaning, |(first, _)| first).trim_end_matches('.')
    }
}
