//! Hosts, their database, and a server that records the handler's requests.

use std::{cell::Cell, collections::BTreeMap, fs, sync::Arc};

use axum::{
    Router,
    extract::Path,
    http::HeaderMap,
    routing::{MethodRouter, post},
};
use serde_json::{Value, json};
use sprag_testkit::databases::{Client, Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Host, Place, until_unless_stalled},
};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch};

/// A statement's time limit that no busy machine reaches.
const LONG_SQL_TIME: &str = "1m";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    Embedded,
    Postgres,
    /// Two hosts on one PostgreSQL engine.
    TwoHosts,
    /// The embedded engine has the queue, and PostgreSQL is the endpoint's store.
    SeparateStore,
}

impl Setup {
    fn config(self, role: &str, provider: &str, sql_time: &str) -> String {
        let store = format!("store.main = {{ kind = 'postgres', url = 'file:database.txt', sql_role = '{role}' }}");
        let embedded = "embedded = { listen = 'off', administration = 'off' }";
        let (engine, endpoint, database) = match self {
            Self::Embedded => (embedded.to_owned(), "", "embedded"),
            Self::Postgres => (format!("host.engine = 'main'\n{store}"), "", "main"),
            // Neither host can take all sessions.
            Self::TwoHosts => (format!("host.engine = 'main'\n{store}"), "concurrency = 6", "main"),
            Self::SeparateStore => (format!("{embedded}\n{store}"), "store = 'main'", "main"),
        };
        format!(
            "host.console = '127.0.0.1:0'\nhost.migrations = 'migrations'\n{engine}\n\
             [[endpoint]]\nname = 'shop'\ninbox = {{ mode = 'transaction' }}\n{endpoint}\n\
             [handler.shop]\ngrant = ['state', 'sql:{database}', 'http:{provider}']\n\
             limits = {{ time = '1h', sql_time = '{sql_time}' }}\n"
        )
    }
}

/// The numbers that the handler has posted, by path.
type Requests = BTreeMap<String, Vec<i64>>;

pub(super) struct Shop {
    pub(super) hosts: Vec<Host>,
    places: Vec<Place>,
    postgres: Option<(Client, Database)>,
    provider: String,
    requests: Arc<watch::Sender<Requests>>,
    uses_steps: bool,
    sessions: Cell<usize>,
    runtime: Runtime,
}

impl Shop {
    pub(super) fn start(setup: Setup, migration: &str) -> Self {
        Self::with_sql_time(setup, migration, LONG_SQL_TIME)
    }

    /// `HANDLERS` in the migration stands for the role of handlers' SQL.
    pub(super) fn with_sql_time(setup: Setup, migration: &str, sql_time: &str) -> Self {
        let runtime = flow::runtime();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let provider = listener.local_addr().expect("a bound socket").to_string();
        let requests = Arc::<watch::Sender<Requests>>::default();
        runtime.spawn(axum::serve(listener, Router::new().route("/{path}/{quorum}", record(&requests))).into_future());

        let database = (setup != Setup::Embedded).then(|| runtime.block_on(migrated_database()));
        let role = database.as_ref().map(|database| runtime.block_on(database.role())).unwrap_or_default();
        let create_place = |_| {
            let place = Place::new(&setup.config(&role, &provider, sql_time), &[("workflows-rust", "shop")]);
            let migrations = place.path().join("migrations");
            fs::create_dir(&migrations).expect("a directory");
            fs::write(migrations.join("1_tables.sql"), migration.replace("HANDLERS", &role)).expect("a file");
            if let Some(database) = &database {
                flow::set_url(&place, database.url());
            }
            place
        };
        let places = Vec::from_iter((0..if setup == Setup::TwoHosts { 2 } else { 1 }).map(create_place));
        places[0].sprag(&["migrate"]).done();
        let hosts = places.iter().map(Place::run).collect();
        let postgres = database.map(|database| (runtime.block_on(database.client()), database));
        Self { hosts, places, postgres, provider, requests, uses_steps: false, sessions: Cell::new(0), runtime }
    }

    /// Each session performs its actions in a workflow's step, and not in a plain handler.
    pub(super) fn with_steps(self) -> Self {
        Self { uses_steps: true, ..self }
    }

