//! Requests that a handler makes over HTTP, to the hosts that it is granted.
//!
//! A request ends with its run at the latest. Its connection outlives the run only if it has returned to the [`pool`].
//! Requests bypass the commit: a run that fails or is repeated does not undo them.
//!
//! Both `wasi:http` and the contract's own interface ([`import`]) lead to [`Calls::dispatch`]; start reading there.
//! [`grant`] says what is allowed.

mod address;
mod capture;
mod client;
mod coding;
mod connection;
mod convert;
mod decompress;
mod exchanges;
mod fetch;
mod gate;
mod grant;
mod hops;
mod import;
mod length;
mod linker;
mod metered;
mod outbound;
mod pending;
mod pool;
mod refusal;
mod repeat;
mod simulated;
mod stub;
mod timer;
mod upload;

use std::{
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Method, Request, Response, Uri,
    body::{Body, Frame, Incoming, SizeHint},
    header::{HOST, HeaderName, HeaderValue, USER_AGENT},
};
use sprag_core::{outcome::kind, run::End};
use sprag_http::connect::{Fault, Place, Wire};
use tokio::sync::watch;
use wasmtime_wasi::runtime::spawn;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpCtx, WasiHttpHooks};

use self::{
    address::{Shown, place},
    capture::Traffic,
    client::Client,
    connection::Connection,
    convert::MAX_FIELDS,
    exchanges::Exchanges,
    grant::{Access, Refusal, Wanted},
    metered::{Metered, max_kept_responses},
    pending::{Answered, PendingResponse, Worker},
    pool::{Lease, Origin},
    refusal::Refuser,
    timer::{Expired, Timer},
    upload::Upload,
};
pub use self::{gate::RequestGate, grant::HttpGrant, simulated::SimulatedHttp};
pub(crate) use self::{linker::add_to_linker, outbound::Outbound};
use crate::{
    environment::Environment,
    input::{RunInput, Trace},
    log::{Level, Sink},
    memo::Memo,
    recording::{HttpCall, HttpRefusal, recorder::Budget},
    refusals::{self, Refusals},
    run_clock::RunClock,
    shared::Shared,
};

/// What the host holds of one outgoing body of `wasi:http`. A guest may have thousands (A67).
const PIECE: usize = 16 << 10;

/// Some servers, such as GitHub's API, refuse requests without a user agent.
const DEFAULT_USER_AGENT: &str = concat!("sprag/", env!("CARGO_PKG_VERSION"));

/// The side of one instance.
pub(crate) struct Http {
    ctx: WasiHttpCtx,
    calls: Calls,
}

pub(crate) struct Calls {
    shared: Arc<Shared>,
    sink: Arc<Sink>,
    refusals: Arc<Refusals>,
    /// None: there is no run (the handler is described), so nothing leaves.
    run: Option<Run>,
    /// `None` if recording is off.
    traffic: Option<Traffic>,
}

/// What the requests of one run share. Dropping it ends them.
struct Run {
    trace: Option<Trace>,
    clock: Arc<RunClock>,
    /// Requests that it may still make. They bound its connections, too.
    left: u32,
    over: watch::Sender<()>,
    /// The first [`FailureCause`].
    failure_cause: Arc<OnceLock<String>>,
    gate: Option<Arc<RequestGate>>,
    stub: Option<Arc<dyn Environment>>,
    exchanges: Exchanges,
    hops: hops::Hops,
    upload: Upload,
    memo: Option<Arc<Memo>>,
}

impl Http {
    pub(crate) fn new(shared: Arc<Shared>, sink: Arc<Sink>, refusals: Arc<Refusals>) -> Self {
        let mut ctx = WasiHttpCtx::new();
        ctx.set_field_size_limit(MAX_FIELDS);
        Self { ctx, calls: Calls { shared, sink, refusals, run: None, traffic: None } }
    }

