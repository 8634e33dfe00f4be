//! The roles of tokens.

use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limit::DEFAULT_RATE;

/// A token's permissions. An owner has all of them. Operators and deployers have those of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Views everything except tokens, bodies, header values, state values, handler logs and masked data.
    Reader,
    /// Sends messages, acts on events and endpoints, and views bodies and handler logs.
    Operator,
    /// Deploys, rolls back and promotes handlers, and views shadow reports.
    Deployer,
    /// Manages tokens, purges data, takes backups and views masked data.
    Owner,
    /// Sends to, calls and queries the token's entities and their endpoints, and nothing else.
    App,
    /// Connects a worker to the token's service handler, and nothing else.
    Service,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Deployer => "deployer",
            Self::Owner => "owner",
            Self::App => "app",
            Self::Service => "service",
        }
    }

    /// Whether this role has all permissions of `other`.
    pub fn includes(self, other: Self) -> bool {
        match self {
            Self::Owner => true,
            // Deployed code gets a handler's secrets and unmasked data, which operators cannot see.
            Self::Operator => matches!(other, Self::Reader | Self::Operator | Self::App),
            Self::Deployer => matches!(other, Self::Reader | Self::Deployer),
            Self::Reader | Self::App | Self::Service => other == self,
        }
    }

    /// Whether the routes that need this role are also served by the listener for applications.
    pub(crate) fn is_for_applications(self) -> bool {
        matches!(self, Self::App | Self::Service)
    }

    /// Requests per second of a token that has no rate of its own. `None` is unlimited.
    pub fn default_rate(self) -> Option<NonZeroU32> {
        (!self.is_for_applications()).then_some(DEFAULT_RATE)
    }
}
