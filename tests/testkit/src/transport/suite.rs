//! The macros that list the rules and turn each into a test.

/// Defines a test for every rule for transports.
///
/// ```ignore
/// async fn bench(entities: &[EntitySpec]) -> Bench { .. }
/// crate::transport_conformance!(bench);
/// ```
///
/// Options after the function go to [`async_test!`](crate::async_test). For a transport that breaks a rule, put
/// `each = some_macro!` before them. That macro defines each test from `rule_name (attributes) { body }`, and can
/// ignore a rule by name, with a reason.
#[macro_export]
macro_rules! transport_conformance {
    ($make:path, each = $each:ident ! $(, $option:ident = $value:expr)*) => {
        $crate::transport_conformance!(@all [$each] $make, ($($option = $value),*));
    };
    ($make:path $(, $option:ident = $value:expr)*) => {
        $crate::transport_conformance!(@all [] $make, ($($option = $value),*));
    };
    (@all $each:tt $make:path, $options:tt) => {
        $crate::transport_conformance!(@rules transport $each $make, $options,
            sending::what_is_sent_is_received_whole
            sending::every_kind_of_body_arrives_as_what_it_is
            sending::numbers_rise
            sending::a_batch_goes_whole_or_not_at_all
            sending::an_entity_that_is_not_there
            sending::a_session_entity_refuses_a_message_without_session
            sending::a_message_without_an_id_is_delivered
            sending::enqueueing_an_id_twice_adds_nothing
            sending::enqueueing_a_scheduled_id_twice_adds_nothing
            sending::a_dropped_sender_leaves_all_or_nothing
            sessions::messages_come_in_order
            sessions::the_next_comes_after_the_one_before
            sessions::nothing_overtakes_what_was_given_back
            sessions::a_session_has_one_holder
            sessions::a_named_session_is_waited_for
            sessions::a_named_session_need_not_have_messages
            sessions::accepting_goes_round
            sessions::acceptors_share_no_session
            sessions::an_acceptor_wakes_up_when_a_message_comes
            sessions::a_receiver_wakes_up_when_a_message_comes
            sessions::a_dropped_acceptor_takes_nothing
            sessions::eight_sessions_side_by_side
            sessions::state_is_kept_and_null_is_empty
            sessions::a_pause_keeps_the_session_from_being_offered
            sessions::a_released_session_gives_its_messages_back
            sessions::sessions_are_listed
            sessions::a_session_is_looked_at_alone
            locks::a_lapsed_session_refuses_everything
            locks::renewing_keeps_a_session
            locks::a_dropped_session_comes_back
            locks::a_lapsed_delivery_cannot_be_settled
            locks::renewing_keeps_a_delivery
            locks::a_lock_settles_once
            plain::a_receiver_takes_what_it_asked_for
            plain::two_receivers_never_get_the_same_message
            plain::a_plain_receiver_wakes_up
            plain::a_dropped_receiver_takes_nothing
            plain::what_is_given_back_comes_again
            plain::a_session_call_on_a_plain_entity_is_refused
            dead_letters::limits_are_per_entity
            dead_letters::a_session_goes_on_after_a_dead_letter
            dead_letters::reason_and_description_are_kept
            dead_letters::what_is_replayed_is_as_it_was
            scheduled::a_scheduled_message_comes_at_its_time
            scheduled::a_scheduled_message_wakes_its_session
            scheduled::scheduled_messages_can_be_found_and_cancelled
            scheduled::cancelling_a_wrong_number_names_it
            scheduled::cancelling_by_id
            parking::a_parked_message_is_found_again
            parking::parked_messages_come_in_parking_order
            parking::a_session_with_nothing_but_parked_messages
            parking::parked_copies_burn_no_deliveries
            parking::a_parked_copy_goes_back_with_its_session
            parking::a_parked_copy_can_be_a_dead_letter
            peeking::peeking_past_the_end_is_empty
            peeking::peeking_locks_nothing_and_sees_what_is_locked
            peeking::counts_tell_the_parts_apart
        );
    };
    (@rules $suite:ident [$each:ident] $make:path, $options:tt, $($module:ident :: $rule:ident)*) => {
        $(
            $each! { $rule (#[tokio::test $options]) {
                let bench: $crate::transport::Bench = $make($crate::transport::entities()).await;
                $crate::$suite::$module::$rule(&bench).await;
            } }
        )*
    };
    (@rules $suite:ident [] $make:path, $options:tt, $($module:ident :: $rule:ident)*) => {
        $(
            $crate::async_test! { $rule $options {
                let bench: $crate::transport::Bench = $make($crate::transport::entities()).await;
                $crate::$suite::$module::$rule(&bench).await;
            } }
        )*
    };
}

/// Defines one test of a conformance suite. The option `simulate = SEED` runs it on virtual time. Other options go to
/// `#[tokio::test(..)]`.
#[macro_export]
macro_rules! async_test {
    ($name:ident (simulate = $seed:expr) $body:block) => {
        #[test]
        fn $name() {
            ::sprag_clock::simulate($seed, async { $body });
        }
    };
    ($name:ident $options:tt $body:block) => {
        #[tokio::test $options]
        async fn $name() $body
    };
}
