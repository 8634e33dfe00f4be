//! Handlers' times are right on a PostgreSQL server in any time zone, or the host does not start.

use sprag_core::sql::{Mode, Statement, TransactionId, Value};
use sprag_embedded::Engine;
use sprag_postgres::{Options, PostgresStore};
use sprag_store::{Records as _, Sql};
use sprag_testkit::{
    databases::{PASSWORD, PgBouncer, USER},
    store::sample,
    wait::HANG_GUARD,
};
use sprag_tests::{flow, host::PATIENCE};

use super::{Postgres, call, shop, write};

const TABLES: &str = "CREATE TABLE reservation (expires TIMESTAMP); CREATE TABLE payment (paid TIMESTAMP);";
const REFUSAL: &str = "the server's time zone is Asia/Tokyo";
const MINUTE: i64 = 60_000_000;
/// 2026-01-31T23:30:00Z, which is in February in Berlin and Tokyo.
const PAID: i64 = 1_769_902_200_000_000;
/// 2026-10-25T01:30:00Z, the second time that Berlin's clocks show 02:30 on that day.
const REPEATED: i64 = 1_792_891_800_000_000;

impl Postgres {
    fn in_zone(zone: &str) -> Self {
        let postgres = Self::new();
        postgres.set_zone(zone);
        postgres
    }

    fn set_zone(&self, zone: &str) {
        self.execute(&format!("ALTER DATABASE {} SET timezone = '{zone}'", self.database.name()));
    }

    /// Creates [`TABLES`], and returns the options of a store whose handlers may use them.
    fn with_tables(&self) -> impl Fn(&str) -> Options + use<> {
        let role = self.runtime.block_on(self.database.role());
        self.execute(&format!("{TABLES} GRANT ALL ON reservation, payment TO {role}"));
        move |url| Options {
            sql_role: Some(role.clone()),
            statement_timeout: HANG_GUARD,
            connect_timeout: HANG_GUARD,
            ..Options::new(url)
        }
    }

    /// The error of the host's check.
    fn refusal(&self, options: &Options) -> Option<String> {
        self.runtime.block_on(PostgresStore::check_time_zone(options)).err().map(|error| error.to_string())
    }
}

/// A handler's transaction, which is never committed.
struct Run<'a> {
    sql: &'a dyn Sql,
    id: TransactionId,
}

impl<'a> Run<'a> {
    async fn begin(sql: &'a dyn Sql) -> Self {
        Self { sql, id: sql.begin(&sample::endpoint()).await.expect("a transaction begins") }
    }

    /// The values of all rows.
    async fn values(&self, text: &str, parameters: &[Value]) -> Vec<Value> {
        let statement = Statement { mode: Mode::Typed, ..sample::statement(text, parameters.to_vec()) };
        self.sql.statement(self.id, statement).await.expect(text).rows.concat()
    }

    async fn check_reservations(&self) {
        let [Value::Timestamp(now)] = self.values("SELECT now()", &[]).await[..] else { panic!("now() is a time") };
        let expired = "SELECT count(*) FROM reservation WHERE expires < now()";
        let times = [Value::Timestamp(now - 15 * MINUTE), Value::Timestamp(now + 15 * MINUTE)];
        self.values("INSERT INTO reservation VALUES ($1)", &times[1..]).await;
        assert_eq!(self.values(expired, &[]).await, [Value::Integer(0)]);
        self.values("INSERT INTO reservation VALUES ($1)", &times[..1]).await;
        assert_eq!(self.values(expired, &[]).await, [Value::Integer(1)]);
    }

    /// `month` is the payment's month in the connection's zone.
    async fn check_payment(&self, month: i64) {
        let paid = [Value::Timestamp(PAID)];
        self.values("INSERT INTO payment VALUES ($1)", &paid).await;
        self.values("INSERT INTO payment VALUES ($1::timestamptz)", &paid).await;
        let read = "SELECT paid, extract(month FROM paid::timestamptz)::int FROM payment WHERE paid = $1";
        let row = [Value::Timestamp(PAID), Value::Integer(month)];
        assert_eq!(self.values(read, &paid).await, [row.clone(), row].concat());
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.sql.roll_back(self.id);
    }
}

fn naming(url: &str, zone: &str) -> String {
    format!("{url}{}options=-ctimezone%3D{zone}", if url.contains('?') { '&' } else { '?' })
}

