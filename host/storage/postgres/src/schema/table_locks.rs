//! Takes a migration's locks before its first step, in the order in which commits take theirs. In the order of the
//! steps, every attempt could deadlock with a busy host.

/// Hosts queue behind a waiting migration. The limit is below the default `deadlock_timeout`, so that the migration
/// loses a deadlock, not a commit.
pub(super) const SHORT_TIMEOUT: &str = "SET LOCAL lock_timeout = '600ms';\n";

/// Autovacuum yields only to a lock that has waited for `deadlock_timeout`.
const VACUUM_TIMEOUT: &str = "PERFORM set_config('lock_timeout', (setting::bigint + 1000)::text, true) \
     FROM pg_settings WHERE name = 'deadlock_timeout';\n";

const COMMIT_ORDER: [&str; 14] = [
    "sprag_staged",
    "sprag_audit",
    "sprag_fence",
    "sprag_lease",
    "sprag_decision",
    "sprag_inbox",
    "sprag_final",
    "sprag_state",
    "sprag_event",
    "sprag_history",
    "sprag_outbox",
    "sprag_action",
    "sprag_lane",
    "sprag_message",
];

/// Locks the existing tables that `script` alters, or on which it creates an index or a trigger. A first pass stops
/// autovacuum with a mode that blocks no host.
pub(super) fn lock_tables_of(script: &str) -> String {
    let words = Vec::from_iter(script.split_whitespace());
    let mut against_vacuum = String::new();
    let mut against_hosts = String::new();
    for table in COMMIT_ORDER {
        let mode = if words.windows(3).any(|phrase| phrase == ["ALTER", "TABLE", table]) {
            "ACCESS EXCLUSIVE"
        } else if words.windows(2).any(|phrase| phrase == ["ON", table]) {
            "SHARE ROW EXCLUSIVE"
        } else {
            continue;
        };
        let lock = |mode| format!("IF to_regclass('{table}') IS NOT NULL THEN LOCK {table} IN {mode} MODE; END IF;\n");
        against_vacuum.push_str(&lock("SHARE UPDATE EXCLUSIVE"));
        against_hosts.push_str(&lock(mode));
    }
    format!("DO $$ BEGIN\n{VACUUM_TIMEOUT}{against_vacuum}{SHORT_TIMEOUT}{against_hosts}END $$;\n")
}
