//! The macros that list the rules and turn each into a test.

/// Defines a test for every rule.
///
/// ```ignore
/// async fn fresh() -> (Arc<MyStore>, TempDir) { .. }
/// crate::store_conformance!(fresh);
/// ```
///
/// The second part of the pair is kept until the test ends. Options after the function go to `#[tokio::test(..)]`.
#[macro_export]
macro_rules! store_conformance {
    ($make:path $(, $option:ident = $value:expr)*) => {
        $crate::store_conformance!(@rules $make, ($($option = $value),*),
            writes::all_parts_of_a_write_are_there_together
            writes::a_fresh_delivery_is_unknown
            writes::recording_again_keeps_the_first_time
            writes::thirty_two_concurrent_records_of_one_key
            writes::with_the_inbox_off_records_are_not_asked
            writes::the_first_decision_wins
            writes::concurrent_decisions_have_one_winner
            writes::a_late_success_cannot_record_what_failed_first
            writes::an_existing_record_drops_the_unit_of_work
            writes::a_decision_comes_back_as_it_was
            writes::a_decision_that_is_done_is_forgotten
            writes::final_ids_are_found_by_own_and_source_id
            writes::a_final_outcome_is_not_overwritten
            writes::fewer_attempts_do_not_overwrite_more
            writes::if_absent_writes_only_where_nothing_is
            writes::a_resubmission_writes_over_a_final_outcome
            writes::what_an_outcome_does_not_say_stays
            writes::a_duplicate_adds_a_line_and_a_count
            writes::history_keeps_every_line_in_order
            writes::a_kept_message_survives_whole
            writes::a_kept_message_stays_until_another_is_kept
            writes::a_dropped_caller_does_not_stop_a_write
            batches::a_batch_is_written_checked_and_forgotten_in_order
            batches::a_refused_write_refuses_its_batch
            batches::only_the_newest_token_writes
            batches::a_purged_fence_never_becomes_valid_again
            batches::concurrent_batches_and_fences_are_serializable
            batches::outcomes_are_replaced_as_the_rules_say
            batches::events_are_taken_as_the_rules_say
            components::parts_are_kept_until_their_component_is_deleted
            erase::events_actions_and_unclaimed_outbox_rows_are_erased
            erase::recordings_and_call_records_are_found
            expiry::an_expired_key_is_absent
            expiry::only_expired_keys_are_purged
            expiry::a_recording_lives_as_long_as_the_kept_message
            identity::odd_characters_are_kept_apart
            identity::case_and_trailing_space_matter
            identity::endpoints_do_not_meet
            identity::one_endpoint_one_id_two_event_types
            state::values_versions_and_deletion
            state::versions_are_never_used_twice
            state::scans_are_in_byte_order_and_bounded
            state::prefixes_are_plain_text
            state::endpoints_have_their_own_state
            state::a_read_that_changed_is_a_conflict_and_writes_nothing
            state::a_read_of_an_absent_key_conflicts_with_its_creation
            state::a_scan_conflicts_with_a_new_key
            state::a_bounded_scan_holds_when_keys_beyond_it_change
            state::two_writers_of_one_key_have_one_winner
            workflows::workflows_are_filtered_and_listed_newest_first
            workflows::workflow_counts_follow_writes_deletions_and_expiry
            outbox::rows_leave_in_order_and_are_claimed_once
            outbox::a_lapsed_claim_is_given_again
            outbox::a_released_claim_is_given_again
            outbox::concurrent_claims_share_no_row
            outbox::a_claimed_session_waits_and_others_go
            outbox::a_failed_row_backs_off_and_holds_its_session
            outbox::a_relay_gets_rows_of_its_endpoints_only
            outbox::a_claim_keeps_to_its_destinations_and_bytes
            outbox::an_ordered_claim_waits_for_earlier_rows_of_its_destination
            outbox::a_poison_row_waits_for_an_operator
            outbox::a_prefix_selects_all_entities_of_a_broker
            outbox::only_a_current_claim_is_renewed
            outbox::rows_are_counted_by_endpoint
            outbox::messages_without_a_session_do_not_wait_for_each_other
            outbox::failing_rows_keep_no_new_one_waiting
            outbox::a_failed_row_comes_behind_none
            outbox::a_message_survives_the_outbox_whole
            actions::one_open_action_per_event
            actions::one_open_action_per_session
            actions::concurrent_actions_have_one_winner
            actions::each_action_on_its_own_merits
            actions::an_idempotency_key_answers_with_the_first_action
            actions::the_message_of_an_accepted_action_waits_to_be_sent
            actions::batches_share_one_audit_entry
            actions::targets_are_the_events_of_one_endpoint
            actions::concurrent_calls_get_their_own_actions
            actions::an_action_ends_once
            actions::a_conflict_ends_an_action_too
            actions::a_record_is_skipped_as_it_was_seen
            actions::what_an_operator_changed_stays_as_it_was_too
            actions::audit_shows_who_when_why
            actions::open_actions_are_those_of_one_session
            actions::an_action_that_ended_after_the_snapshot_still_wins
            actions::unrelated_and_ineffective_actions_do_not_compete
            claims::a_taken_event_id_refuses_the_whole_write
            claims::a_row_without_a_source_id_can_be_claimed
            claims::concurrent_claims_have_one_winner
            expectations::a_changed_event_refuses_the_whole_write
            expectations::a_recorded_first_delivery_is_only_a_duplicate
            expectations::concurrent_writes_to_an_event_have_one_winner
            listings::unsupported_events_form_groups_in_order_of_arrival
            listings::two_thousand_five_hundred_events_without_loss_or_repeat
            listings::events_come_newest_first
            listings::events_are_filtered
            listings::events_are_found_by_correlation_id
            listings::what_was_put_back_is_pending
            listings::find_events_knows_every_id
            listings::failure_groups_count_alike_failures
            counts::counts_equal_a_recount
            listings::numbers_and_ids_make_no_group
            listings::sessions_with_an_unresolved_event_are_counted
            listings::inbox_rows_without_loss_or_repeat
            listings::outbox_rows_show_their_trouble
            listings::audit_without_loss_or_repeat
            listings::audit_is_filtered
            listings::a_strange_cursor_is_refused
            listings::empty_listings
            pauses::a_pause_is_kept_replaced_and_ended
            pauses::old_and_new_hosts_share_pauses
            pauses::each_endpoint_has_its_own_pause
            pauses::concurrent_pauses_leave_one_of_them
            purge::the_stores_clock_dates_its_records
            purge::the_inbox_is_purged_in_bounded_batches
            purge::the_inbox_is_purged_per_endpoint
            purge::age_counts_from_the_first_record
            purge::resolved_bodies_go_and_unresolved_stay
            purge::old_outcomes_go_with_their_history
            purge::old_audit_goes
            purge::an_early_purge_takes_only_its_selection_and_keeps_deduplication
        );
    };
    (@rules $make:path, $options:tt, $($module:ident :: $rule:ident)*) => {
        $(
            $crate::async_test! { $rule $options {
                let (store, _keep) = $make().await;
                let store: ::std::sync::Arc<dyn ::sprag_store::Store> = store;
                $crate::store::$module::$rule(&store).await;
            } }
        )*
    };
}