    pub(crate) fn begin(&mut self, input: &RunInput, clock: &Arc<RunClock>) {
        let limits = &self.calls.shared.config.limits;
        let memos = input.memos.as_ref().filter(|_| input.environment.is_none() && !input.is_speculative());
        self.calls.run = Some(Run {
            trace: input.trace.clone().or_else(|| input.message.trace()),
            clock: Arc::clone(clock),
            left: limits.http_requests,
            over: watch::Sender::new(()),
            failure_cause: Arc::default(),
            gate: input.request_gate.clone(),
            stub: input.environment.clone().filter(|environment| !environment.uses_network()),
            exchanges: Exchanges::default(),
            hops: hops::Hops::new(),
            upload: Upload::new(limits.memory),
            memo: memos.map(|memos| memos.begin((input.id_seed.clone(), input.attempt), max_kept_responses(limits))),
        });
        let is_recorded = limits.recording > 0 || input.environment.is_some();
        self.calls.traffic = is_recorded.then(|| Traffic::new(Budget::new(limits, input), limits.http_bytes));
    }

    pub(crate) fn memo(&self) -> Option<&Memo> {
        self.calls.run.as_ref()?.memo.as_deref()
    }

    /// The calls of the run that has ended, and whether a body was too large to record.
    pub(crate) fn take_calls(&mut self) -> (Vec<HttpCall>, bool) {
        self.calls.traffic.take().map(Traffic::finish).unwrap_or_default()
    }

    /// Ends the requests in flight and closes their connections, even if the instance is kept.
    pub(crate) fn end(&mut self) -> Option<FailureCause> {
        self.calls.run.take()?.failure_cause.get().cloned().map(FailureCause)
    }
}

/// `wasi:http` has no error code for a proxy or the run's time limit, so the handler's own error blames the destination.
pub(crate) struct FailureCause(String);

impl FailureCause {
    /// Adds the cause to the error of a run that failed.
    pub(crate) fn explain(&self, end: &mut End) {
        let text = match end {
            End::Transient { text, .. } | End::DeadLetter { text, .. } => text,
            End::Failed { failure, .. } => &mut failure.text,
            End::Done | End::Discard { .. } | End::Handoff { .. } => return,
        };
        *text = format!("{} ({})", text.trim_end(), self.0);
    }
}

impl WasiHttpHooks for Calls {
    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _: Worker,
    ) -> PendingResponse {
        match self.dispatch(request, options.unwrap_or_default()) {
            Ok(pending) => pending,
            Err(error) => Box::new(async { Err(error) }),
        }
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        PIECE
    }
}

impl Calls {
    /// Checks and counts a request. Polling the result sends and records it.
    fn dispatch(&mut self, mut request: Request<WasiBody>, options: RequestOptions) -> Result<PendingResponse, Error> {
        let call = self.admit(&mut request)?;
        let memo = self.run.as_ref().and_then(|run| run.memo.clone());
        let clock = Arc::clone(&call.clock);
        let refuser = Arc::clone(&call.refuser);
        let compared = memo.clone();
        let send = move |request| {
            if compared.is_some_and(|memo| memo.take_difference()) {
                let text = format!(
                    "the run is repeated after a conflict, and sends a request to {} that differs from its earlier \
                     ones; derive idempotency keys from the message, and not from generated ids",
                    Shown(&call.to)
                );
                call.sink.line(Level::Warn, &text);
            }
            call.carry_out(request, options)
        };
        let Some(traffic) = &mut self.traffic else {
            return Ok(Box::new(repeat::send_once(memo, clock, Some(refuser), request, send)));
        };
        let (request, capture) = traffic.request(request, Arc::clone(&refuser.cause));
        let pending = Box::pin(repeat::send_once(memo, clock, Some(refuser), request, send));
        Ok(Box::new(async move {
            let (response, worker) = pending.await.inspect_err(|error| capture.error(error))?;
            Ok((capture.response(response), worker))
        }))
    }

