//! The facts about a PostgreSQL database that drivers need before their first statement.

use serde::Deserialize;

use crate::sql::Rows;

/// A driver's statement that ends with this line only reads the catalogs, and may get a recent result.
const CACHE_DIRECTIVE: &str = "\n--sprag:cache";

/// Its only value is a [`Catalog`] in JSON. The SDKs' test hosts have links to the file.
///
/// The ids of the application's own objects start at 16384. A `BEGIN ATOMIC` function has no source text, so it counts
/// as a setter, unless it belongs to an extension.
pub const QUERY: &str = concat!(include_str!("sql_catalog.sql"), "--sprag:cache");

/// Whether a statement in the text mode is [`QUERY`], or a driver's own catalog query.
pub fn is_catalog_query(text: &str) -> bool {
    text.ends_with(CACHE_DIRECTIVE)
}

/// The fields are those of the contract's `catalog`, and a missing list is empty. The aliases and defaults cover the
/// results in old recordings, whose drivers read the catalog with queries of their own.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Catalog {
    pub version: u32,
    pub default_schema: Option<String>,
    pub hstore: Option<(u32, u32)>,
    #[serde(alias = "hasDeferrable")]
    pub has_deferrable_constraints: bool,
    pub immediate_constraints: Option<String>,
    pub setters: Option<Vec<String>>,
    #[serde(alias = "settingNames")]
    pub setting_names: Option<Vec<String>>,
}

impl Default for Catalog {
    fn default() -> Self {
        Self {
            version: 150_000,
            default_schema: Some("public".to_owned()),
            hstore: None,
            has_deferrable_constraints: false,
            immediate_constraints: None,
            setters: None,
            setting_names: None,
        }
    }
}

impl Catalog {
    /// Reads the result of [`QUERY`]. A replay has no row if its recording lacks the query.
    pub fn from_rows(result: &Rows) -> serde_json::Result<Self> {
        match result.rows.iter().flatten().next().and_then(|value| value.to_literal()) {
            Some(json) => serde_json::from_str(&json),
            None => Ok(Self::default()),
        }
    }
}
