//! The routes that a crate registers with the server.

use std::sync::Arc;

use axum::{Router, extract::Request};

use crate::{
    gate::{Gate, GateRules, GatedHandler},
    route::{Route, RouteSpec},
};

#[derive(Default)]
pub struct RouteSet {
    pub(crate) api: Vec<BoundRoute>,
    pub(crate) pages: Router,
    pub(crate) webhooks: Router,
}

impl RouteSet {
    /// Adds routes under `/api`, each behind its gate. Their handlers get `service` as their state.
    pub fn with_routes<S: Clone + Send + Sync + 'static>(mut self, service: S, routes: Vec<Route<S>>) -> Self {
        for Route { spec, handler } in routes {
            let service = service.clone();
            let handler = Arc::new(move |request: Request| handler(request, service.clone()));
            self.api.push(BoundRoute { spec, handler });
        }
        self
    }

    /// Adds routes that need no token. Only the main listener serves them, and it checks the host name.
    pub fn with_pages(self, pages: Router) -> Self {
        Self { pages: self.pages.merge(pages), ..self }
    }

    /// Adds routes that authenticate their requests themselves. Both listeners serve them, without any check.
    pub fn with_webhooks(self, webhooks: Router) -> Self {
        Self { webhooks: self.webhooks.merge(webhooks), ..self }
    }

    pub fn merge(mut self, other: Self) -> Self {
        self.api.extend(other.api);
        self.with_pages(other.pages).with_webhooks(other.webhooks)
    }
}

/// A route whose handler has its service.
pub(crate) struct BoundRoute {
    pub spec: RouteSpec,
    handler: GatedHandler,
}

impl BoundRoute {
    pub(crate) fn gate(&self) -> Gate {
        let RouteSpec { role, alternative_role, keys, max_body, is_held, .. } = self.spec;
        Gate::new(Arc::clone(&self.handler), GateRules { role: Some(role), alternative_role, keys, max_body, is_held })
    }
}