    fn check_grants(&self, to: &Place) -> Result<Access, Error> {
        let Shared { name, config, http, .. } = &*self.shared;
        let reason = match http.as_ref().map(|http| http.allowed.check(to)) {
            Some(Ok(access)) => return Ok(access),
            // A third party may have chosen the URL, so the log does not suggest a grant for it.
            Some(Err(Refusal::NotPublic)) => "its host is not public".to_owned(),
            Some(Err(Refusal::PublicPort)) => {
                format!("to allow this port on public hosts, grant \"http:*:{}\"", to.port)
            }
            Some(Err(Refusal::NotGranted)) | None => {
                let wanted = Wanted(to).to_string();
                let grant = config.grant_with(&wanted);
                let text = format!("a request to {} was refused; to allow it: [handler.{name}] {grant}", Shown(to));
                self.refusals.add(refusals::Refusal { kind: kind::HTTP_DENIED, name: wanted, text });
                return Err(Error::HttpRequestDenied);
            }
        };
        self.sink.line(Level::Warn, &format!("a request to {} was refused; {reason}", Shown(to)));
        Err(Error::DestinationIpProhibited)
    }

    fn admit(&mut self, request: &mut Request<WasiBody>) -> Result<Call, Error> {
        let to = place(request.uri()).ok_or(Error::HttpRequestUriInvalid)?;
        // It asks for a way to somewhere else.
        if request.method() == Method::CONNECT {
            return Err(Error::HttpRequestMethodInvalid);
        }
        let access = self.check_grants(&to)?;
        let Some(run) = &mut self.run else {
            self.sink.line(Level::Warn, "a request was refused: `describe` cannot make HTTP requests");
            return Err(Error::HttpRequestDenied);
        };
        let Some(left) = run.left.checked_sub(1) else {
            let limit = self.shared.config.limits.http_requests;
            let text = format!(
                "a request was refused: the run has made {limit} of them (limits.http_requests); publish a message for \
                 each request, or raise the limit"
            );
            self.refusals.add(refusals::Refusal {
                kind: kind::HTTP_TOO_MUCH,
                name: "limits.http_requests".into(),
                text,
            });
            return Err(Error::ConnectionLimitReached);
        };
        run.left = left;
        Ok(Call {
            shared: self.shared.clone(),
            sink: self.sink.clone(),
            refuser: Refuser::new(self.refusals.clone(), to.clone()),
            to,
            access,
            client: Client::take_from(request),
            trace: run.trace.clone(),
            clock: Arc::clone(&run.clock),
            over: run.over.subscribe(),
            failure_cause: run.failure_cause.clone(),
            gate: run.gate.clone(),
            stub: run.stub.clone(),
        })
    }
}

/// One request that is allowed.
#[derive(Clone)]
struct Call {
    shared: Arc<Shared>,
    sink: Arc<Sink>,
    refuser: Arc<Refuser>,
    to: Place,
    access: Access,
    client: Client,
    trace: Option<Trace>,
    clock: Arc<RunClock>,
    over: watch::Receiver<()>,
    failure_cause: Arc<OnceLock<String>>,
    gate: Option<Arc<RequestGate>>,
    stub: Option<Arc<dyn Environment>>,
}

impl Call {
    async fn carry_out(self, request: Request<WasiBody>, options: RequestOptions) -> Answered {
        let mut over = self.over.clone();
        tokio::select! {
            // The sender says nothing; it goes.
            _ = over.changed() => Err(Error::ConnectionTerminated),
            answer = self.clone().exchange(request, options) => {
                answer.map(|(response, worker)| (self.decompress(response), worker))
            }
        }
    }

    async fn exchange(self, mut request: Request<WasiBody>, options: RequestOptions) -> Answered {
        if let Some(environment) = self.stub.clone() {
            return self.stub(&*environment, request).await;
        }
        if let Some(gate) = &self.gate {
            self.clock.stopwatch.scope(sprag_clock::queued(gate.pass())).await;
        }
        self.complete(&mut request);
        let (response, lease) = self.send(length::declare_if_empty(request).await, &options).await?;
        // A small body may have arrived with the head. The connection is then free even if the handler ignores it.
        lease.release();
        let driven = lease.clone();
        let mut over = self.over.clone();
        let worker = async move {
            driven.drive(over.changed()).await;
            Ok(())
        };
        let response = response.map(|body| {
            let timer = Timer::new(&self.clock, options.between_bytes_timeout);
            let clock = Arc::clone(&self.clock);
            let limits = &self.shared.config.limits;
            let max_kept = max_kept_responses(limits);
            Metered::new(Answer { body, lease, left: limits.http_bytes, timer, call: self }, clock, max_kept)
                .boxed_unsync()
        });
        Ok((response, Box::new(worker)))
    }

