//! The health checks that other parts of a host contribute.

use std::sync::Arc;

use sprag_api::view;

/// Returns the health checks of a host's other parts.
pub type HealthChecks = Arc<dyn Fn() -> Vec<view::HealthCheck> + Send + Sync>;