/// Defines a test for every rule of a store's SQL. The function creates a store in which handlers have two tables:
///
/// - `account (name text primary key, balance bigint not null, check (balance >= 0))`, with `('ada', 100)` and
///   `('bob', 0)`
/// - `note (id bigint primary key, text text, at bytes)`
#[macro_export]
macro_rules! sql_conformance {
    ($make:path $(, $option:ident = $value:expr)*) => {
        mod sql {
            use super::*;

            $crate::store_conformance!(@rules $make, ($($option = $value),*),
                sql::what_a_run_did_is_there_with_its_record
                sql::nobody_sees_it_before
                sql::a_rollback_leaves_nothing
                sql::a_recorded_delivery_drops_the_statements
                sql::two_copies_at_once_apply_once
                sql::a_state_conflict_drops_the_statements
                sql::a_failed_statement_changes_nothing_and_the_run_goes_on
                sql::a_statement_that_makes_no_sense_is_never_half_done
                sql::values_come_back_as_they_went
                sql::results_are_bounded
                sql::writes_are_reported_even_without_matching_rows
                sql::parameters_are_counted
                sql::the_transaction_is_not_the_handlers_to_end
                sql::the_hosts_tables_are_out_of_reach
                sql::one_statement_at_a_time
                sql::a_run_that_only_reads
                sql::a_transaction_without_statements
                sql::what_is_over_stays_over
                sql::a_dropped_caller_leaves_no_lock
                sql::who_gives_up_waiting_takes_no_room
            );
        }
    };
}

