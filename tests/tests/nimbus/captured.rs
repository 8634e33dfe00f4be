//! Sprag in place of the subscribers of the captured system. See `tests/captures/nimbus/README.md`.

use std::{collections::HashMap, sync::Arc};

use axum::{Router, body::Bytes, routing::post};
use parking_lot::Mutex;
use serde_json::Value as Json;
use sprag_core::message::{Body, Message, Value, uuid_of};
use sprag_tests::host::Host;
use tokio::net::TcpListener;

use super::system::{RESOLVER, System, forwarding};

/// The messages of a scenario, in the order in which they entered the topic `Billing`.
pub(super) fn messages(scenario: &str) -> Vec<Message> {
    static ALL: std::sync::LazyLock<Json> = std::sync::LazyLock::new(|| {
        serde_json::from_str(include_str!("../../captures/nimbus/messages.json")).expect("JSON")
    });
    ALL[scenario].as_array().expect(scenario).iter().map(message).collect()
}

/// An entry of the capture from NimBus 4.7.
pub(super) fn fault_entry(case: &str, name: &str) -> Json {
    let all: Json = serde_json::from_str(include_str!("../../captures/nimbus/faults-4.7.json")).expect("JSON");
    all[case][name].clone()
}

/// A message of that capture. Its payload's members get the names that the test's handler reads.
pub(super) fn fault(case: &str, name: &str) -> Message {
    let mut captured = fault_entry(case, name);
    captured["body"] = captured["body"].as_str().expect(name).replace("Session", "Key").replace("Script", "Do").into();
    message(&captured)
}

fn message(captured: &Json) -> Message {
    let text = |name: &str| captured[name].as_str();
    let mut message = Message {
        message_id: text("message_id").map(Into::into),
        session_id: text("session_id").map(Into::into),
        correlation_id: text("correlation_id").map(Into::into),
        content_type: text("content_type").map(Into::into),
        reply_to: text("reply_to").map(Into::into),
        reply_to_session_id: text("reply_to_session_id").map(Into::into),
        body: Body::Data(text("body").expect("a body").to_owned().into()),
        ..Message::default()
    };
    for (name, typed) in captured["properties"].as_object().expect("properties") {
        let value = match (typed[0].as_str().expect("a type"), &typed[1]) {
            ("null", _) => Value::Null,
            ("string", Json::String(text)) => Value::string(text.as_str()),
            ("uuid", Json::String(text)) => Value::Uuid(uuid_of(text).expect("a UUID")),
            ("int", number) => Value::Int(serde_json::from_value(number.clone()).expect("an int")),
            ("long", number) => Value::Long(number.as_i64().expect("a long")),
            other => panic!("{name} is {other:?}"),
        };
        message.set_property(name, value);
    }
    message
}

pub(super) fn session_state(scenario: &str) -> Json {
    let all: Json = serde_json::from_str(include_str!("../../captures/nimbus/session-states.json")).expect("JSON");
    all[scenario].clone()
}

/// The runs of each scenario, as `tag:result`.
type Runs = Arc<Mutex<HashMap<String, Vec<String>>>>;

/// The endpoints `Billing` and `Warehouse`. A retry waits until the test releases it.
pub(super) struct Shop {
    pub(super) system: System,
    runs: Runs,
}

impl Shop {
    /// No host is started yet.
    pub(super) fn new(has_inbox: bool) -> Self {
        let types = ["OrderPlaced", "OrderRetried", "OrderSlow", "OrderUnknown", "PriceAsked"];
        let replies = "[[topic.subscriptions]]\nname = 'Shop-reply'\nrequires_session = true\n\
                       filter = \"user.To = 'Shop-reply'\"\n";
        let entities = [&forwarding("Shop", &types, "Billing"), replies, RESOLVER, "[[topic]]\nname = 'Warehouse'\n"];
        let entities = entities.concat() + &forwarding("Billing", &["InvoiceIssued"], "Warehouse");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let endpoint = |name: &str, has_inbox: bool| {
            format!(
                "[[endpoint]]\nname = '{name}'\nsource = {{ topology = 'nimbus', transport = 'azure' }}\n\
                 single_host = true\nnimbus_commands = true\ninbox = {}\nhandlers = ['billing']\n\
                 retry = {{ strategy = 'fixed', base = '1h', max = '1h', jitter = 'none', attempts = 1, rules = [\
                 {{ event_type = 'OrderRetried', attempts = 3 }}, {{ event_type = 'OrderSlow', attempts = 3 }}] }}\n",
                if has_inbox { "{}" } else { "false" }
            )
        };
        let handler = format!(
            "[handler.billing]\nlimits.time = '1h'\ngrant = ['http:{address}']\nconfig = {{ runs = 'http://{address}/' }}"
        );
        let config = endpoint("Billing", has_inbox) + &endpoint("Warehouse", true) + &handler;
        let system = System::start(&entities, &config, ("test-billing", "billing"), "Billing", &["Billing/Deferred"]);
        let runs = Runs::default();
        let router = Router::new().route("/", post(next_result)).with_state(Arc::clone(&runs));
        listener.set_nonblocking(true).expect("a socket");
        system.runtime.spawn(async { axum::serve(TcpListener::from_std(listener).expect("a socket"), router).await });
        Self { system, runs }
    }

    pub(super) fn run(&self) -> Host {
        self.system.place.run()
    }

    pub(super) fn runs(&self, scenario: &str) -> String {
        self.runs.lock().get(scenario).map(|runs| runs.join(" ")).unwrap_or_default()
    }
}

/// A tag's last result repeats.
async fn next_result(axum::extract::State(runs): axum::extract::State<Runs>, body: Bytes) -> String {
    let [scenario, tag, results]: [String; 3] = serde_json::from_slice(&body).expect("a run");
    let mut runs = runs.lock();
    let runs = runs.entry(scenario).or_default();
    let earlier = runs.iter().filter(|run| run.starts_with(&format!("{tag}:"))).count();
    let result = results.split(',').take(earlier + 1).last().expect("a result");
    runs.push(format!("{tag}:{result}"));
    result.to_owned()
}