    /// Sends the request at most once, on an idle connection if there is one.
    async fn send(
        &self,
        mut request: Request<WasiBody>,
        options: &RequestOptions,
    ) -> Result<(Response<Incoming>, Arc<Lease>), Error> {
        let outbound = self.shared.http.as_ref().ok_or(Error::HttpRequestDenied)?;
        let origin = Origin::from(&self.to);
        loop {
            let (mut connection, is_reused) = match outbound.pool.take(&origin) {
                Some(connection) => (connection, true),
                None => (self.open_in_task(options.connect_timeout).await?, false),
            };
            let sent = Timer::new(&self.clock, options.first_byte_timeout).limit(pin!(connection.send(request))).await;
            match sent.map_err(|limit| self.timed_out("no response in time", limit, Error::ConnectionReadTimeout))? {
                Ok(response) => return Ok((response, outbound.pool.lease(origin, connection))),
                Err(mut error) => match error.take_message() {
                    Some(unwritten) if is_reused => request = unwritten,
                    _ => return Err(self.broken(error.error())),
                },
            }
        }
    }

    /// A TLS handshake needs a deep stack. On the guest's, those pages would stay resident as long as its instance.
    async fn open_in_task(&self, timeout: Option<Duration>) -> Result<Connection, Error> {
        let call = self.clone();
        let mut task = spawn(async move { call.open(timeout).await });
        // Awaiting the wrapper itself would panic if the runtime shuts down first.
        (&mut *task).await.map_err(|error| Error::InternalError(Some(error.to_string())))?
    }

    async fn open(&self, timeout: Option<Duration>) -> Result<Connection, Error> {
        let outbound = self.shared.http.as_ref().ok_or(Error::HttpRequestDenied)?;
        let wire = Timer::new(&self.clock, timeout).limit(pin!(self.connect(outbound))).await;
        let wire = wire.unwrap_or_else(|limit| {
            Err(match outbound.connector.proxies().proxy_for(&self.to) {
                Ok(Some(proxy)) => {
                    let why = format!("the connection through the proxy {proxy} timed out");
                    self.failed_with_cause(self.name_limit(&why, limit), Error::ConnectionTimeout)
                }
                _ => self.timed_out("the connection timed out", limit, Error::ConnectionTimeout),
            })
        })?;
        Connection::new(wire).await.map_err(|error| self.broken(&error))
    }

    async fn connect(&self, Outbound { allowed, connector, .. }: &Outbound) -> Result<Box<dyn Wire>, Error> {
        let connected = match self.access {
            Access::Named => connector.connect(&self.to, |address| allowed.leads(&self.to, address)).await,
            Access::Public => connector.connect_public(&self.to).await,
        };
        connected.map_err(|fault| {
            let error = match &fault {
                Fault::Lookup(problem) => Error::DnsError { rcode: Some(problem.clone()), info_code: None },
                Fault::Addresses(found) if !found.is_empty() => {
                    return self
                        .refuser
                        .refuse(HttpRefusal::Addresses(found.iter().map(ToString::to_string).collect()));
                }
                Fault::Addresses(_) | Fault::NotPublic(_) => Error::DestinationIpProhibited,
                Fault::Connect(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                    Error::ConnectionRefused
                }
                Fault::Connect(_) => Error::DestinationUnavailable,
                Fault::Proxy(_) | Fault::ProxyVariable(_) => {
                    return self.failed_with_cause(fault.to_string(), Error::DestinationUnavailable);
                }
                Fault::Certificate(_) | Fault::Trust(_) => Error::TlsCertificateError,
                Fault::Tls(_) => Error::TlsProtocolError,
            };
            let advice = match &fault {
                Fault::Certificate(_) => "; to trust another CA, add it to the handler's `ca_files`".to_owned(),
                _ => String::new(),
            };
            self.failed(&format!("{fault}{advice}"), error)
        })
    }

