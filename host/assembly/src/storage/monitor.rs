//! Samples the engine's size, and reports the forecast as a health check and as metrics.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_api::{shared::SharedState, view::HealthCheck};
use sprag_config::Config;
use sprag_core::ids::EndpointName;
use sprag_worker::{Stop, Wait};
use tokio::time::Instant;

use super::{
    dropping,
    forecast::{DAY, Forecast, Limit, Sample},
    limits,
};
use crate::{
    engine::HostEngine,
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopStep},
};

const REFRESH: Duration = Duration::from_secs(60);
/// The engine stores the samples, so that all hosts share them and they outlast a restart.
const SAVE_EVERY: Duration = Duration::from_secs(300);

type MeasureError = Box<dyn Error + Send + Sync>;

pub(crate) struct StorageMonitor {
    engine: HostEngine,
    history: Duration,
    max_size: u64,
    /// The endpoints whose history may be dropped.
    droppable: Vec<EndpointName>,
    dropped_events: AtomicU64,
    forecast: Mutex<Forecast>,
}

impl StorageMonitor {
    pub(crate) fn new(config: &Config, engine: HostEngine) -> Arc<Self> {
        let droppable = config.endpoints.iter().filter(|endpoint| endpoint.drop_history_when_full);
        Arc::new(Self {
            engine,
            history: config.keep.history,
            max_size: config.host.max_size,
            droppable: droppable.map(|endpoint| endpoint.name.clone()).collect(),
            dropped_events: AtomicU64::new(0),
            forecast: Mutex::new(Forecast { text: "not measured yet".to_owned(), ..Forecast::default() }),
        })
    }

    pub(crate) fn metrics(&self) -> sprag_telemetry::Storage {
        let Forecast { bytes_per_second, full_in, .. } = *self.forecast.lock();
        sprag_telemetry::Storage { bytes_per_second, full_in, dropped_events: self.dropped_events.load(Relaxed) }
    }

    fn check(&self) -> HealthCheck {
        let forecast = self.forecast.lock();
        let reason = Some(forecast.text.clone());
        HealthCheck { name: "storage forecast".to_owned(), ok: !forecast.is_urgent(), needed: false, reason }
    }

    async fn keep_forecasting(self: Arc<Self>, stop: Stop) {
        let started = Instant::now();
        loop {
            // The first measurement is not saved, because a starting host may still be storing its components.
            let forecast = self.refresh(started.elapsed() >= REFRESH).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot forecast storage; retrying in a minute");
                Forecast { text: "the last measurement failed; see the log".to_owned(), ..Forecast::default() }
            });
            *self.forecast.lock() = forecast;
            if stop.pause(REFRESH).await == Wait::Stopped {
                return;
            }
        }
    }

    async fn refresh(&self, may_save: bool) -> Result<Forecast, MeasureError> {
        // `sprag move` copies the key, and the two engines' sizes cannot be compared.
        let key =
            if self.engine.embedded().is_some() { "storage-samples/embedded" } else { "storage-samples/postgres" };
        let state = SharedState::new(self.engine.store());
        let (samples, version) = state.get::<Vec<Sample>>(key).await?;
        let mut samples = samples.unwrap_or_default();
        let (now, limit) = self.measure().await?;
        samples.retain(|sample| (now.at.before(DAY)..=now.at).contains(&sample.at));
        let forecast = Forecast::new(&samples, now, self.history, limit);
        if may_save && samples.last().is_none_or(|last| now.at.since(last.at) >= SAVE_EVERY) {
            samples.push(now);
            // After a conflict, the other host's sample serves instead.
            state.compare_and_set(key, version, &samples, Some(DAY)).await?;
        }
        Ok(forecast)
    }

    async fn measure(&self) -> Result<(Sample, Limit), MeasureError> {
        let at = self.engine.store().now().await?;
        match &self.engine {
            HostEngine::Postgres(engine, _) => {
                let bytes = engine.table_bytes().await?;
                Ok((Sample { at, bytes, oldest: engine.oldest_completed().await? }, Limit::Unknown))
            }
            HostEngine::Embedded(engine) => {
                let stats = engine.stats();
                let largest_file = stats.file_bytes.saturating_add(limits::free_disk_space(engine)?);
                let limit = if largest_file < self.max_size {
                    Limit::Disk(largest_file)
                } else if self.droppable.is_empty() {
                    Limit::MaxSize(self.max_size)
                } else {
                    Limit::Dropping(self.max_size)
                };
                let bytes = stats.used_bytes.unwrap_or(stats.file_bytes);
                Ok((Sample { at, bytes, oldest: engine.oldest_completed()? }, limit))
            }
        }
    }

    async fn keep_room(self: Arc<Self>, stop: Stop) {
        if let Some(engine) = self.engine.embedded()
            && !self.droppable.is_empty()
        {
            dropping::keep_room(engine, &self.droppable, self.max_size, &self.dropped_events, &stop).await;
        }
    }
}

impl Part for Arc<StorageMonitor> {
    fn health(&self) -> Option<HealthProbe> {
        let monitor = Arc::clone(self);
        Some(Box::new(move || vec![monitor.check()]))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        tokio::spawn(Arc::clone(&self).keep_forecasting(stop.clone()));
        tokio::spawn(self.keep_room(stop.clone()));
        Ok(Vec::new())
    }
}
