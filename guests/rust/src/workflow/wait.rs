//! Waits for the first of several futures without cancelling the others.

use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::Duration;

use super::wit::Note;
use super::{Context, Error, Sleep};
use crate::Failure;

impl Context {
    /// Polls the futures until one ends, and returns its index and its output. It only borrows them, so it cancels
    /// nothing. Do not poll the one that has ended again.
    ///
    /// ```
    /// # use std::{pin::pin, time::Duration};
    /// # use sprag_handler::workflow::{Context, Error};
    /// # async fn ship(w: Context) -> Result<(), Error> {
    /// let mut shipping = pin!(w.call("shipping", "Ship"));
    /// match w.wait([&mut shipping]).timeout(Duration::from_secs(3600)).await? {
    ///     Some((_, reply)) => reply?,
    ///     None => {
    ///         w.call("mail", "Apologise").await?;
    ///         shipping.await?
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// After the wait, the open operations of the other futures continue, but their code runs only when they are polled
    /// again. If one of those operations fails and its future is dropped, the failure is logged as a warning.
    pub fn wait<'a, F>(&self, futures: impl IntoIterator<Item = &'a mut F>) -> Wait<'a, F>
    where
        F: Future + Unpin + ?Sized,
    {
        Wait { context: self.clone(), futures: futures.into_iter().collect() }
    }
}

/// The future of [`Context::wait`]. Without futures, it fails as `workflow-invalid`.
#[must_use = "a wait starts only when it is awaited"]
pub struct Wait<'a, F: ?Sized> {
    context: Context,
    futures: Vec<&'a mut F>,
}

impl<'a, F: Future + Unpin + ?Sized> Wait<'a, F> {
    /// Waits at most this long, and then returns `None`. The timer is a sleep in the context's scope.
    pub fn timeout(self, duration: Duration) -> WaitTimeout<'a, F> {
        WaitTimeout { timer: Some(self.context.sleep(duration)), wait: self }
    }

    fn poll_futures(&mut self, context: &mut task::Context<'_>) -> Poll<Result<(usize, F::Output), Error>> {
        let scheduler = &self.context.scheduler;
        scheduler.tries().require_outside_step()?;
        for (index, future) in self.futures.iter_mut().enumerate() {
            if let Poll::Ready(output) = scheduler.poll_watched(|| Pin::new(future).poll(context)) {
                scheduler.add_note(self.context.scope, Note::WaitEnded);
                return Poll::Ready(Ok((index, output)));
            }
        }
        Poll::Pending
    }
}

impl<F: Future + Unpin + ?Sized> Future for Wait<'_, F> {
    type Output = Result<(usize, F::Output), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        if self.futures.is_empty() {
            return Poll::Ready(Err(Failure::failed("workflow-invalid", "a wait needs a future or a timeout").into()));
        }
        self.poll_futures(context)
    }
}

/// The future of [`Wait::timeout`].
#[must_use = "a wait starts only when it is awaited"]
pub struct WaitTimeout<'a, F: ?Sized> {
    wait: Wait<'a, F>,
    /// `None` once a future has ended.
    timer: Option<Sleep>,
}

impl<F: ?Sized> WaitTimeout<'_, F> {
    /// `false` shields the timer from cancellation. It does not shield the futures.
    pub fn cancellable(self, cancellable: bool) -> Self {
        Self { timer: self.timer.map(|timer| timer.cancellable(cancellable)), ..self }
    }
}

impl<F: Future + Unpin + ?Sized> Future for WaitTimeout<'_, F> {
    type Output = Result<Option<(usize, F::Output)>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(first) = self.wait.poll_futures(context) {
            self.timer = None;
            return Poll::Ready(first.map(Some));
        }
        let timer = self.timer.as_mut().expect("a wait was polled after it finished");
        let elapsed = ready!(Pin::new(timer).poll(context));
        let Context { scheduler, scope, .. } = &self.wait.context;
        scheduler.add_note(*scope, Note::WaitEnded);
        Poll::Ready(elapsed.map(|()| None))
    }
}
