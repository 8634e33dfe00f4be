//! Tenants, sagas, faults and acknowledgements, with `pika` sending captured messages of MassTransit and Wolverine.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::rabbitmq::{RabbitMq, Setup};
use sprag_tests::host::Place;

const CAPTURES: &str = include_str!("../../captures/frameworks/sagas.json");
const ACKNOWLEDGEMENTS: &str = "wolverine.response.9e158ff9-abe0-4f81-a77f-1ed4ba9cda6e";

fn project(server: &RabbitMq) -> Place {
    let mut config = "embedded = { listen = 'off', administration = 'off' }\nhost.console = '127.0.0.1:0'\n\
         handler.echo = { limits.time = '1h', grant = ['state', 'http:127.0.0.1'], config = { unused = 1 } }\n\
         rabbitmq.main = { url = 'file:url.txt', exchanges = [{ name = 'events' }] }\n"
        .to_owned();
    for (format, replies) in [("masstransit", "TripState"), ("wolverine", "wolverine.response.*")] {
        config += &format!(
            "[[endpoint]]\nname = '{format}'\nhandlers = ['echo']\npublish_format = '{format}'\n\
             reply_queues = ['{replies}']\n\
             source = {{ queue = '{format}', transport = 'main', session_from = false, queue_type = 'classic' }}\n"
        );
    }
    let place = Place::new(&config, &[("conformance-rust", "echo")]);
    fs::write(place.path().join("url.txt"), server.url()).expect("write the URL");
    place
}

fn captured(direction: &str, name: &str) -> Value {
    let captures: Value = serde_json::from_str(CAPTURES).expect("JSON");
    let case = captures[direction].as_array().and_then(|cases| cases.iter().find(|case| case["name"] == name));
    case.expect("the case exists")["message"].clone()
}

fn envelope(message: &Value) -> Value {
    serde_json::from_str(message["body"].as_str().expect("a body")).expect("JSON")
}

/// Sends a captured message to its framework's endpoint, and returns the next message of `queue`. The conformance
/// handler's type replaces the captured one, and the handler runs `command`.
fn exchange(server: &RabbitMq, name: &str, command: &Value, queue: &str) -> Value {
    let (framework, _) = name.split_once('-').expect("the name starts with the framework");
    let mut message = captured("inbound", name);
    let mut body = command.clone();
    if framework == "masstransit" {
        body = envelope(&message);
        body["messageType"] = json!(["urn:message:Depot.Events:Conformance"]);
        body["message"] = command.clone();
    } else {
        message["properties"]["type"] = "Depot.Events.Conformance".into();
    }
    message["body"] = body.to_string().into();
    let message = message.to_string();
    let received = server.pika(&format!(
        "
        import base64
        message = json.loads({message:?})
        message['properties'].pop('expiration', None)
        headers = {{name: value for name, (_, value) in message['headers'].items()}}
        fields = pika.BasicProperties(headers=headers, **message['properties'])
        channel.basic_publish('', '{framework}', message['body'], fields, True)
        _, fields, body = next(channel.consume('{queue}', auto_ack=True, inactivity_timeout=60))
        print(json.dumps(dict(type=fields.type, headers=fields.headers, body=body.decode(errors='replace'),
                              base64=base64.b64encode(body).decode())))"
    ));
    serde_json::from_str(&received).expect("JSON")
}

#[test]
fn tenants_sagas_and_outcomes_reach_the_frameworks_queues() {
    let server = RabbitMq::start(Setup::default());
    let place = project(&server);
    place.sprag(&["topology", "apply"]).done();
    server.pika(&format!(
        "
        for queue in ['labels', 'TripState', '{ACKNOWLEDGEMENTS}']: channel.queue_declare(queue, durable=True)
        channel.queue_bind('labels', 'events', '#')"
    ));
    let host = place.run();
    let step = json!({ "op": "publish", "entity": "events", "event_type": "Depot.Events.LabelPrinted", "body": "{}" });
    let publish = json!({ "steps": [step] });

    let event = exchange(&server, "wolverine-tenant", &publish, "labels");
    assert_eq!(event["headers"]["tenant-id"], "north");
    let event = exchange(&server, "wolverine-saga-command", &publish, "labels");
    assert_eq!(event["headers"]["saga-id"], "0299172e-3cc6-47c5-8b24-151810c72a03");
    let event = exchange(&server, "masstransit-tenant", &publish, "labels");
    let expected = envelope(&captured("outbound", "masstransit-tenant-event"));
    assert_eq!([&event["headers"]["tenant"], &envelope(&event)["headers"]["tenant"]], ["north"; 2]);
    assert_eq!(envelope(&event)["initiatorId"], expected["initiatorId"]);

    let failing = json!({ "end": { "as": "failed", "kind": "declined", "text": "no price" } });
    let fault = envelope(&exchange(&server, "masstransit-saga-request", &failing, "TripState"));
    let expected = envelope(&captured("outbound", "masstransit-fault"));
    for path in ["/requestId", "/initiatorId", "/message/faultedMessageId", "/message/exceptions/0/message"] {
        assert_eq!(fault.pointer(path), expected.pointer(path), "{path}");
    }
    assert_eq!(fault["messageType"][0], "urn:message:MassTransit:Fault[[Depot.Events:Conformance]]");

    let acknowledgement = exchange(&server, "wolverine-invoke", &json!({}), ACKNOWLEDGEMENTS);
    let expected = captured("outbound", "wolverine-acknowledgement");
    assert_eq!(acknowledgement["type"], expected["properties"]["type"]);
    assert_eq!(acknowledgement["headers"]["conversation-id"], expected["headers"]["conversation-id"][1]);
    // The request's id takes 22 characters of Base64, and the time follows.
    let id = |base64: &Value| base64.as_str().expect("Base64")[..22].to_owned();
    assert_eq!(id(&acknowledgement["base64"]), id(&expected["body_base64"]));
    assert_eq!(host.stop(), Some(0));
}