/// Like [`sql_conformance!`](crate::sql_conformance), for a store that can carry a PostgreSQL driver.
#[macro_export]
macro_rules! sql_driver_conformance {
    ($make:path $(, $option:ident = $value:expr)*) => {
        mod sql_drivers {
            use super::*;

            $crate::store_conformance!(@rules $make, ($($option = $value),*),
                sql::a_read_through_with_is_no_write
                sql_drivers::a_rollback_undoes_only_the_writes_since_its_savepoint
                sql_drivers::no_name_reaches_a_savepoint_of_the_host
                sql_drivers::savepoints_survive_a_suspension
                sql_drivers::queries_have_savepoints_and_text
                sql_drivers::text_results_have_every_column_and_errors_have_fields
                sql_drivers::settings_are_available_to_runs_and_queries
                sql_drivers::binary_parameters_have_the_format_of_their_type
                sql_drivers::a_driver_recovers_from_an_error_at_its_own_savepoint
                sql_drivers::a_drivers_timeout_cancels_only_its_statement
            );
        }
    };
}

/// Like [`store_conformance!`](crate::store_conformance), for an [`Inbox`](sprag_store::inbox::Inbox).
#[macro_export]
macro_rules! inbox_conformance {
    ($make:path $(, $option:ident = $value:expr)*) => {
        $crate::inbox_conformance!(@rules $make, ($($option = $value),*),
            a_fresh_id_is_not_recorded
            what_is_recorded_is_found
            many_are_asked_at_once
            recording_again_keeps_the_first_time
            what_was_there_does_not_keep_the_rest_away
            nothing_to_record_is_no_error
            thirty_two_concurrent_records_of_one_id
            odd_characters_are_kept_apart
            case_and_trailing_space_matter
            endpoints_do_not_meet
            a_dropped_caller_does_not_stop_a_record
            a_purge_is_bounded_and_takes_the_oldest
            a_purge_is_of_one_endpoint
            its_clock_dates_its_records
            age_counts_from_the_first_record
            purges_side_by_side_take_each_record_once
            rows_without_loss_or_repeat
            rows_are_filtered
            its_size_is_of_one_endpoint
            a_strange_cursor_is_refused
        );
    };
    (@rules $make:path, $options:tt, $($rule:ident)*) => {
        $(
            $crate::async_test! { $rule $options {
                let (inbox, _keep) = $make().await;
                let inbox: ::std::sync::Arc<dyn ::sprag_store::inbox::Inbox> = inbox;
                $crate::store::inbox::$rule(&inbox).await;
            } }
        )*
    };
}

/// Like [`store_conformance!`](crate::store_conformance), for the leases of a store that has them.
#[macro_export]
macro_rules! lease_conformance {
    ($make:path $(, $option:ident = $value:expr)*) => {
        $crate::store_conformance!(@rules $make, ($($option = $value),*),
            leases::of_many_at_once_one_acquires
            leases::an_owner_that_asks_again_has_it
            leases::a_lapsed_lease_is_taken_over_by_one
            leases::a_takeover_comes_after_the_whole_time
            leases::a_renewed_lease_is_held
            leases::after_a_takeover_the_first_owner_has_no_say
            leases::a_write_after_a_takeover_changes_nothing
            leases::a_write_and_a_takeover_at_once
            leases::a_lapsed_lease_that_nobody_took_commits
            leases::a_decision_ends_its_lease
            leases::a_write_that_was_decided_before_ends_its_lease
            leases::a_release_lets_the_next_in
            leases::a_handoff_is_kept_until_it_is_settled
            leases::a_state_conflict_leaves_the_lease
            leases::endpoints_and_ids_are_kept_apart
            leases::leases_are_listed
            leases::old_leases_are_purged
            leases::a_dropped_caller_does_not_stop_an_acquisition
        );
    };
}
