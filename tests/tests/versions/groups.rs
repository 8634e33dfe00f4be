//! Hosts with embedded engines that share a Service Bus endpoint and a store.
//!
//! SQL Server is a fake, unless `SPRAG_TEST_SQLSERVER` names one.

mod leaving;

use serde_json::json;
use sprag_sqlserver::{Options, SqlServerStore, removal_sql};
use sprag_testkit::databases::{migrated_database, tds::Fake};
use sprag_tests::{
    flow,
    host::{Host, Place, guest},
    host_group::Broker,
    orders::{order, version},
};
use tokio::runtime::Runtime;

use super::{
    HISTORY, SHADOW_REPORT, completed_by, deploy, digest, project, release, run, states, wait_for, wait_for_version,
};

const MEMBER: &str = "store = 'main'";
/// On the embedded store.
const ALONE: &str = "single_host = true";

struct Services {
    broker: Broker,
    url: String,
    /// The test's own schema on an external server.
    schema: Option<String>,
    _fake: Option<Fake>,
    runtime: Runtime,
}

impl Services {
    fn start() -> Self {
        let runtime = flow::runtime();
        let broker = Broker::start();
        if let Ok(url) = std::env::var("SPRAG_TEST_SQLSERVER") {
            let schema = Some(format!("sprag_test_{}_{}", sprag_clock::now().0, broker.pid()));
            return Self { broker, url, schema, _fake: None, runtime };
        }
        let fake = runtime.block_on(Fake::start_migrated());
        Self { broker, url: fake.url(), schema: None, _fake: Some(fake), runtime }
    }

    fn configure(&self, place: &Place, config: &str) {
        self.broker.configure(place, config, "sqlserver", &self.url);
        if let Some(schema) = &self.schema {
            edit_config(place, "'sqlserver'", &format!("'sqlserver', schema = '{schema}', inbox_schema = '{schema}'"));
        }
    }

    fn run(&self, place: &Place, endpoint: &str, settings: &str) -> Host {
        self.configure(place, &config(endpoint, settings));
        place.run()
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        let Some(schema) = self.schema.take() else { return };
        let options = Options { inbox_schema: schema.clone(), schema, ..Options::new(self.url.clone()) };
        let removal = removal_sql(&options).expect("the schema's name is valid");
        if let Err(error) = self.runtime.block_on(SqlServerStore::prepare(&options, removal)) {
            eprintln!("cannot drop the schema {}: {error}", options.schema);
        }
    }
}

fn edit_config(place: &Place, old: &str, new: &str) {
    let path = place.path().join("sprag.toml");
    let text = std::fs::read_to_string(&path).expect("the project is configured");
    std::fs::write(path, text.replace(old, new)).expect("the directory is writable");
}

fn config(endpoint: &str, settings: &str) -> String {
    format!(
        "host.console = '127.0.0.1:0'\nhandler.orders = {{ limits.time = '1h', grant = ['state'] }}\n\
         [[endpoint]]\nname = '{endpoint}'\nsource = {{ transport = 'bus', queue = '{endpoint}' }}\n\
         inbox = false\nconcurrency = 2\nstart_without = ['store:main', 'store:embedded', 'store:own', 'endpoint:orders']\n\
         {settings}"
    )
}

fn create_token(host: &Host, name: &str) -> String {
    let created = host.api().post("/api/tokens", name, &json!({ "name": name, "role": "reader" })).unwrap().ok();
    created["token"].as_str().unwrap().to_owned()
}

fn accepts(host: &Host, token: &str) -> bool {
    let status = host.api().with_token(token).get("/api/me").unwrap().status;
    assert!(status == 200 || status == 401, "{status}");
    status == 200
}

#[test]
fn hosts_bring_their_tokens_and_versions_into_the_group_and_leave_with_a_copy() {
    let services = Services::start();
    let [first, second] = [project(""), project("")];
    let host = services.run(&first, "orders", ALONE);
    let first_token = create_token(&host, "ci");
    host.stop();
    let host = services.run(&second, "orders", ALONE);
    let second_token = create_token(&host, "ci");
    deploy(&second, "round-up", "");
    host.stop();

    let first_host = services.run(&first, "orders", MEMBER);
    let second_host = services.run(&second, "orders", MEMBER);
    assert!(accepts(&first_host, &second_token) && accepts(&second_host, &first_token));
    wait_for_version(&first_host, 2);
    second_host.stop();
    services.broker.send("orders", &[order("a", 1)]);
    assert_eq!(completed_by(&first_host, "a-1"), digest("round-up"));

    // The stopped host still has both tokens and its deployment in its data directory.
    first_host.api().delete("/api/tokens/ci").unwrap().ok();
    release(&first, "rollback orders");
    let later_token = create_token(&first_host, "later");
    first_host.stop();
    for settings in [MEMBER, ALONE] {
        let host = services.run(&second, "orders", settings);
        wait_for_version(&host, 1);
        assert_eq!(states(&host.get(HISTORY)), "2 inactive, 1 live");
        assert!(accepts(&host, &later_token) && !accepts(&host, &first_token) && !accepts(&host, &second_token));
        host.stop();
    }
}

