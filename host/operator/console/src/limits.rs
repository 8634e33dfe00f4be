//! The size limits of uploads.

/// The largest component that can be uploaded for a replay or a deployment.
pub const MAX_COMPONENT: usize = 256 << 20;
/// The largest total size of the components of one deployment.
pub const MAX_DEPLOYMENT: usize = 512 << 20;
