//! Whether the host can do its work, for those who ask without a token: as often as they like, and no more than one look a second comes of it. As long as
//! the host is not ready it is ten, because somebody waits for it.

use std::time::Duration;

use sprag_api::view::Health;
use tokio::{sync::Mutex, time::Instant};

/// How long an answer is everybody's: that the host is ready, ...
const READY_LASTS: Duration = Duration::from_secs(1);
/// ... and that it is not.
const UNREADY_LASTS: Duration = Duration::from_millis(100);

/// The last look, and when it ended.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, Health)>>);

impl Readiness {
    /// Who comes while another one looks waits for that answer.
    pub(crate) async fn look(&self, look: impl Future<Output = Health>) -> Health {
        let mut last = self.0.lock().await;
        if let Some((at, health)) = &*last
            && at.elapsed() < if health.ready { READY_LASTS } else { UNREADY_LASTS }
        {
            return health.clone();
        }
        let health = look.await;
        *last = Some((Instant::now(), health.clone()));
        health
    }
}

/// Removes what a caller without a token must not see. Errors can quote messages. Session ids are shown only by a host
/// that no other machine can reach; the checks still name the endpoint and the cause.
pub(crate) fn redact(mut health: Health, is_loopback_only: bool) -> Health {
    for stall in &mut health.stalls {
        stall.error = None;
        stall.session.take_if(|_| !is_loopback_only);
    }
    health
}

#[cfg(test)]
mod tests {
    use sprag_api::view::HealthCheck;

    use super::*;

    fn health(ok: bool) -> Health {
        Health::of(vec![HealthCheck { name: "endpoint shop".to_owned(), ok, needed: true, reason: None }])
    }

    /// A host that has just started is waited for: the first look, which was too early, must not keep it waiting for a second.
    #[tokio::test(start_paused = true)]
    async fn that_a_host_is_not_ready_is_soon_asked_again() {
        let readiness = Readiness::default();
        assert!(!readiness.look(async { health(false) }).await.ready);
        assert!(!readiness.look(async { unreachable!("it was just looked at") }).await.ready);
        tokio::time::advance(UNREADY_LASTS).await;
        assert!(readiness.look(async { health(true) }).await.ready);
        tokio::time::advance(UNREADY_LASTS).await;
        assert!(readiness.look(async { unreachable!("it is ready, and lasts") }).await.ready);
        tokio::time::advance(READY_LASTS).await;
        assert!(!readiness.look(async { health(false) }).await.ready);
    }
}
