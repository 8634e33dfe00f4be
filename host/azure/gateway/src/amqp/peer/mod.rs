//! One client connection: joins the AMQP state machine to the engine.
//!
//! A [`Peer`] never waits. It handles protocol events and starts a job for anything that takes time; the job's result
//! comes back as a [`Done`]. Events and jobs all run in the connection's task, which also drives the socket.
//!
//! Each module uses only those on the lines below it:
//!
//! 1. `attach`, `requests` and `settlement` handle frames that add, search or remove links.
//! 2. `links` is the table of links.
//! 3. `receiver` and `sender` run one link each.
//! 4. `connection` is the state that all links share.
//! 5. `jobs`, `idle`, `login` and `replies`.
//!
//! *Invariant:* when a client disconnects, its waits are cancelled without taking a message, and its writes finish. A
//! deletion starts only when all input has been handled, and later input waits until its messages are in the output. So
//! neither a detach nor the end of the client's stream can come between a deletion and its transfer.

mod attach;
mod connection;
mod idle;
mod jobs;
mod links;
mod login;
mod receiver;
mod replies;
mod requests;
mod sender;
mod settlement;

use std::sync::Arc;

use futures_util::FutureExt as _;
use sprag_amqp::connection::{self as protocol, Delivery, Event, LinkKey};
use sprag_embedded::client::Error;
use sprag_intake::Refusal;
use tokio::time::Instant;

use super::{context::Context, failure::Failure};
use connection::Connection;
use jobs::Done;
use links::{Kind, Links};
use receiver::Receiver;
use requests::Requests;

/// Reading pauses while this many bytes of received messages await their commit.
const INPUT_LIMIT: usize = 16 << 20;

pub(super) struct Peer {
    conn: Connection,
    links: Links,
    requests: Requests,
    /// False if the broker is at its connection limit.
    is_admitted: bool,
    /// `Some` while input waits for deletions. It collects the fetches that finish meanwhile, which would start more.
    held_fetches: Option<Vec<Done>>,
}

impl Peer {
    pub(super) fn new(context: Arc<Context>, is_admitted: bool) -> Self {
        Self {
            conn: Connection::new(context),
            links: Links::default(),
            requests: Requests::default(),
            is_admitted,
            held_fetches: None,
        }
    }

    pub(super) fn amqp(&mut self) -> &mut protocol::Connection {
        &mut self.conn.amqp
    }

    /// False while earlier input waits for the engine, or its output waits for the client.
    pub(super) fn wants_input(&self) -> bool {
        let conn = &self.conn;
        let is_closing = conn.is_stopping && conn.amqp.is_open();
        conn.amqp.wants_input() && !is_closing && conn.uncommitted_bytes < INPUT_LIMIT && !conn.is_output_full()
    }

    /// The size of the transfers that the engine has yet to commit.
    pub(super) fn uncommitted_bytes(&self) -> usize {
        self.conn.uncommitted_bytes
    }

