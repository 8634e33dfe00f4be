//! Which sources pass a message that no handler can process.

use super::*;

const BLOCKS: [&str; 3] = ["store failed record [] final []", "block E1 failure attempt 1", "complete"];

fn case(sessions: bool, pass_rule: PassRule, claim: Claim) -> Case {
    let schedule = crate::retry::Schedule {
        strategy: Default::default(),
        base: Duration::from_secs(1),
        max: None,
        attempts: 5,
        jitter: Default::default(),
    };
    let retry = Some(RetryPolicy { schedule, on: vec![], rules: vec![] });
    Case { rules: Rules { pass_rule, retry, ..rules(sessions) }, claim, ..Case::default() }
}

fn assert_result(commit: &Commit, failure_kind: Option<&str>, passed_as: Outcome) {
    match failure_kind {
        Some(kind) => {
            assert_eq!(words(commit), BLOCKS);
            assert_eq!(outcome(commit).error.as_ref().map(|error| error.kind.as_str()), Some(kind));
        }
        None => assert_eq!(outcome(commit).outcome, passed_as),
    }
}

#[test]
fn the_source_decides_what_blocks_a_session() {
    let event = arrival(Origin::Main, |_| {});
    let malformed = arrival(Origin::Main, |message| message.set_property(property::UNREADABLE, Value::string("why")));
    for (sessions, pass_rule, unknown_type, unreadable) in [
        (true, PassRule::Nothing, Some("no-handler"), Some("bad-body")),
        (true, PassRule::UnknownTypes, None, Some("bad-body")),
        (true, PassRule::Everything, None, None),
        (false, PassRule::Nothing, None, None),
    ] {
        let unclaimed = case(sessions, pass_rule, Claim::Nobody);
        assert_result(&committed(unclaimed.decide(&event)), unknown_type, Outcome::Unsupported);
        assert_result(&committed(unclaimed.decide(&malformed)), unreadable, Outcome::Unsupported);

        let dead_letter = |reason: &str| End::DeadLetter { reason: reason.into(), text: "text".into() };
        let claimed = case(sessions, pass_rule, Claim::Handler);
        assert_result(&claimed.conclude(&event, dead_letter("bad-body")), unreadable, Outcome::DeadLettered);
        assert_result(&claimed.conclude(&event, dead_letter("chosen")), None, Outcome::DeadLettered);
    }
}
