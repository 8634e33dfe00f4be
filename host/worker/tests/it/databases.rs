//! What a host does to a database that others use as well.

use std::time::Duration;

use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_transport::Part;
use sprag_worker::InboxConfig;

use crate::{
    bench::on_bench,
    crash_table::{count_up, make_table},
    world::{Bench, HOUR, SOURCE, Setup, World, fails, retries, until},
};

on_bench! { postgres Postgres:
    nothing_is_held_while_a_retry_waits
    a_purge_that_the_database_refuses
}
on_bench! { sql_server SqlServer:
    nothing_is_held_while_a_retry_waits
    a_purge_that_the_database_refuses
}
crate::bench::on_bench! { postgres_engine PostgresEngine: nothing_is_held_while_a_retry_waits }

/// Transactions of the host that are open.
const OPEN: &str = "SELECT count(*) FROM pg_stat_activity \
                    WHERE datname = current_database() AND pid <> pg_backend_pid() AND xact_start IS NOT NULL";

/// A51: a run that failed has let go of everything, though it had changed rows.
async fn nothing_is_held_while_a_retry_waits(bench: Bench) {
    let mut retry = retries(2).expect("there is a policy");
    retry.schedule.base = HOUR;
    let world = World::build(bench, Setup { retry: Some(retry), ..Setup::default() }, |input, number| async move {
        count_up(&input).await;
        (if number == 1 { fails("not yet") } else { End::Done }, UnitOfWork::default())
    })
    .await;
    make_table(&world).await;
    let client = world.database().client().await;
    world.go().await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Failed).await;
    until("the retry is scheduled", async || world.peek(SOURCE, Part::Scheduled).await.len() == 1).await;
    // The relay looks in now and then, for a moment each time.
    until("nothing is held while it waits", async || {
        client.query_one(OPEN, &[]).await.expect("it answers").get::<_, i64>(0) == 0
    })
    .await;
    world.act_and_wait(ActionKind::Resubmit, "E").await;
    world.until_outcome("E", Outcome::Completed).await;
    let done = client.query("SELECT event FROM public.done", &[]).await.expect("the table can be read");
    assert_eq!(done.len(), 1, "of two runs one took effect");
    world.end().await;
}

/// A53: it is tried again and counted, disturbs nothing, and does its work once it can.
async fn a_purge_that_the_database_refuses(bench: Bench) {
    let moment = Duration::from_millis(50);
    let remembers = InboxConfig { retention: moment, cleanup_interval: moment, ..InboxConfig::default() };
    let world = World::build(bench, Setup { remembers, ..Setup::default() }, |_, _| async {
        (End::Done, UnitOfWork::default())
    })
    .await;
    let inbox = if bench == Bench::SqlServer { "nimbus.\"InboxMessages\"" } else { "sprag_inbox" };
    let client = world.database().client().await;
    let refuse = format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE insufficient_privilege; END $$; \
         CREATE TRIGGER refuse BEFORE DELETE ON {inbox} FOR EACH ROW EXECUTE FUNCTION refuse()"
    );
    client.batch_execute(&refuse).await.expect("a trigger can be made");
    world.go().await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    until("purges fail", async || world.count(|counters| &counters.purge_errors) >= 3).await;
    world.send_events("s", &["E2"]).await;
    world.until_outcome("E2", Outcome::Completed).await;
    client.batch_execute(&format!("DROP TRIGGER refuse ON {inbox}")).await.expect("it can be dropped");
    until("what is old has gone", async || !world.is_recorded("m-E1").await && !world.is_recorded("m-E2").await).await;
    world.end().await;
}