    /// Runs one session for each list of actions, all together. Returns how often the handler has run for them.
    #[track_caller]
    pub(super) fn run(&self, sessions: impl IntoIterator<Item = Value>) -> usize {
        let before = self.runs();
        self.wait_for(&self.send(sessions));
        self.runs() - before
    }

    /// Returns the sessions' ids. A run fails if an earlier run of its message has used up a delivery or a step's try.
    pub(super) fn send(&self, sessions: impl IntoIterator<Item = Value>) -> Vec<String> {
        let (mut ids, mut messages) = (Vec::new(), Vec::new());
        for actions in sessions {
            let id = format!("s{}", self.sessions.replace(self.sessions.get() + 1));
            let mut all = vec![json!("deliveries"), json!({ "expect": 1 })];
            all.extend_from_slice(actions.as_array().expect("a list of actions"));
            let (event_type, body) = match self.uses_steps {
                true => ("Script", json!({ "step": "work", "actions": all })),
                false => ("Plain", json!({ "actions": all, "silent": true })),
            };
            messages.push(json!({ "id": id, "session": id, "type": event_type, "body": body }));
            ids.push(id);
        }
        self.hosts[0].send("shop", &messages);
        ids
    }

    /// Asserts that the event or the workflow of each session completes.
    #[track_caller]
    pub(super) fn wait_for(&self, sessions: &[String]) {
        for session in sessions {
            let (status, record) = self.wait_for_end(session);
            assert_eq!(status, "completed", "{record}\n{}", self.hosts[0].log());
        }
    }

    /// Returns how the session's event or workflow has ended, and its record.
    pub(super) fn wait_for_end(&self, session: &str) -> (Value, Value) {
        let (listing, key) = if self.uses_steps { ("workflows", "status") } else { ("events", "outcome") };
        let find_end = || {
            let record = self.hosts[0].items(&format!("/api/{listing}?session={session}")).pop()?;
            let is_unfinished = ["pending", "running", "waiting"].iter().any(|status| record[key] == *status);
            (!is_unfinished).then(|| (record[key].clone(), record))
        };
        until_unless_stalled(&format!("the session {session} has ended"), || self.runs(), find_end)
    }

    fn runs(&self) -> usize {
        self.hosts.iter().map(|host| host.metric("sprag_runs_total") as usize).sum()
    }

    /// Reads a `bigint` through a connection of the test's own.
    pub(super) fn number(&self, query: &str) -> i64 {
        if let Some((client, _)) = &self.postgres {
            return flow::number(&self.runtime, client, query);
        }
        let engine = rusqlite::Connection::open(self.places[0].database()).expect("the engine's file");
        engine.query_row(query, [], |row| row.get(0)).unwrap_or_else(|error| panic!("{query}: {error}"))
    }

    /// The action that posts the last number.
    pub(super) fn post(&self, path: &str) -> Value {
        self.post_together(path, 1)
    }

    /// Like [`Self::post`], but the server responds only once `quorum` requests have arrived.
    pub(super) fn post_together(&self, path: &str, quorum: usize) -> Value {
        json!({ "post": format!("http://{}/{path}/{quorum}", self.provider) })
    }

    /// The numbers that were posted to this path, in the order of their arrival.
    pub(super) fn posted(&self, path: &str) -> Vec<i64> {
        self.requests.borrow().get(path).cloned().unwrap_or_default()
    }
}

fn record(requests: &Arc<watch::Sender<Requests>>) -> MethodRouter {
    let requests = Arc::clone(requests);
    post(move |Path((path, quorum)): Path<(String, usize)>, headers: HeaderMap| async move {
        let number = headers["idempotency-key"].to_str().expect("text").parse().expect("a number");
        requests.send_modify(|all| all.entry(path.clone()).or_default().push(number));
        requests.subscribe().wait_for(|all| all[&path].len() >= quorum).await.expect("this task holds a sender");
    })
}

/// A statement that inserts one row for each of `numbers`. `N` in `values` stands for the number.
pub(super) fn insert_rows(table: &str, values: &str, numbers: impl Iterator<Item = usize>) -> String {
    let rows = Vec::from_iter(numbers.map(|number| format!("({})", values.replace('N', &number.to_string()))));
    format!("INSERT INTO {table} VALUES {};", rows.join(", "))
}