    /// Closes the connection, which discards its unfinished messages.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.conn.close(Failure::from(refusal).to_error());
    }

    /// Whether input has to wait, because messages are being deleted for the client.
    pub(super) fn is_deleting(&self) -> bool {
        self.conn.deletions > 0
    }

    /// Starts no deletion until [`Self::resume_fetches`].
    pub(super) fn hold_fetches(&mut self) {
        self.held_fetches.get_or_insert_default();
    }

    /// Handles the events of the input that was waiting, and then the fetches that were held for it.
    pub(super) fn resume_fetches(&mut self) {
        while let Some(event) = self.conn.amqp.poll_event() {
            self.handle_event(event);
        }
        self.held_fetches.take().into_iter().flatten().for_each(|done| self.finish(done));
    }

    /// Handles all pending events and finished jobs.
    pub(super) fn advance(&mut self) {
        let mut has_progressed = true;
        while std::mem::take(&mut has_progressed) {
            while let Some(event) = self.conn.amqp.poll_event() {
                self.handle_event(event);
                has_progressed = true;
            }
            while let Some(Some(done)) = self.next_job().now_or_never() {
                self.finish(done);
                has_progressed = true;
            }
        }
        if self.conn.is_stopping && !self.conn.jobs.has_writes() {
            self.stop_now();
        }
    }

    /// Waits for a job to finish. Returns `None` if there is none. Cancel safe.
    pub(super) async fn next_job(&mut self) -> Option<Done> {
        self.conn.jobs.next().await
    }

    pub(super) fn finish(&mut self, done: Done) {
        let Self { conn, links, .. } = self;
        if let Some(held) = self.held_fetches.as_mut().filter(|_| matches!(done, Done::Fetched { .. })) {
            return held.push(done);
        }
        match done {
            Done::Sent { link, delivery, bytes, result } => {
                conn.uncommitted_bytes -= bytes;
                if let Err(failure) = sender::acknowledge(conn, delivery, result) {
                    links.detach(conn, link, &failure);
                }
            }
            Done::SessionAccepted { link, session } => attach::finish_session(conn, links, link, session),
            Done::Fetched { link, messages, .. } if links.receiver(link).is_some() => {
                links.with_receiver(conn, link, |receiver, conn| receiver.finish_fetch(conn, messages));
            }
            Done::Fetched { consumer, messages, .. } => receiver::release_orphans(conn, consumer, messages),
            Done::Deleted { link, messages } => {
                conn.deletions -= 1;
                links.with_receiver(conn, link, |receiver, conn| receiver.deliver_fetched(conn, messages));
            }
            Done::Settled { delivery, lock, outcome, result } => {
                links.forget_delivery(conn, lock);
                settlement::confirm(conn, delivery, outcome, result);
            }
            Done::Executed { executed, bytes } => {
                conn.uncommitted_bytes -= bytes;
                let (reply_to, outcome) = *executed;
                settlement::end_deliveries(conn, links, &outcome.settled);
                requests::respond(conn, links, &reply_to, &outcome.answer);
            }
            Done::SessionLost { link, session } => {
                links.with_receiver(conn, link, |_, _| Err(Error::SessionLockLost(session).into()));
            }
            Done::Nothing => {}
        }
    }

    /// Resumes the receivers that waited for the output buffer to drain.
    pub(super) fn resume_receivers(&mut self) {
        for link in std::mem::take(&mut self.conn.awaiting_output) {
            self.links.with_receiver(&mut self.conn, link, Receiver::pump);
        }
    }

    /// Starts no new work, and closes the connection once its writes have finished. Returns when to [`Self::stop_now`].
    pub(super) fn stop(&mut self) -> Instant {
        self.conn.is_stopping = true;
        self.links.iter().for_each(|(_, link)| link.cancel_waits());
        Instant::now() + self.conn.context.config.stop_grace
    }

    pub(super) fn stop_now(&mut self) {
        self.conn.close(Failure::stopping());
    }

    /// Removes all links and runs the remaining jobs. Dropping a job's result releases a session that it accepted.
    pub(super) async fn end(mut self) {
        self.remove_links(|_| true);
        self.resume_fetches();
        while let Some(done) = self.next_job().await {
            if let Done::Fetched { consumer, messages, .. } = done {
                receiver::release_orphans(&mut self.conn, consumer, messages);
            }
        }
    }

    /// When to call [`Self::handle_timeout`].
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let conn = &self.conn;
        let token_expiry = conn.permissions.next_end().map(|end| Instant::now() + end.since(sprag_clock::now()));
        let protocol = conn.amqp.poll_timeout().map(Instant::from_std);
        [protocol, token_expiry, conn.idle.next(), self.requests.next_wake_up()].into_iter().flatten().min()
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.conn.amqp.handle_timeout(now.into_std());
        self.requests.wake_client(&mut self.conn, now);
        self.links.detach_unauthorized(&mut self.conn);
        self.links.detach_idle(&mut self.conn, now);
        if let Some(limit) = self.conn.idle.due_connection(now) {
            self.conn.close(idle::connection_error(limit));
        }
    }

    fn handle_event(&mut self, event: Event) {
        let Self { conn, links, .. } = self;
        match event {
            Event::SaslInit { mechanism, response, .. } => {
                login::log_in(&mut conn.amqp, &mut conn.permissions, mechanism.as_str(), response.as_deref());
            }
            Event::SaslResponse { response } => {
                login::log_in(&mut conn.amqp, &mut conn.permissions, "PLAIN", Some(&response));
            }
            Event::Opened { .. } if !self.is_admitted => {
                conn.close(Failure::too_many("the broker has reached its connection limit: close some").to_error());
            }
            Event::Opened { open } => self.requests = Requests::for_client(&open),
            Event::AttachRequested { link, attach } => attach::attach(conn, links, link, &attach),
            Event::Delivery(delivery) => self.handle_transfer(&delivery),
            Event::CreditChanged { link, drain, .. } => match links.kind(link) {
                Some(Kind::Replies(replies)) => replies.handle_credit(&mut conn.amqp, drain),
                _ => links.with_receiver(conn, link, |receiver, conn| receiver.handle_credit(conn, drain)),
            },
            Event::WindowOpened { session } => {
                for link in links.select(|link, _| link.session() == session) {
                    links.with_receiver(conn, link, Receiver::pump);
                }
            }
            Event::Disposition { deliveries, settled, state } => {
                settlement::handle_disposition(conn, links, deliveries, settled, state.as_ref());
            }
            // A withdrawn transfer is committed or will be, and its sender expects no outcome.
            Event::SessionBegun { .. } | Event::Withdrawn { .. } => {}
            Event::Detached { link, .. } => links.remove(conn, link),
            Event::SessionEnded { session, .. } => self.remove_links(|link| link.session() == session),
            Event::Closed { error, .. } => {
                if let Some(error) = error {
                    tracing::debug!(condition = %error.condition, text = ?error.description, "a connection was closed");
                }
                self.remove_links(|_| true);
            }
        }
    }

    fn handle_transfer(&mut self, delivery: &Delivery) {
        let Self { conn, links, requests, .. } = self;
        let link = delivery.link;
        match links.kind(link) {
            Some(Kind::Sender(target)) => {
                if let Err(failure) = sender::send(conn, target.clone(), delivery) {
                    links.detach(conn, link, &failure);
                }
            }
            Some(Kind::Requests) => requests.handle(conn, links, delivery),
            // The link has been removed; other kinds get no transfers.
            _ => {}
        }
    }

    fn remove_links(&mut self, matches: impl Fn(LinkKey) -> bool) {
        for link in self.links.select(|link, _| matches(link)) {
            self.links.remove(&mut self.conn, link);
        }
    }
}
