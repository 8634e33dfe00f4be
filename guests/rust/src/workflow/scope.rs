//! Scopes, which cancel their operations together.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{self, Poll};
use std::time::Duration;

use super::operations::late_option;
use super::scheduler::Scheduler;
use super::wit::{Membership, Note};
use super::{Context, Error};
use crate::outcome::millis;

impl Context {
    /// Runs `body` with the context of a new scope. The scope is cancelled when its body ends, when its
    /// [`timeout`](Scope::timeout) expires, or with the scope around it. Its open and later operations then return
    /// [`Error::Cancelled`]. The future ends once nothing in the scope is open.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use sprag_handler::workflow::{Context, Error};
    /// # async fn fulfil(w: Context) -> Result<(), Error> {
    /// let shipping = w.scope(async |w| {
    ///     w.call("warehouse", "Pick").await?;
    ///     w.call("shipping", "Ship").await
    /// });
    /// match shipping.timeout(Duration::from_secs(3600)).await {
    ///     Err(Error::TimedOut) => w.call("mail", "Apologise").await?,
    ///     result => result?,
    /// };
    /// # Ok(())
    /// # }
    /// ```
    pub fn scope<'a, T: 'a, F>(&self, body: impl FnOnce(Context) -> F + 'a) -> Scope<'a, T>
    where
        F: Future<Output = Result<T, Error>> + 'a,
    {
        let options = Rc::new(Options { timeout: Cell::new(None), is_cancellable: Cell::new(true) });
        let future = Box::pin(run(self.clone(), Rc::clone(&options), body));
        Scope { future, options, is_polled: false, has_late_option: false }
    }
}

/// The future of [`Context::scope`]. Dropping it drops the body, and runs the scope's undos.
#[must_use = "a scope runs only when it is awaited"]
pub struct Scope<'a, T> {
    /// The future reads them at its first poll.
    options: Rc<Options>,
    future: Pin<Box<dyn Future<Output = Result<T, Error>> + 'a>>,
    is_polled: bool,
    has_late_option: bool,
}

struct Options {
    timeout: Cell<Option<u64>>,
    is_cancellable: Cell<bool>,
}

impl<T> Scope<'_, T> {
    /// Cancels the scope after this time. If the body then returns [`Error::Cancelled`], the scope returns
    /// [`Error::TimedOut`]. Any other result of the body is kept.
    pub fn timeout(self, duration: Duration) -> Self {
        self.options.timeout.set(Some(millis(duration)));
        Self { has_late_option: self.is_polled, ..self }
    }

    /// `false` shields the scope's operations from outer cancellations, but not from its own timeout or end.
    pub fn cancellable(self, cancellable: bool) -> Self {
        self.options.is_cancellable.set(cancellable);
        Self { has_late_option: self.is_polled, ..self }
    }
}

impl<T> Future for Scope<'_, T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        if self.has_late_option {
            return Poll::Ready(Err(late_option().into()));
        }
        self.is_polled = true;
        self.future.as_mut().poll(context)
    }
}

async fn run<T, F: Future<Output = Result<T, Error>>>(
    outer: Context,
    options: Rc<Options>,
    body: impl FnOnce(Context) -> F,
) -> Result<T, Error> {
    let scheduler = &*outer.scheduler;
    scheduler.tries().require_outside_step()?;
    let member = scheduler.open_scope(outer.scope, options.is_cancellable.get(), options.timeout.get());
    let _guard = AbandonOnDrop { scheduler, member };
    let result = {
        let mut body = pin!(body(Context { scope: member.id, ..outer.clone() }));
        let mut has_opened = false;
        poll_fn(|context| {
            let last_id = scheduler.last_id();
            let mut poll = || body.as_mut().poll(context);
            let polled = if member.cancellable { poll() } else { scheduler.poll_in(None, poll) };
            if scheduler.last_id() > last_id && !std::mem::replace(&mut has_opened, true) {
                scheduler.add_note(member.id, Note::BodyHasOpened);
            }
            polled
        })
        .await
    };
    if result.as_ref().is_err_and(|error| !matches!(error, Error::Exit(_))) {
        scheduler.add_note(member.id, Note::ScopeFailed);
    }
    scheduler.close_scope(member.id, result.as_ref().is_err_and(Error::is_failure));
    let result = match (poll_fn(|context| scheduler.poll_scope(member.id, context.waker())).await, result) {
        (Err(late_failure), _) => Err(late_failure),
        (Ok(has_timed_out), Err(Error::Cancelled(_))) if has_timed_out => Err(Error::TimedOut),
        (Ok(_), result) => result,
    };
    if let Err(error @ Error::Failure(_)) = &result {
        scheduler.record_scope_failure(member, error);
    }
    result
}

struct AbandonOnDrop<'a> {
    scheduler: &'a Scheduler,
    member: Membership,
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.scheduler.abandon_scope(self.member);
    }
}