    fn name_limit(&self, why: &str, limit: Expired) -> String {
        match limit {
            Expired::OwnTimeout(timeout) => format!("{why}; the request's own timeout is {timeout:?}"),
            Expired::RunTime => format!("{why}; the time limit is {}", self.clock.describe_limit()),
        }
    }

    fn timed_out(&self, why: &str, limit: Expired, error: Error) -> Error {
        let why = self.name_limit(why, limit);
        match limit {
            // The handler may expect it, and fail later for another reason.
            Expired::OwnTimeout(_) => self.failed(&why, error),
            Expired::RunTime => self.failed_with_cause(why, error),
        }
    }

    /// Makes of the handler's request one for a server.
    fn complete(&self, request: &mut Request<WasiBody>) {
        // The host that was looked at is the one that the server hears.
        let host = Shown(&self.to).to_string();
        let host = host.split_once("://").map_or(host.as_str(), |(_, host)| host);
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map_or_else(|| Uri::from_static("/"), Uri::from);
        let headers = request.headers_mut();
        if let Ok(host) = HeaderValue::from_str(host) {
            headers.insert(HOST, host);
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(DEFAULT_USER_AGENT));
        self.client.add_default_headers(headers);
        let Some(Trace { traceparent, tracestate }) = &self.trace else { return };
        if !headers.contains_key("traceparent") {
            let all = [("traceparent", Some(traceparent)), ("tracestate", tracestate.as_ref())];
            for (name, value) in all {
                if let Some(Ok(value)) = value.map(|value| HeaderValue::from_str(value)) {
                    headers.insert(HeaderName::from_static(name), value);
                }
            }
        }
    }

    fn broken(&self, error: &hyper::Error) -> Error {
        let code = if error.is_parse() { Error::HttpProtocolError } else { Error::ConnectionTerminated };
        self.failed(&error.to_string(), code)
    }

    fn failed_with_cause(&self, why: String, error: Error) -> Error {
        let error = self.failed(&why, error);
        self.failure_cause.get_or_init(|| why);
        error
    }

    /// Says it in the log, because the handler gets no more than a code.
    fn failed(&self, why: &str, error: Error) -> Error {
        self.sink.line(Level::Warn, &format!("a request to {} failed: {why}", Shown(&self.to)));
        error
    }
}

/// An answer's body, as far as the limit goes.
struct Answer {
    body: Incoming,
    lease: Arc<Lease>,
    left: usize,
    /// Ends the wait for the next piece.
    timer: Timer,
    call: Call,
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            let limit = ready!(self.timer.poll(context));
            let error = self.call.timed_out("the response stalled", limit, Error::ConnectionReadTimeout);
            return Poll::Ready(Some(Err(error)));
        };
        let Some(frame) = frame else {
            self.lease.release();
            return Poll::Ready(None);
        };
        let frame = match frame {
            Ok(frame) => frame,
            Err(error) => {
                let why = format!("its response was interrupted: {error}");
                return Poll::Ready(Some(Err(self.call.failed(&why, Error::HttpResponseIncomplete))));
            }
        };
        let Some(left) = self.left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else {
            let limit = self.call.shared.config.limits.http_bytes;
            let cause = HttpRefusal::TooLarge { limit, after_decompression: false, is_partly_read: self.left < limit };
            return Poll::Ready(Some(Err(self.call.refuser.refuse(cause))));
        };
        self.left = left;
        // Readers may stop at the trailers or the declared length without polling for the end.
        if frame.is_trailers() || self.body.is_end_stream() {
            self.lease.release();
        }
        self.timer.restart();
        self.call.clock.note_response();
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
