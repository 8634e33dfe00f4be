//! The check of row-level security.

use sprag_postgres::{Options, PostgresStore};
use sprag_testkit::databases::migrated_database;

use crate::support::options;

#[tokio::test]
async fn tables_are_named_if_policies_hide_rows_unintentionally() {
    let database = migrated_database().await;
    let role = database.role().await;
    let client = database.client().await;
    let options = Options { sql_role: Some(role.clone()), ..options(database.url()) };
    let table = "CREATE TABLE item AS SELECT 1 AS id; ALTER TABLE item ENABLE ROW LEVEL SECURITY";
    client.batch_execute(table).await.unwrap();
    PostgresStore::check_row_security(&options).await.expect("the role cannot use the table");
    for (change, is_intended) in [
        ("GRANT ALL ON item TO @", false),
        ("CREATE POLICY a ON item USING (id = 2)", false),
        ("CREATE POLICY b ON item FOR SELECT USING (true)", false),
        ("CREATE POLICY c ON item TO pg_monitor USING (true)", false),
        ("CREATE POLICY d ON item USING (true)", false),
        ("CREATE POLICY e ON item AS RESTRICTIVE USING (id = 2)", false),
        ("ALTER ROLE @ BYPASSRLS", false),
        ("ALTER ROLE @ NOBYPASSRLS; ALTER TABLE item OWNER TO @", false),
        ("ALTER TABLE item FORCE ROW LEVEL SECURITY", false),
        ("ALTER POLICY e ON item TO @", true),
    ] {
        client.batch_execute(&format!("RESET ROLE; {change}; SET ROLE @").replace('@', &role)).await.unwrap();
        let is_hidden = client.execute("UPDATE item SET id = id", &[]).await.unwrap() == 0;
        let refusal = PostgresStore::check_row_security(&options).await.err().map(|error| error.to_string());
        assert_eq!(refusal.is_some(), is_hidden && !is_intended, "{change}: {refusal:?}");
        let remedy = if change.contains("RESTRICTIVE") { "restrictive policy \"e\" on item" } else { "BYPASSRLS" };
        let is_named = |text: &String| text.contains("can hide rows of item from") && text.contains(remedy);
        assert!(refusal.iter().all(is_named), "{change}: {refusal:?}");
    }
}
