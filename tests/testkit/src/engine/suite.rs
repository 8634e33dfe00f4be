//! The macro that lists the rules and turns each into a test.

/// Defines a test for every rule for engines: see [`transport_conformance!`](crate::transport_conformance).
#[macro_export]
macro_rules! engine_conformance {
    ($make:path, each = $each:ident ! $(, $option:ident = $value:expr)*) => {
        $crate::engine_conformance!(@all [$each] $make, ($($option = $value),*));
    };
    ($make:path $(, $option:ident = $value:expr)*) => {
        $crate::engine_conformance!(@all [] $make, ($($option = $value),*));
    };
    (@all $each:tt $make:path, $options:tt) => {
        $crate::transport_conformance!(@rules engine $each $make, $options,
            commits::success_is_visible_together
            commits::a_failure_schedules_blocks_and_completes
            commits::an_idle_state_is_written_as_none
            commits::parking_moves_the_message
            commits::a_parked_copy_is_completed
            commits::a_dead_letter_carries_its_reason
            commits::a_scheduled_retry_is_cancelled
            commits::cancelling_what_is_gone_is_no_error
            commits::a_plain_delivery_is_completed
            commits::enqueued_and_outgoing_messages_arrive_once
            commits::a_lost_session_drops_all
            commits::a_lost_delivery_drops_all
            commits::a_state_conflict_drops_all_and_the_lock_stays
            commits::an_outgoing_message_to_nowhere_is_refused
            commits::a_recorded_delivery_is_settled_and_changes_nothing_more
            commits::what_an_earlier_decision_left_is_carried_out
            commits::a_dropped_caller_does_not_stop_a_commit
            batches::a_backlog_is_committed_in_order_and_in_batches
            batches::a_batch_is_written_whole_or_not_at_all
            batches::a_failing_message_uses_no_deliveries_of_its_successors
            batches::expired_locks_cost_a_prefetched_message_one_delivery_at_most
            batches::a_superseded_claim_cannot_commit
            batches::an_id_can_be_reused_at_once_without_an_inbox
            batches::claims_respect_the_capacity_and_a_suspension
        );
    };
}
