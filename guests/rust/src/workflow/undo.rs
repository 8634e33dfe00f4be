//! Steps and calls that declare their undo. The host decides when that runs.

use std::pin::Pin;
use std::task::{self, Poll};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::operations::Handle;
use super::wit::Note;
use super::{Call, Context, Document, Error, Step};
use crate::Failure;

impl<F> Step<F> {
    /// Declares how to reverse the step. Set the other options first.
    ///
    /// If the step succeeds, and a scope around it then ends with an error or the workflow ends as cancelled, the host
    /// runs `undo` as a shielded step, with a key of its own and this step's result. The latest undo runs first.
    ///
    /// Once the step has been tried, it is retried until it has an outcome even if it is cancelled or dropped. It
    /// therefore cannot have [`give_up_after`](Self::give_up_after) or [`max_attempts`](Self::max_attempts).
    ///
    /// ```
    /// # use sprag_handler::{Failure, workflow::{Context, Error}};
    /// # fn book(_key: &str) -> Result<String, Failure> { Ok(String::new()) }
    /// # fn cancel(_booking: &str, _key: &str) -> Result<(), Failure> { Ok(()) }
    /// # async fn travel(w: Context) -> Result<(), Error> {
    /// w.step("hotel", book).undo(|key, booking| cancel(&booking, key)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn undo<T, U>(mut self, undo: U) -> WithUndo<Self, U>
    where
        F: Fn(&str) -> Result<T, Failure>,
        U: Fn(&str, T) -> Result<(), Failure>,
    {
        self.handle.declare_undo();
        WithUndo { operation: self, undo }
    }
}

impl Call {
    /// Declares a step that reverses the call, as [`Step::undo`] does. It gets the reply.
    pub fn undo<U: Fn(&str, Document) -> Result<(), Failure>>(mut self, undo: U) -> WithUndo<Self, U> {
        self.0.declare_undo();
        WithUndo { operation: self, undo }
    }
}

impl Context {
    /// Makes the operations that have succeeded in this scope so far final, so that their undos never run.
    pub fn drop_undos(&self) -> Result<(), Error> {
        self.scheduler.tries().require_outside_step()?;
        self.scheduler.add_note(self.scope, Note::DropUndos);
        Ok(())
    }
}

/// The future of [`Step::undo`] and [`Call::undo`].
#[must_use = "an operation starts only when it is awaited"]
pub struct WithUndo<O, U> {
    operation: O,
    undo: U,
}

// The closure is never pinned.
impl<O: Unpin, U> Unpin for WithUndo<O, U> {}

impl<F, T, U> Future for WithUndo<Step<F>, U>
where
    F: Fn(&str) -> Result<T, Failure>,
    T: Serialize + DeserializeOwned,
    U: Fn(&str, T) -> Result<(), Failure>,
{
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        undo_if_requested(&self.operation.handle, &|key, result| (self.undo)(key, result.json()?));
        Pin::new(&mut self.operation).poll(context)
    }
}

impl<U: Fn(&str, Document) -> Result<(), Failure>> Future for WithUndo<Call, U> {
    type Output = Result<Document, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        undo_if_requested(&self.operation.0, &self.undo);
        Pin::new(&mut self.operation).poll(context)
    }
}

/// The host asks for an undo in the state in which the function has opened its operation, so the future still exists.
fn undo_if_requested(handle: &Handle, undo: &dyn Fn(&str, Document) -> Result<(), Failure>) {
    let tries = handle.scheduler.tries();
    if let Some(id) = handle.id.filter(|id| tries.is_requested(*id))
        && let Some(request) = crate::imports::workflow::get_undo()
    {
        tries.run_if_requested(id, &|key| undo(key, Document(request.value.clone())).map(|()| None));
    }
}
