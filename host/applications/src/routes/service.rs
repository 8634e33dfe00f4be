//! `GET /api/services/{handler}`: carries frames between a worker's WebSocket and its service's hub.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{Request, State},
    http::Method,
    response::Response,
};
use bytes::Bytes;
use serde_json::json;
use sprag_core::ids::HandlerName;
use sprag_server::{
    Route, RouteSet, Server, Shutdown,
    access::{Access, Role},
    body::Reservation,
    extract::PathParams,
    idempotency::KeyPolicy,
    problem::{NO_SUCH_PLACE, Problem},
    route,
    tokens::Tokens,
    websocket::{self, Close, Ended, Message, Reader, Socket, Upgrade, Writer},
};
use sprag_worker::services::{self, Connection, Frames, Hub, WorkerFrame};
use tokio::{sync::watch, time::Instant};

/// Room for the members of a `result` frame other than the result.
const ENVELOPE_BYTES: usize = 4 << 10;
/// Well below the shortest lease, and below the 5 s for which a worker waits for a `welcome`.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The hubs of a host's services, and the sockets of their workers.
#[derive(Clone, Default)]
pub struct WorkerSockets {
    hubs: BTreeMap<HandlerName, Arc<Hub>>,
    /// Each open socket holds a receiver.
    open: watch::Sender<()>,
}

struct ServiceRoutes {
    sockets: WorkerSockets,
    tokens: Arc<Tokens>,
    shutdown: Shutdown,
}

impl WorkerSockets {
    pub fn add(&mut self, hub: Arc<Hub>) {
        self.hubs.insert(hub.handler().clone(), hub);
    }

    pub fn hubs(&self) -> impl Iterator<Item = &Arc<Hub>> {
        self.hubs.values()
    }

    pub fn routes(&self, server: &Server) -> RouteSet {
        let state = ServiceRoutes {
            sockets: self.clone(),
            tokens: Arc::clone(server.tokens().local()),
            shutdown: server.shutdown().clone(),
        };
        RouteSet::default().with_routes(Arc::new(state), routes())
    }

    /// Returns when no socket is open. The sockets outlast the HTTP server, and close with their hubs.
    pub async fn closed(&self) {
        self.open.closed().await;
    }
}

fn routes() -> Vec<Route<Arc<ServiceRoutes>>> {
    vec![
        route(Method::GET, "/services/{handler}", Role::Service, connect)
            .key_policy(KeyPolicy::Ignore)
            .doc("connectWorker", "Open a worker's WebSocket to a service handler")
            .responses(|_, _| json!({ "101": { "description": "The connection is now a WebSocket" } })),
    ]
}

async fn connect(
    State(state): State<Arc<ServiceRoutes>>,
    Extension(access): Extension<Access>,
    PathParams(handler): PathParams<HandlerName>,
    request: Request,
) -> Result<Response, Problem> {
    access.authorize_worker(&handler)?;
    let (response, upgrade) = websocket::accept(request)?;
    let Some(hub) = state.sockets.hubs.get(&handler).cloned() else {
        let detail =
            format!("there is no service {handler:?}; declare it with `service = true` in [handler.{handler}]");
        return Err(Problem::new(NO_SUCH_PLACE, detail));
    };
    let open = state.sockets.open.subscribe();
    tokio::spawn(async move {
        serve(&state, &hub, &access, upgrade).await;
        drop(open);
    });
    Ok(response)
}

async fn serve(state: &ServiceRoutes, hub: &Arc<Hub>, access: &Access, upgrade: Upgrade) {
    let handler = hub.handler();
    let (mut reader, mut writer) = match upgrade.open(hub.limits().max_result_bytes + ENVELOPE_BYTES).await {
        Ok(halves) => halves,
        Err(error) => return tracing::debug!(%handler, %error, "cannot upgrade a worker's connection"),
    };
    let Err(ended) = tokio::select! {
        result = exchange(hub, &mut reader, &mut writer, &state.shutdown) => result,
        () = state.tokens.wait_until_invalid(access) => Err(violation("the token has expired or was revoked")),
    };
    // The worker logs the reason once. It may reconnect several times a second, and be refused each time.
    tracing::debug!(%handler, token = access.name, ?ended, "a worker's connection has ended");
    match ended {
        Ended::Closed(_) => websocket::close(reader, writer, &Close::new(Close::NORMAL, "")).await,
        Ended::Refused(close) => websocket::close(reader, writer, &close).await,
        Ended::Lost(_) => {}
    }
}

async fn exchange(
    hub: &Arc<Hub>,
    reader: &mut Reader<Socket>,
    writer: &mut Writer<Socket>,
    shutdown: &Shutdown,
) -> Result<Infallible, Ended> {
    // The hub does not know this connection yet, and so cannot close it.
    let first = tokio::select! {
        message = writer.answer_pings_until(reader.next(|| ())) => message??,
        () = shutdown.wait() => return Err(refused(services::Close::Stopping)),
    };
    let WorkerFrame::Hello(hello) = parse(first)? else { return Err(violation("the first frame must be a `hello`")) };
    let (connection, frames) = hub.connect(hello).await.map_err(refused)?;
    // A worker may not read while it writes a long frame, so neither direction waits for the other.
    let Err(ended) = tokio::select! {
        result = receive(reader, &connection) => result,
        result = send(writer, frames) => result,
    };
    if matches!(ended, Ended::Closed(Some(Close::NORMAL))) {
        connection.leave().await;
    }
    Err(ended)
}

/// A long result keeps the worker's next `hello` waiting. Its progress renews the lease meanwhile, because the worker
/// would otherwise lose that, or reconnect and begin the same result again.
async fn receive(reader: &mut Reader<Socket>, connection: &Connection) -> Result<Infallible, Ended> {
    let mut renewed_at = Instant::now();
    loop {
        let renew = || {
            if renewed_at.elapsed() >= RENEWAL_INTERVAL {
                renewed_at = Instant::now();
                // If the hub has ended the connection, `send` gets the same error.
                _ = connection.keep_alive();
            }
        };
        let frame = parse(reader.next(renew).await?)?;
        if matches!(frame, WorkerFrame::Hello(_)) {
            renewed_at = Instant::now();
        }
        connection.receive(frame).map_err(refused)?;
    }
}

async fn send(writer: &mut Writer<Socket>, mut frames: Frames) -> Result<Infallible, Ended> {
    loop {
        let text = writer.answer_pings_until(frames.next()).await?.map_err(refused)?.encode();
        writer.send(text.into()).await?;
    }
}

/// A result is a slice of its frame, so the frame stays charged until the result has been dropped.
fn parse(Message { text, charge }: Message) -> Result<WorkerFrame, Ended> {
    struct Charged {
        text: Bytes,
        _charge: Reservation,
    }

    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.text
        }
    }

    WorkerFrame::parse(Bytes::from_owner(Charged { text, _charge: charge })).map_err(refused)
}

fn refused(close: services::Close) -> Ended {
    Ended::Refused(Close::new(close.code(), close.reason()))
}

fn violation(reason: &str) -> Ended {
    Ended::Refused(Close::new(Close::POLICY_VIOLATION, reason))
}
