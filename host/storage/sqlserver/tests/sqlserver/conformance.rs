//! The suite that every store passes.

use std::sync::Arc;

use sprag_store::inbox::InboxOf;

use crate::support::{Server, fresh};

// At least one rule for each table and kind of conflict. `variants` has all of them.
sprag_testkit::store_conformance!(@rules fresh, (flavor = "multi_thread"),
    writes::all_parts_of_a_write_are_there_together
    writes::thirty_two_concurrent_records_of_one_key
    writes::a_decision_comes_back_as_it_was
    writes::history_keeps_every_line_in_order
    writes::a_kept_message_survives_whole
    batches::a_batch_is_written_checked_and_forgotten_in_order
    batches::concurrent_batches_and_fences_are_serializable
    erase::events_actions_and_unclaimed_outbox_rows_are_erased
    expiry::only_expired_keys_are_purged
    identity::case_and_trailing_space_matter
    state::values_versions_and_deletion
    state::scans_are_in_byte_order_and_bounded
    state::a_read_that_changed_is_a_conflict_and_writes_nothing
    workflows::workflows_are_filtered_and_listed_newest_first
    outbox::rows_leave_in_order_and_are_claimed_once
    outbox::a_failed_row_backs_off_and_holds_its_session
    outbox::a_message_survives_the_outbox_whole
    actions::one_open_action_per_event
    actions::one_open_action_per_session
    claims::a_taken_event_id_refuses_the_whole_write
    expectations::a_changed_event_refuses_the_whole_write
    listings::events_are_filtered
    listings::failure_groups_count_alike_failures
    listings::audit_is_filtered
    pauses::a_pause_is_kept_replaced_and_ended
    purge::old_outcomes_go_with_their_history
    leases::a_lapsed_lease_is_taken_over_by_one
    leases::a_handoff_is_kept_until_it_is_settled
);

mod variants {
    use super::fresh;

    sprag_testkit::store_conformance!(fresh, flavor = "multi_thread");
    sprag_testkit::lease_conformance!(fresh, flavor = "multi_thread");
}

mod as_an_inbox {
    use super::*;

    async fn fresh() -> (Arc<InboxOf>, Server) {
        let (store, server) = super::fresh().await;
        (Arc::new(InboxOf::new(store)), server)
    }

    mod variants {
        sprag_testkit::inbox_conformance!(super::fresh, flavor = "multi_thread");
    }
}
