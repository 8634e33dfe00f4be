//! The services that the operator's routes and the metrics use.

use std::sync::Arc;

use crate::{
    actions::Actions,
    audit::AuditLog,
    endpoints::{EndpointSources, Endpoints, Handlers},
    entities::Entities,
    erasure::Erasure,
    events::Events,
    exchange::Exchange,
    inbox::Inboxes,
    jobs::Jobs,
    mask::errors::ErrorMasks,
    monitoring::Monitoring,
    outbox::Outbox,
    outcomes::Outcomes,
    queues::{DeadLetters, Queues, ScheduledMessages},
    record::Records,
    replay::Replays,
    sessions::{SessionDetails, Sessions},
    state::HandlerState,
    storage::Storage,
    workflows::Workflows,
};

/// One service for each resource that operators use. Releases and schedules have their own.
#[derive(Clone)]
pub struct Operations {
    pub actions: Arc<dyn Actions + Send + Sync>,
    pub audit: Arc<dyn AuditLog + Send + Sync>,
    pub dead_letters: Arc<dyn DeadLetters + Send + Sync>,
    pub endpoints: Arc<dyn Endpoints + Send + Sync>,
    pub entities: Arc<dyn Entities + Send + Sync>,
    pub erasure: Arc<dyn Erasure + Send + Sync>,
    pub error_masks: Arc<dyn ErrorMasks + Send + Sync>,
    pub events: Arc<dyn Events + Send + Sync>,
    pub exchange: Arc<dyn Exchange + Send + Sync>,
    pub handlers: Arc<dyn Handlers + Send + Sync>,
    pub inboxes: Arc<dyn Inboxes + Send + Sync>,
    pub jobs: Arc<dyn Jobs + Send + Sync>,
    pub monitoring: Arc<dyn Monitoring + Send + Sync>,
    pub outbox: Arc<dyn Outbox + Send + Sync>,
    pub outcomes: Arc<dyn Outcomes + Send + Sync>,
    pub queues: Arc<dyn Queues + Send + Sync>,
    pub records: Arc<dyn Records + Send + Sync>,
    pub replays: Arc<dyn Replays + Send + Sync>,
    pub scheduled: Arc<dyn ScheduledMessages + Send + Sync>,
    pub session_details: Arc<dyn SessionDetails + Send + Sync>,
    pub sessions: Arc<dyn Sessions + Send + Sync>,
    pub sources: Arc<dyn EndpointSources + Send + Sync>,
    pub state: Arc<dyn HandlerState + Send + Sync>,
    pub storage: Arc<dyn Storage + Send + Sync>,
    pub workflows: Arc<dyn Workflows + Send + Sync>,
}
