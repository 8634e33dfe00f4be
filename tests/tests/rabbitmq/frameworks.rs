//! The configuration of the BareWire page and a MassTransit request, with `pika` sending the frameworks' messages.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::rabbitmq::RabbitMq;
use sprag_tests::host::{Host, PATIENCE, Place, until};

const PAGE: &str = include_str!("../../../docs/start/from-barewire.md");
const MASSTRANSIT: &str = include_str!("../../captures/frameworks/masstransit.json");
const PAYERS: usize = 5;
const BACKLOG: usize = 100;

/// The conformance handler runs the steps in its payload, so its type replaces the page's.
fn project(server: &RabbitMq) -> Place {
    let (_, example) = PAGE.split_once("```toml\n").expect("the page has a configuration");
    let (example, _) = example.split_once("```").expect("the example ends");
    let example = example.replace("env:RABBITMQ_URL", "file:url.txt").replace("PaymentReceived", "Conformance");
    let example = example.replace("[[endpoint]]\n", "[[endpoint]]\nhandlers = ['echo']\n");
    let config = format!(
        "embedded = {{ listen = 'off', administration = 'off' }}\nhost = {{ console = '127.0.0.1:0' }}\n\
         [handler.echo]\nlimits.time = '1h'\ngrant = ['state', 'http:127.0.0.1']\nconfig = {{ unused = 1 }}\n\
         {example}\n[[endpoint]]\nname = 'orders'\nsource = {{ queue = 'Orders', transport = 'main', \
         session_from = false }}\nhandlers = ['echo']\nreply_queues = ['*_bus_*']\npublish_format = 'plain'\n"
    );
    let place = Place::new(&config, &[("conformance-rust", "echo")]);
    fs::write(place.path().join("url.txt"), server.url()).expect("write the URL");
    place
}

pub(super) fn check(server: &RabbitMq) {
    let place = project(server);
    // Each message is directly followed by its duplicate. The last of each payer is as `SendAsync` sends it.
    server.pika(&format!(
        "
        channel.queue_declare('email', durable=True)
        for n in range({BACKLOG} + {PAYERS}):
            payer = n % {PAYERS}
            step = dict(op='log', level='warn', text=f'payer {{payer}} ran {{n}}.')
            body = json.dumps(dict(payer=payer, steps=[step]))
            published = dict(message_id=f'payment-{{n}}', type='Conformance')
            for fields in [published, published] if n < {BACKLOG} else [{{}}]:
                channel.basic_publish('', 'email', body, pika.BasicProperties('application/json', **fields), True)"
    ));
    place.sprag(&["topology", "apply"]).done();
    let host = place.run();
    a_backlog_runs_once_and_in_order(&host);
    a_barewire_request_is_answered(server);
    a_masstransit_request_is_answered(server, &host);
    assert_eq!(host.stop(), Some(0));
}

/// The log shows every run, whether or not it commits.
fn a_backlog_runs_once_and_in_order(host: &Host) {
    for payer in 0..PAYERS {
        let prefix = format!("payer {payer} ran ");
        let runs = until("the payer's last message has run", PATIENCE, || {
            let log = host.log();
            let numbers = log.split(&prefix).skip(1).map(|rest| rest.split_once('.')?.0.parse().ok());
            numbers.collect::<Option<Vec<usize>>>().filter(|runs| runs.contains(&(BACKLOG + payer)))
        });
        assert_eq!(runs, Vec::from_iter((payer..BACKLOG + PAYERS).step_by(PAYERS)));
    }
}

fn replying(event_type: &str, body: &Value) -> Value {
    json!({ "payer": "ada", "steps": [{ "op": "reply", "event_type": event_type, "body": body.to_string() }] })
}

/// Python code that prints the first message of `queue`.
const PRINT_REPLY: &str = "_, reply, body = next(channel.consume(queue, auto_ack=True, inactivity_timeout=60)); \
                           print(json.dumps([reply.correlation_id, reply.content_type, json.loads(body)]))";

fn a_barewire_request_is_answered(server: &RabbitMq) {
    let request = replying("Bank.Accepted", &json!({ "n": 1 })).to_string();
    let reply = server.pika(&format!(
        "
        queue = channel.queue_declare('', exclusive=True).method.queue
        for id, address in [('timed-out', 'amq.gen-deleted'), ('waiting', queue)]:
            fields = pika.BasicProperties('application/json', correlation_id=id, reply_to=address)
            channel.basic_publish('', 'email', {request:?}, fields, True)
        {PRINT_REPLY}"
    ));
    assert_eq!(
        serde_json::from_str::<Value>(&reply).expect("JSON"),
        json!(["waiting", "application/json", { "n": 1 }])
    );
}

fn captured_envelope(direction: &str, name: &str) -> Value {
    let captures: Value = serde_json::from_str(MASSTRANSIT).expect("JSON");
    let case = captures[direction].as_array().and_then(|cases| cases.iter().find(|case| case["name"] == name));
    serde_json::from_str(case.and_then(|case| case["message"]["body"].as_str()).expect("a body")).expect("JSON")
}

fn a_masstransit_request_is_answered(server: &RabbitMq, host: &Host) {
    let response = captured_envelope("outbound", "response");
    let mut request = captured_envelope("inbound", "request");
    request["messageType"] = json!(["urn:message:Shop.Contracts:Conformance"]);
    request["message"] = replying("Shop.Contracts.OrderStatus", &response["message"]);
    // Neither address may reach a queue. The handler ignores the refusal, and completes.
    let mut forbidden = request.clone();
    forbidden["messageId"] = "forbidden".into();
    forbidden["responseAddress"] = "rabbitmq://localhost/mt/payroll".into();
    let mut internal = forbidden.clone();
    internal["messageId"] = "internal".into();
    let [forbidden, internal, request] = [forbidden, internal, request].map(|envelope| envelope.to_string());
    let reply = server.pika(&format!(
        "
        channel.queue_declare('payroll', durable=True)
        queue = channel.queue_declare('host_app_bus_474oyy8jb134j6izbdxs16hjgx', exclusive=True).method.queue
        for body, address in [({forbidden:?}, None), ({internal:?}, 'orders.reply-queues'), ({request:?}, None)]:
            fields = pika.BasicProperties('application/vnd.masstransit+json', reply_to=address)
            channel.basic_publish('', 'Orders', body, fields, True)
        {PRINT_REPLY}"
    ));
    let [_, content_type, reply]: [Value; 3] = serde_json::from_str(&reply).expect("JSON");
    assert_eq!(content_type, "application/vnd.masstransit+json");
    for member in ["requestId", "correlationId", "conversationId", "initiatorId", "messageType", "message"] {
        assert_eq!(reply[member], response[member], "{member}");
    }
    host.outcome("forbidden", "completed");
    host.outcome("internal", "completed");
    until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    assert_eq!(server.pika("print(channel.basic_get('payroll')[2])").trim(), "None");
}
