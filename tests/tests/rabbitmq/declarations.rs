//! The queues of `sprag topology apply`, with `pika` making the declarations of MassTransit's `RabbitMqSendSettings`.

use std::fs;

use sprag_testkit::databases::rabbitmq::{RabbitMq, Setup};
use sprag_tests::host::Place;

const INVALID_CONFIGURATION: i32 = 78;

fn project(server: &RabbitMq, queue: &str, source_keys: &str, endpoint_keys: &str) -> Place {
    let config = format!(
        "rabbitmq.main.url = 'file:url.txt'\n[[endpoint]]\nname = 'orders'\n{endpoint_keys}\n\
         source = {{ queue = '{queue}', transport = 'main', {source_keys} }}"
    );
    let place = Place::new(&config, &[]);
    fs::write(place.path().join("url.txt"), server.url()).expect("write the URL");
    place
}

/// Sends to `queue:NAME` with these queue arguments, or else to `exchange:NAME`. Returns the body that the queue
/// delivers, or the code of RabbitMQ's refusal.
fn send(server: &RabbitMq, name: &str, queue_arguments: Option<&str>) -> String {
    let declare_queue = queue_arguments.map_or("pass".to_owned(), |arguments| {
        format!("own.queue_declare(name, durable=True, arguments={{{arguments}}}); own.queue_bind(name, name, '')")
    });
    let output = server.pika(&format!(
        "
        name, own = {name:?}, connection.channel()
        own.confirm_delivery()
        try:
            own.exchange_declare(name, 'fanout', durable=True)
            {declare_queue}
            own.basic_publish(name, '', 'x', mandatory=True)
            print(next(own.consume(name, inactivity_timeout=60))[2].decode())
        except pika.exceptions.ChannelClosedByBroker as error:
            print(error.reply_code)"
    ));
    output.trim().to_owned()
}

#[test]
fn each_remedy_for_masstransits_send_reaches_the_queue() {
    const UNORDERED: &str = "session_from = false";
    let server = RabbitMq::start(Setup::default());
    let bound = format!("{UNORDERED}, bindings = [{{ exchange = 'Bound', type = 'fanout' }}]");
    for (queue, source_keys, endpoint_keys, address) in [
        ("Classic", UNORDERED, "publish_format = 'masstransit'", "queue:Classic;"),
        ("Ordered", "session_from = 'key'", "format = 'masstransit'", "queue:Ordered?singleactiveconsumer=true;"),
        ("Bound", bound.as_str(), "", "exchange:Bound,"),
    ] {
        let refused = project(&server, queue, source_keys, endpoint_keys).sprag(&["topology", "apply"]);
        assert_eq!(refused.code, Some(INVALID_CONFIGURATION), "{refused:?}");
        assert!(refused.stderr.contains("needs `queue_type`") && refused.stderr.contains(address), "{refused:?}");
    }
    for (queue, source_keys, queue_type, arguments) in [
        ("Classic", UNORDERED, "classic", Some("")),
        ("Ordered", "session_from = 'key'", "classic", Some("'x-single-active-consumer': True")),
        ("Bound", bound.as_str(), "quorum", None),
    ] {
        let keys = format!("{source_keys}, queue_type = '{queue_type}'");
        let applied =
            project(&server, queue, &keys, "publish_format = 'masstransit'").sprag(&["topology", "apply"]).done();
        assert!(applied.stdout.contains(&format!("created queue {queue}")), "{applied:?}");
        assert_eq!(send(&server, queue, arguments), "x", "{queue}");
    }

    let by_default = project(&server, "Default", UNORDERED, "").sprag(&["topology", "apply"]).done();
    assert!(by_default.stderr.contains("send to exchange:Default"), "{by_default:?}");
    assert_eq!(send(&server, "Default", Some("")), "406");
}
