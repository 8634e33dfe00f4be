//! A host's endpoints as releases, applications and operators use them. Start at [`EndpointDirectory`].
//!
//! The directory, the [`AuditWriter`] and the [`MessageMasking`] are immutable and cheap to clone, so each service
//! holds the ones that it needs.
//!
//! `data_mask` masks workflows' data and recordings, and `scan` bounds searches through a remote broker's queues.

mod audit;
mod clock;
mod data_mask;
pub mod dead_letters;
mod directory;
pub mod events;
pub mod journal;
pub mod kept;
mod mask_budget;
mod masking;
pub mod messages;
pub mod recent_erasures;
mod report_mask;
mod scan;
mod stores;
mod workflow_values;

pub use self::{
    audit::AuditWriter,
    clock::EngineClock,
    data_mask::DataMask,
    directory::EndpointDirectory,
    mask_budget::MaskBudget,
    masking::{MessageMasking, caller_of},
    report_mask::ReportMask,
    scan::ScanBudget,
    stores::RecordStores,
};
