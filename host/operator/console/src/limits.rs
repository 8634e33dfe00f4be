//! The size limits of uploads.

/// The largest component that can be uploaded for a replay or a deployment.
pub const MAX_COMPONENT: usize = sprag_core::limits::MAX_COMPONENT_BYTES;
/// The largest total size of the components of one deployment.
pub const MAX_DEPLOYMENT: usize = 512 << 20;
