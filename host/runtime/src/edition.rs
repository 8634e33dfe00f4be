//! Editions let Sprag change a rule without stopping the programs that rely on the old one.

use std::{fmt, str::FromStr};

use wasm_encoder::{ComponentSection as _, CustomSection};

pub(crate) const SECTION: &str = "sprag:edition";

/// The set of rules that a handler's project has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Edition {
    #[default]
    E2026,
    E2027,
}

impl Edition {
    pub fn year(self) -> u32 {
        match self {
            Self::E2026 => 2026,
            Self::E2027 => 2027,
        }
    }

    /// Marks a finished component. One of the default edition stays as it is.
    pub fn write_into(self, component: &mut Vec<u8>) {
        if self != Self::default() {
            let data = self.to_string().into_bytes();
            CustomSection { name: SECTION.into(), data: data.into() }.append_to_component(component);
        }
    }
}

impl fmt::Display for Edition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.year().fmt(f)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown edition {0:?}; this release of Sprag has the editions \"2026\" and \"2027\"")]
pub struct UnknownEdition(String);

impl FromStr for Edition {
    type Err = UnknownEdition;

    fn from_str(text: &str) -> Result<Self, UnknownEdition> {
        match text {
            "2026" => Ok(Self::E2026),
            "2027" => Ok(Self::E2027),
            _ => Err(UnknownEdition(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_keeps_its_edition_and_an_unknown_one_is_refused() {
        let mut component = wasm_encoder::Component::new().finish();
        assert_eq!(Edition::of(&component), Ok(Edition::E2026));
        Edition::E2027.write_into(&mut component);
        assert_eq!(Edition::of(&component), Ok(Edition::E2027));
        *component.last_mut().unwrap() = b'9';
        assert!(Edition::of(&component).unwrap_err().to_string().contains("unknown edition \"2029\""));
    }
}
