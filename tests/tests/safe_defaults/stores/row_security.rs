//! A host does not start while row-level security would make its handlers' updates do nothing.

use sprag_tests::host::{PATIENCE, Place};

use super::{Postgres, call, shop, write};

const TABLE: &str = "CREATE TABLE orders (id int, paid int); INSERT INTO orders VALUES (1, 0), (2, 0);";
const REFUSAL: &str = "row-level security can hide rows of orders from it";
const PAY: &str = "sql main UPDATE orders SET paid = paid + 1\nselect main SELECT count(*) FROM orders";

#[track_caller]
fn assert_does_not_start(place: &Place, arguments: &[&str], remedy: &str) {
    write(place, "host.log", "");
    let mut host = place.spawn(arguments);
    assert_eq!(host.wait(PATIENCE).code(), Some(1), "{}", host.log());
    assert!(host.log().contains(REFUSAL) && host.log().contains(remedy), "{}", host.log());
}

#[test]
fn a_host_starts_only_once_a_policy_names_its_role() {
    let postgres = Postgres::new();
    let place = shop(TABLE);
    let role = postgres.serve(&place);
    place.sprag(&["migrate"]).done();
    postgres.execute("ALTER TABLE orders ENABLE ROW LEVEL SECURITY");
    let remedy = format!("CREATE POLICY handlers ON orders TO \"{role}\" USING (true)");
    assert_does_not_start(&place, &["run"], &remedy);

    // The store's user is subject to this policy too, which does not show that handlers should be.
    postgres.execute("ALTER TABLE orders FORCE ROW LEVEL SECURITY; CREATE POLICY tenants ON orders USING (id = 0)");
    assert_does_not_start(&place, &["run"], &remedy);
    let checked = place.sprag(&["check"]);
    assert!(checked.code != Some(0) && format!("{checked:?}").contains(REFUSAL), "{checked:?}");
    assert!(place.sprag(&["doctor"]).stdout.contains(REFUSAL));

    postgres.execute(&format!("CREATE POLICY handlers ON orders TO {role} USING (id = 1)"));
    place.sprag(&["check"]).done();
    let _host = place.run();
    assert_eq!(call(&place, PAY), ["1"]);
    postgres.execute("ALTER TABLE orders DISABLE ROW LEVEL SECURITY");
    assert_eq!(postgres.number("SELECT sum(paid) FROM orders"), 1);
}

#[test]
fn a_migration_that_hides_rows_is_reported_and_a_later_one_can_add_the_policy() {
    let postgres = Postgres::new();
    let place = shop(&format!("{TABLE} ALTER TABLE orders ENABLE ROW LEVEL SECURITY"));
    let role = postgres.serve(&place);
    assert_does_not_start(&place, &["dev", "."], "BYPASSRLS");
    let ended = place.sprag(&["migrate"]);
    assert!(ended.code == Some(1) && ended.stderr.contains(REFUSAL), "{ended:?}");

    write(&place, "migrations/2_policy.sql", &format!("CREATE POLICY handlers ON orders TO {role} USING (true)"));
    let _host = place.dev();
    assert_eq!(call(&place, PAY), ["2"]);
}
