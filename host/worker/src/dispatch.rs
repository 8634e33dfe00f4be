//! Claims work for an endpoint while it may, and starts a task for each claim.

use std::{future::ready, pin::pin, sync::Arc, time::Duration};

use sprag_clock::Backoff;
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::Instant,
};
use tracing::{error, info, warn};

use crate::{
    admission::slots::{Offer, Slots},
    endpoint::Endpoint,
    intake::Pass,
    observer, session,
};

const CLAIM_WAIT: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Claims until the host stops, then waits for the claims in progress.
pub(crate) async fn serve(endpoint: Arc<Endpoint>) {
    let Endpoint { config, stop, .. } = &*endpoint;
    let mut slots = Slots::new(&endpoint);
    let mut tasks = JoinSet::new();
    // It outlasts the stop signal, because running handlers need their leases renewed.
    let maintenance: JoinSet<()> = config.limiter.iter().map(|limiter| Arc::clone(limiter).maintain()).collect();
    let mut changes = endpoint.handlers.changes();
    let mut backoff = Backoff::new(config.back_off, MAX_BACKOFF);
    let mut has_served = false;
    loop {
        std::iter::from_fn(|| tasks.try_join_next()).for_each(report);
        if slots.take_revocation() {
            endpoint.capacity.load.set_idle(false);
            config.engine.suspend().await;
        }
        tokio::select! {
            () = slots.wait_for_any() => {}
            () = stop.wait() => break,
        }
        let pass = {
            let mut admitted = pin!(admit(&endpoint, &mut changes, has_served));
            tokio::select! {
                biased;
                pass = &mut admitted => pass,
                () = ready(()) => {
                    *endpoint.capacity.load.constraint.lock() = None;
                    endpoint.capacity.load.set_idle(false);
                    config.engine.suspend().await;
                    admitted.await
                }
            }
        };
        let Some(pass) = pass.map(Arc::new) else { break };
        has_served = true;
        let Some(offer) = slots.offer() else { continue };
        let (claiming, enough) = match offer {
            Offer::Any(_) if pass.is_probe() => (config.engine.claim(1, CLAIM_WAIT), usize::MAX),
            Offer::Any(free) => (config.engine.claim(free, CLAIM_WAIT), free),
            Offer::Callers(free) => (config.engine.claim_awaited(if pass.is_probe() { 1 } else { free }), 0),
        };
        endpoint.capacity.load.set_idle(matches!(offer, Offer::Any(_)));
        let began = Instant::now();
        let claimed = tokio::select! {
            biased;
            () = endpoint.gate.closing.notified() => continue,
            claimed = claiming => claimed,
            // The engine can ask for more as soon as another slot is free.
            () = slots.wait_for_change(enough) => continue,
            () = config.intake.left(&pass) => continue,
            () = stop.wait() => break,
            _ = changes.changed() => continue,
        };
        endpoint.capacity.load.set_idle(claimed.as_ref().is_ok_and(Vec::is_empty));
        match claimed {
            Ok(claims) => {
                backoff.reset();
                let mut received = vec![];
                for claim in claims {
                    // A large message is fetched by its task, which renews the lock while it waits for room.
                    let fetches_now = claim.session().is_none() && !crate::admission::budget::applies(config);
                    let message = if fetches_now { claim.fetch(1).await } else { Ok(vec![]) };
                    received.extend(message.iter().flatten().cloned());
                    let slot = slots.take(offer).await;
                    let counted = endpoint.capacity.count_claim();
                    // Boxed, because each wrapper would otherwise copy this large future.
                    let holding =
                        Box::pin(session::hold(Arc::clone(&endpoint), claim, message, Arc::clone(&pass), slot));
                    tasks.spawn(endpoint.capacity.load.waiting.track(async move {
                        holding.await;
                        drop(counted);
                    }));
                }
                if !received.is_empty() {
                    observer::fetched(&endpoint, &received, began.elapsed());
                }
            }
            Err(error) => {
                endpoint.counters.progress.record_error(&error);
                config.intake.source_error.notify_one();
                let delay = backoff.next_delay();
                warn!(endpoint = %config.name, source = %config.source, %error, again_in = ?delay, "cannot receive from the source; retrying");
                drop(pass);
                config.engine.suspend().await;
                endpoint.pause(delay).await;
            }
        }
    }
    config.engine.suspend().await;
    while let Some(ended) = tasks.join_next().await {
        report(ended);
    }
    drop(maintenance);
    if let Some(limiter) = &config.limiter {
        limiter.close().await;
    }
}

/// Waits for the handlers, the store and the intake. `None` when the host stops.
async fn admit(endpoint: &Endpoint, changes: &mut watch::Receiver<u64>, has_served: bool) -> Option<Pass> {
    let Endpoint { config, stop, handlers, gate, .. } = endpoint;
    changes.mark_unchanged();
    if !handlers.is_ready(&config.name) {
        if has_served {
            warn!(endpoint = %config.name, "message processing is paused until all handlers are loaded");
        }
        while !handlers.is_ready(&config.name) {
            tokio::select! {
                changed = changes.changed() => changed.ok()?,
                () = stop.wait() => return None,
            }
        }
        if has_served {
            info!(endpoint = %config.name, "all handlers are loaded; message processing resumes");
        }
    }
    if !gate.until_open(endpoint).await {
        return None;
    }
    config.intake.until_admitted(stop.0.clone()).await
}

fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        error!(%error, "a worker task panicked; its messages are redelivered when their locks expire");
    }
}
