//! The parts that accept connections. Their ports are bound before any part starts.

use std::time::Duration;

use sprag_embedded::Engine;
use sprag_server::{HealthSource, Metrics, RouteSet, Server};
use sprag_worker::Stop;

use crate::{
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopPhase, StopStep},
    network::Network,
};

/// How long open connections can delay the exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// AMQP and the administration API.
pub(crate) struct GatewayPart {
    pub network: Network,
    pub engine: Option<Engine>,
}

impl Part for GatewayPart {
    fn health(&self) -> Option<HealthProbe> {
        let checks = self.network.checks();
        Some(Box::new(move || checks.clone()))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let serving = self.network.serve(self.engine.as_ref(), stop);
        Ok(vec![StopStep::infallible(StopPhase::Gateway, serving.ended(CLOSE_TIMEOUT))])
    }
}

pub(crate) struct HttpPart {
    pub server: Server,
    pub routes: RouteSet,
    pub health: HealthSource,
    pub metrics: Metrics,
}

impl Part for HttpPart {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let Self { server, routes, health, metrics } = *self;
        let stop = stop.clone();
        let task = tokio::spawn(server.serve(routes, health, metrics, Box::pin(async move { stop.wait().await })));
        Ok(vec![StopStep::new(StopPhase::HttpServer, async move |_| {
            match tokio::time::timeout(CLOSE_TIMEOUT, task).await {
                Ok(Ok(Err(error))) => Err(Failure::failed(error.to_string())),
                _ => Ok(()),
            }
        })])
    }
}
