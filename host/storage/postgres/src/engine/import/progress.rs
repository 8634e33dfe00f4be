//! How an import reports its steps.

pub trait ImportProgress {
    /// `rows` is 0 for a step that copies none.
    fn begin(&mut self, step: &str, rows: u64);

    fn advance(&mut self, rows: u64);

    /// The target has as many of the step's rows as the source.
    fn verified(&mut self, step: &str, rows: u64);

    fn warn(&mut self, text: &str);
}
