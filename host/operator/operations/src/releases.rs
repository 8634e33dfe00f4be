//! Passes requests about handler versions to the host's [`ReleaseService`].

use async_trait::async_trait;
use sprag_api::{
    Caller, Error, Result,
    releases::{Component, Deploy, HandlerHistory, Promote, Released, Releases, Rollback, ShadowReport},
};
use sprag_core::ids::HandlerName;
use sprag_releases::ReleaseService;

use crate::Host;

impl Host {
    pub fn with_releases(self, releases: ReleaseService) -> Self {
        Self { releases: Some(releases), ..self }
    }

    fn releases(&self) -> Result<&ReleaseService> {
        self.releases.as_ref().ok_or_else(|| Error::Unavailable("this host does not store handler versions".to_owned()))
    }
}

#[async_trait]
impl Releases for Host {
    async fn deploy(&self, components: Vec<Component>, request: Deploy, caller: &Caller) -> Result<Released> {
        self.releases()?.deploy(components, request, caller).await
    }

    async fn rollback(&self, name: &HandlerName, request: Rollback, caller: &Caller) -> Result<Released> {
        self.releases()?.rollback(name, request, caller).await
    }

    async fn promote(&self, name: &HandlerName, request: Promote, caller: &Caller) -> Result<Released> {
        self.releases()?.promote(name, request, caller).await
    }

    async fn handler_history(&self, name: &HandlerName) -> Result<HandlerHistory> {
        self.releases()?.handler_history(name).await
    }

    async fn shadow_report(&self, name: &HandlerName) -> Result<ShadowReport> {
        self.releases()?.shadow_report(name).await
    }
}
