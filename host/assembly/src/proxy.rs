//! Checks the environment's proxy variables.

use sprag_http::proxy::{InvalidVariable, Settings};

use crate::failure::{Exit, Failure};

pub const INVALID: &str = "SPR0109";

/// Returns the warnings about settings that have no effect.
pub fn check() -> Result<Vec<String>, InvalidVariable> {
    let settings = Settings::from_env();
    settings.validate()?;
    Ok(settings.warnings().to_vec())
}

impl From<InvalidVariable> for Failure {
    fn from(invalid: InvalidVariable) -> Self {
        Self::new(Exit::Configuration, invalid.to_string()).code(INVALID).help(format!("sprag explain {INVALID}"))
    }
}
