//! The progress reports of a running build.

#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// A step has started. It gets a line of its own.
    Step(&'a str),
    /// A line of output from a tool. Only the latest is shown.
    Detail(&'a str),
    /// The build continues, but the handler may not do what its author expects. Must stay visible.
    Warning(&'a str),
}

/// Receives the reports.
pub type Report<'a> = &'a mut dyn FnMut(Progress<'_>);
