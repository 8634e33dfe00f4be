//! The embedded broker alone: an engine in a folder, AMQP on a port, and the administration API on another. The SDK tests run against it.
//!
//! `broker DIR PORT [--administration PORT] [--tls PORT CERTIFICATE KEY] [--keys] [--key NAME:KEY:RIGHT]… [--session-wait SECONDS]
//! [--idle SECONDS] [--emulate standard|premium] ENTITY…`, where an entity is `queue:NAME[,OPTION…]`, `topic:NAME[,OPTION…]` or `sub:TOPIC/NAME[,OPTION…]`, and an option is `sessions`, `lock=SECONDS`,
//! `deliveries=N`, `ttl=MILLISECONDS`, `dead-letter-expired`, `duplicates=SECONDS`, `size=BYTES`, `room=BYTES`, `forward=NAME`,
//! `sql=EXPRESSION` (the last one).
//! `--keys` asks for the emulator's key, and `--key` for one that may only `send`, `listen` or `manage`; with `--tls` the administration API
//! takes HTTPS, too; `--idle` closes links and connections that are left alone for so long. Prints `administration PORT`, `tls PORT` and, at
//! last, `ready PORT` when it serves, and stops when its input ends or it is interrupted.

use std::{error::Error, io::Read as _, net::SocketAddr, time::Duration};

use sprag_embedded::{Engine, EntitySpec, FilterSpec, Options};
use sprag_gateway::{
    access::{Access, Key, Right, Rights},
    administration::{Server, ServerConfig, remove_idle},
    amqp::{Config, Gateway, Tls},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let mut next = |what: &str| arguments.next().ok_or_else(|| format!("{what} is missing"));
    let mut options = Options::new(next("DIR")?);
    let port: u16 = next("PORT")?.parse()?;
    let mut config = Config { listen: Some(loopback(port)), ..Config::default() };
    let (mut specs, mut keys, mut administration) = (Vec::new(), Vec::new(), None);
    while let Ok(argument) = next("") {
        match argument.as_str() {
            "--tls" => {
                config.tls = Some(Tls {
                    listen: loopback(next("PORT")?.parse()?),
                    certificate: next("CERTIFICATE")?.into(),
                    key: next("KEY")?.into(),
                });
            }
            "--administration" => administration = Some(loopback(next("PORT")?.parse()?)),
            "--emulate" => options.emulate = Some(serde_json::from_value(next("TIER")?.into())?),
            "--keys" => keys.push(Key::new(Access::EMULATOR_NAME, Access::EMULATOR_KEY, Rights::ALL)),
            "--key" => keys.push(key(&next("NAME:KEY:RIGHT")?)?),
            "--session-wait" => config.session_wait = Duration::from_secs(next("SECONDS")?.parse()?),
            "--idle" => {
                let limit = Some(Duration::from_secs(next("SECONDS")?.parse()?));
                (config.link_idle, config.connection_idle) = (limit, limit);
            }
            entity => specs.push(spec(entity)?),
        }
    }
    if !keys.is_empty() {
        config.access = Access::with_keys(keys);
    }
    let engine = Engine::open(options)?;
    engine.declare(specs).await?;
    let mut tasks = Vec::new();
    if let Some(listen) = administration {
        let tls = config.tls.as_ref().map(|tls| (tls.certificate.clone(), tls.key.clone()));
        let port = ServerConfig { tls, ..listen.into() };
        config.administration = Some(port.clone());
        let server = Server::bind(port).await?;
        println!("administration {}", server.address().port());
        let access = config.access.clone();
        tasks.push(tokio::spawn(server.run(engine.clone(), access, std::future::pending())).abort_handle());
        tasks.push(tokio::spawn(remove_idle(engine.clone())).abort_handle());
    }
    let gateway = Gateway::build(config, engine.clone()).await?;
    let handle = gateway.handle();
    if let Some(address) = handle.tls_address() {
        println!("tls {}", address.port());
    }
    println!("ready {}", handle.address().map_or(0, |address| address.port()));
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    // A thread, because reading the input cannot be interrupted.
    std::thread::spawn(move || {
        let read = std::io::stdin().read_to_end(&mut Vec::new());
        drop((read, ended));
    });
    gateway
        .run(async {
            tokio::select! {
                _ = end => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        })
        .await;
    for task in tasks {
        task.abort();
    }
    engine.close().await;
    Ok(())
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn key(text: &str) -> Result<Key, Box<dyn Error>> {
    let parts: Vec<&str> = text.split(':').collect();
    let [name, key, right] = parts[..] else { return Err(format!("{text:?} is not NAME:KEY:RIGHT").into()) };
    let right = match right {
        "send" => Right::Send,
        "listen" => Right::Listen,
        "manage" => Right::Manage,
        other => return Err(format!("{other:?} is no right").into()),
    };
    Ok(Key::new(name, key, [right].into_iter().collect()))
}

fn spec(text: &str) -> Result<EntitySpec, Box<dyn Error>> {
    let (kind, rest) = text.split_once(':').ok_or_else(|| format!("{text:?} is no entity: KIND:NAME"))?;
    let (rest, sql) = match rest.split_once(",sql=") {
        Some((rest, sql)) => (rest, Some(sql)),
        None => (rest, None),
    };
    let mut parts = rest.split(',');
    let name = parts.next().unwrap_or_default();
    let mut spec = match kind {
        "queue" => EntitySpec::queue(name),
        "topic" => EntitySpec::topic(name),
        "sub" => {
            let (topic, name) = name.rsplit_once('/').ok_or_else(|| format!("{name:?} is not TOPIC/NAME"))?;
            let filter = sql.map_or(FilterSpec::All, |sql| FilterSpec::Sql(sql.to_owned()));
            EntitySpec::subscription(&topic.into(), name, filter)
        }
        other => return Err(format!("{other:?} is no kind of entity").into()),
    };
    for option in parts {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        match key {
            "sessions" => spec.requires_session = true,
            "lock" => spec.lock_duration = Duration::from_secs_f64(value.parse()?),
            "deliveries" => spec.max_delivery_count = value.parse()?,
            "ttl" => spec.default_ttl = Some(Duration::from_millis(value.parse()?)),
            "dead-letter-expired" => spec.dead_letter_on_expiry = true,
            "duplicates" => spec.duplicate_detection = Some(Duration::from_secs(value.parse()?)),
            "size" => spec.max_message_size = value.parse()?,
            "room" => spec.max_size = Some(value.parse()?),
            "forward" => spec.forward_to = Some(value.into()),
            other => return Err(format!("{other:?} is no option").into()),
        }
    }
    Ok(spec)
}