#[test]
fn a_host_does_not_wait_for_the_files_of_other_hosts() {
    let services = Services::start();
    let old_image = project("");
    std::fs::copy(guest("test-noop"), old_image.handler("extra")).unwrap();
    services.run(&old_image, "orders", ALONE).stop();
    let old_host = services.run(&old_image, "orders", MEMBER);
    wait_for(&old_host, "/api/handlers/extra/history", |history| states(history) == "1 live");

    let new_image = project("");
    std::fs::write(new_image.handler("orders"), version("round-up")).unwrap();
    let new_host = services.run(&new_image, "orders", MEMBER);
    assert_eq!(new_host.items("/api/handlers").len(), 1);
    assert_eq!(old_host.items("/api/handlers").len(), 2);
    old_host.stop();
    services.broker.send("orders", &[order("a", 1)]);
    assert_eq!(completed_by(&new_host, "a-1"), digest("round-up"));
}

#[test]
fn a_token_that_is_revoked_outside_the_group_does_not_return() {
    let services = Services::start();
    let place = project("");
    let host = services.run(&place, "orders", MEMBER);
    let [revoked, kept] = ["revoked", "kept"].map(|name| create_token(&host, name));
    host.stop();
    let host = services.run(&place, "orders", ALONE);
    host.api().delete("/api/tokens/revoked").unwrap().ok();
    host.stop();
    let host = services.run(&place, "orders", MEMBER);
    assert!(!accepts(&host, &revoked) && accepts(&host, &kept));
}

#[test]
fn another_service_that_opens_the_database_gets_no_tokens() {
    let services = Services::start();
    let [orders, other] = [project(""), project("")];
    let token = create_token(&services.run(&orders, "orders", MEMBER), "ci");
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    std::fs::write(other.path().join("own.txt"), database.url()).unwrap();
    let config = "host.console = '127.0.0.1:0'\nhost.engine = 'own'\nhandler.orders.grant = ['state']\n\
                  store.own = { kind = 'postgres', url = 'file:own.txt' }\nendpoint = [{ name = 'orders' }]";
    services.configure(&other, config);
    assert!(!accepts(&other.run(), &token));
}

mod stress {
    use super::*;

    #[test]
    fn services_in_one_database_share_nothing() {
        let services = Services::start();
        let [orders, returns] = [project(""), project("")];
        let orders_host = services.run(&orders, "orders", MEMBER);
        let returns_host = services.run(&returns, "returns", MEMBER);
        let token = create_token(&returns_host, "ci");
        deploy(&returns, "round-up", "");
        returns_host.stop();

        // Not even if a data directory moves from one to the other.
        for _ in 0..2 {
            let moved = services.run(&returns, "orders", MEMBER);
            wait_for_version(&moved, 1);
            assert!(!accepts(&orders_host, &token) && !accepts(&moved, &token));
            assert_eq!(states(&orders_host.get(HISTORY)), "1 live");
            moved.kill();
        }
    }

    #[test]
    fn an_erasure_reaches_the_shadow_report_of_the_group() {
        let services = Services::start();
        let place = project("");
        let host = services.run(&place, "orders", MEMBER);
        deploy(&place, "round-up", "--shadow");
        // A busy host may drop shadow runs.
        for position in 1.. {
            services.broker.send("orders", &[order("ada-lovelace", position)]);
            let report =
                wait_for(&host, SHADOW_REPORT, |it| it["types"][0]["compared"] == 1 || it["dropped"] == position);
            if report["dropped"] != position {
                assert!(report.to_string().contains("ada-lovelace"), "{report}");
                break;
            }
        }
        run(&place, "forget --session ada-lovelace --reason test --yes").done();
        assert!(!host.get(SHADOW_REPORT).to_string().contains("ada-lovelace"));
    }
}