#[test]
fn a_reservation_and_a_payment_are_right_on_the_embedded_engine() {
    let place = shop(TABLES);
    place.sprag(&["migrate"]).done();
    flow::runtime().block_on(async {
        let engine = Engine::open(sprag_embedded::Options::new(place.path().join(".sprag"))).unwrap();
        let run = Run::begin(&engine).await;
        run.check_reservations().await;
        run.check_payment(1).await;
    });
}

#[test]
fn a_reservation_and_a_payment_are_right_in_the_named_zone_also_behind_a_pooler_and_after_a_reset() {
    let postgres = Postgres::in_zone("Asia/Tokyo");
    let options = postgres.with_tables();
    let pooler = PgBouncer::start(&postgres.database, "pool_mode = session");
    for url in [postgres.database.url().to_owned(), pooler.url()] {
        for (zone, month) in [("UTC", 1), ("Europe/Berlin", 2), ("America/St_Johns", 1)] {
            postgres.runtime.block_on(async {
                let store = PostgresStore::open(options(&naming(&url, zone))).await.unwrap();
                let run = Run::begin(store.sql().unwrap()).await;
                run.check_reservations().await;
                for reset in ["RESET ALL", "RESET timezone", "SET LOCAL TIME ZONE DEFAULT"] {
                    run.values("SET TIME ZONE 'Asia/Dubai'", &[]).await;
                    assert_eq!(run.values("SHOW timezone", &[]).await, [Value::Text("Asia/Dubai".into())]);
                    run.values(reset, &[]).await;
                    assert_eq!(run.values("SHOW timezone", &[]).await, [Value::Text(zone.into())], "{reset}");
                }
                run.check_payment(month).await;
            });
        }
    }
}

#[test]
fn local_times_are_converted_as_postgresql_casts_them() {
    let postgres = Postgres::new();
    let options = postgres.with_tables()(&naming(postgres.database.url(), "Europe/Berlin"));
    postgres.execute("CREATE DOMAIN moment AS timestamp");
    postgres.runtime.block_on(async {
        let store = PostgresStore::open(options).await.unwrap();
        let run = Run::begin(store.sql().unwrap()).await;
        for local in ["2026-01-31 12:00", "2026-07-31 12:00", "2026-03-29 02:30", "2026-10-25 02:30", "1960-01-01"] {
            let read = "SELECT t::timestamptz, t, t::moment, ARRAY[t] FROM CAST($1::text AS timestamp) AS t";
            let row = run.values(read, &[Value::Text(local.into())]).await;
            let instant = || row[0].clone();
            assert_eq!(row[1..], [instant(), instant(), Value::Array(vec![instant()])], "{local}");
        }
        for time in [PAID, REPEATED - 60 * MINUTE, REPEATED].map(Value::Timestamp) {
            let compare = "SELECT $1::timestamptz::timestamp = ALL($2::timestamp[] || $3::moment::timestamp)";
            let parameters = [time.clone(), Value::Array(vec![time.clone()]), time];
            assert_eq!(run.values(compare, &parameters).await, [Value::Boolean(true)], "{parameters:?}");
        }
    });
}

#[test]
fn only_a_server_that_is_always_in_utc_needs_no_named_zone() {
    let postgres = Postgres::new();
    let options = postgres.with_tables()(postgres.database.url());
    for zone in ["UTC", "Etc/UTC", "GMT", "UCT", "Zulu", "Etc/GMT+0", "Atlantic/Reykjavik"] {
        postgres.set_zone(zone);
        assert_eq!(postgres.refusal(&options), None, "{zone}");
    }
    for zone in ["Europe/London", "Atlantic/Azores", "Africa/Casablanca", "Etc/GMT+1"] {
        postgres.set_zone(zone);
        assert!(postgres.refusal(&options).is_some_and(|text| text.contains(zone)), "{zone}");
        assert_eq!(postgres.refusal(&Options { sql_endpoints: 0, ..options.clone() }), None, "{zone}");
    }
    postgres.set_zone("UTC");
    let name = postgres.database.name();
    postgres.execute(&format!("ALTER ROLE CURRENT_USER IN DATABASE {name} SET timezone = 'Asia/Tokyo'"));
    assert!(postgres.refusal(&options).is_some_and(|text| text.contains(REFUSAL)));

    // A host that has passed the check stays in UTC if the server's zone changes.
    postgres.runtime.block_on(async {
        let store = PostgresStore::open(options).await.unwrap();
        Run::begin(store.sql().unwrap()).await.check_reservations().await;
    });
}

