//! What a world without a command around it does not have: handlers to list, and a data folder to copy.

use async_trait::async_trait;
use sprag_api::{Error, Result, view};
use sprag_core::ids::{EndpointName, HandlerName};
use sprag_operations::{Backup, HandlerListing};

pub(crate) struct NoHost;

#[async_trait]
impl Backup for NoHost {
    async fn backup(&self, _: &std::path::Path) -> Result<u64> {
        Err(Error::Unavailable("there is no file".to_owned()))
    }

    async fn take(&self) -> Result<std::fs::File> {
        Err(Error::Unavailable("there is no file".to_owned()))
    }
}

impl HandlerListing for NoHost {
    fn handlers(&self) -> Vec<view::Handler> {
        vec![]
    }

    fn of_endpoint(&self, _: &EndpointName) -> Vec<HandlerName> {
        vec![]
    }

    fn set_retired(&self, name: HandlerName, _: bool) -> Result<()> {
        Err(Error::NotFound(format!("there is no handler {name}")))
    }

    fn reasons(&self, _: &EndpointName) -> Vec<String> {
        vec![]
    }
}
