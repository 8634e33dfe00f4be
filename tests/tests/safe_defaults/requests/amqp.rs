//! AMQP senders stay within the memory budget, and within their key's entity.

use std::{fs, time::Duration};

use sprag_core::message::{Body, Message};
use sprag_servicebus::{Config, ConnectionString, ServiceBus};
use sprag_tests::{flow, host::Place, machine::peak_memory};
use sprag_transport::{Error, MessageSender as _};

use super::memory::host_file;

const KEY: &str = "the key of this test";
const CONFIG: &str = r#"
host = { console = "127.0.0.1:0", memory = "256MiB" }
queue = [{ name = "orders", max_message_size = "8MiB" }, { name = "orders-admin" }, { name = "payouts" }]

[embedded]
listen = "127.0.0.1:0"
administration = "off"
keys = [
    { name = "all", key = "file:key.txt", rights = ["send"] },
    { name = "orders", key = "file:key.txt", rights = ["send"], entity = "orders" },
]
"#;

fn place() -> Place {
    let place = Place::new(CONFIG, &[]);
    fs::write(place.path().join("key.txt"), KEY).unwrap();
    place
}

async fn send(place: &Place, key: &str, message: Message) -> Result<(), Error> {
    let address = host_file(place, "amqp");
    let text =
        format!("Endpoint=sb://{address};SharedAccessKeyName={key};SharedAccessKey={KEY};UseDevelopmentEmulator=true");
    let client = ServiceBus::new(Config::new(ConnectionString::parse(&text).unwrap())).unwrap();
    client.send(&"orders".into(), vec![message]).await.map(drop)
}

#[test]
fn a_key_for_one_entity_cannot_aim_a_reply_at_another() {
    let (runtime, place) = (flow::runtime(), place());
    let _host = place.run();
    for scheduled_for in [None, Some(sprag_clock::now().after(Duration::from_secs(3_600)))] {
        let send = |key: &str, reply_to: &str| {
            let message = Message { reply_to: Some(reply_to.into()), scheduled_for, ..Message::default() };
            runtime.block_on(send(&place, key, message))
        };
        for address in ["payouts", "orders-admin", "sb://orders/payouts", "engine:payouts", "$caller"] {
            let error = send("orders", address).expect_err(address).to_string();
            assert!(error.contains("needs a key that can send there"), "{address}: {error}");
        }
        for (key, address) in [("orders", "orders"), ("orders", "sb://host/Orders"), ("all", "payouts")] {
            send(key, address).expect(address);
        }
    }
}

#[test]
fn concurrent_large_messages_stay_within_the_memory() {
    let place = place();
    let host = place.run();
    let message = Message { body: Body::Data(vec![b'x'; 7 << 20].into()), ..Message::default() };
    std::thread::scope(|scope| {
        for _ in 0..24 {
            scope.spawn(|| {
                let runtime = flow::runtime();
                // The client reports a busy broker as unavailable, and its caller repeats the send.
                while let Err(error) = runtime.block_on(send(&place, "all", message.clone())) {
                    assert!(matches!(error, Error::Unavailable(_)), "{error}");
                }
            });
        }
    });
    let peak = peak_memory(host.pid());
    println!("a peak of {peak} MiB");
    assert!(peak < 256, "{peak} MiB");
}