#[test]
fn both_remedies_work_in_every_syntax() {
    let postgres = Postgres::in_zone("Asia/Tokyo");
    let options = postgres.with_tables();
    let url = postgres.database.url();
    let (host, port, name) = sprag_postgres::addresses(url).unwrap().remove(0);
    let libpq = format!("host={host} port={port} dbname={name} user={USER} password={PASSWORD}");
    let npgsql = format!("Host={host};Port={port};Database={name};Username={USER};Password={PASSWORD}");
    for (base, separator, existing) in [
        (url, "&", ""),
        (url, "&", "options=-cwork_mem%3D5MB"),
        (&libpq, " ", ""),
        (&libpq, " ", "options=-cwork_mem=5MB"),
        (&npgsql, ";", ""),
    ] {
        let refusal = postgres.refusal(&options(&format!("{base}{separator}{existing}"))).expect(base);
        assert!(!refusal.contains(PASSWORD), "{refusal}");
        let remedies = Vec::from_iter(refusal.split('`').skip(1).step_by(2));
        assert_eq!(remedies.len(), 2, "{refusal}");
        for (remedy, zone) in remedies.into_iter().zip(["UTC", "Asia/Tokyo"]) {
            let setting = remedy.replace("...", existing.trim_start_matches("options="));
            let options = options(&format!("{base}{separator}{setting}"));
            assert_eq!(postgres.refusal(&options), None, "{setting}");
            let found = postgres.runtime.block_on(async {
                let store = PostgresStore::open(options).await.unwrap();
                let read = "SELECT current_setting('timezone'), current_setting('work_mem') = '5MB'";
                Run::begin(store.sql().unwrap()).await.values(read, &[]).await
            });
            assert_eq!(found, [Value::Text(zone.into()), Value::Boolean(!existing.is_empty())], "{setting}");
        }
    }
    let unknown = postgres.runtime.block_on(PostgresStore::open(options(&naming(url, "Europe/Nowhere"))));
    assert!(unknown.unwrap_err().to_string().contains("use an IANA name"));
}

#[test]
fn commands_refuse_an_unnamed_zone_and_change_nothing() {
    let postgres = Postgres::in_zone("Asia/Tokyo");
    let place = shop(&format!("{TABLES} INSERT INTO payment VALUES (TIMESTAMPTZ '2026-01-31 23:30Z')"));
    postgres.serve(&place);
    let assert_refused = |output: String| {
        let remedies = ["`options=-ctimezone%3DUTC`", "`options=-ctimezone%3DAsia/Tokyo`"];
        assert!(output.contains(REFUSAL) && remedies.iter().all(|it| output.contains(it)), "{output}");
        assert!(!output.contains(PASSWORD), "{output}");
    };
    for arguments in [&["run"][..], &["dev", "."]] {
        write(&place, "host.log", "");
        let mut host = place.spawn(arguments);
        assert_eq!(host.wait(PATIENCE).code(), Some(78), "{}", host.log());
        assert_refused(host.log());
    }
    postgres.execute("DELETE FROM sprag_upgrade");
    for arguments in [&["check"][..], &["migrate"], &["upgrade"], &["upgrade", "--apply", "--yes"]] {
        let ended = place.sprag(arguments);
        assert_ne!(ended.code, Some(0), "{ended:?}");
        assert_refused(ended.stdout + &ended.stderr);
    }
    assert_eq!(postgres.number("SELECT count(*) FROM pg_tables WHERE tablename = 'payment'"), 0);

    let report = place.sprag(&["upgrade", "--json"]).json();
    let line = report["defaults"][0]["line"].as_str().unwrap();
    flow::set_url(&place, &format!("{}&{line}", postgres.database.url()));
    for arguments in [&["upgrade", "--apply", "--yes"][..], &["migrate"], &["check"]] {
        place.sprag(arguments).done();
    }
    let _host = place.run();
    // The commit of the first run resets the connection.
    for script in ["sql main SET TIME ZONE 'Asia/Dubai'\nvalues SELECT paid FROM payment", "values TABLE payment"] {
        assert_eq!(call(&place, script), ["2026-01-31 23:30:00"]);
    }
    assert_eq!(call(&place, "values SHOW timezone"), ["UTC"]);
}
