//! Which partitions are read, and which problems are reported.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::time::Timestamp;

use super::options;
use crate::{
    assessment::Facts,
    claim::Claim,
    client::{GroupMembers, GroupOffset, LogPosition, OffsetRange, Partition, TopicState},
    error::Divergence,
    group_record::GroupRecord,
    naming::Naming,
    options::{SourceOptions, StartPosition},
    placement::Misplaced,
    position::{Cursor, Position},
};

const NOW: Timestamp = Timestamp(1_000_000);

/// Four partitions with the offsets 10 to 20. The first two have cursors.
struct Case {
    options: SourceOptions,
    position: Position,
    topic: TopicState,
    members: GroupMembers,
    committed: BTreeMap<Partition, GroupOffset>,
}

impl Case {
    fn new(partitions: Option<&str>) -> Self {
        let ranges = (0..4).map(|partition| (partition, Some(OffsetRange { start: 10, end: 20, epoch: None })));
        let topic = TopicState { id: Some("first".into()), partitions: ranges.collect(), ..TopicState::default() };
        let mut position = Position::new("own".into(), &topic);
        position.cursors.extend([(0, Cursor::at(10)), (1, Cursor::at(20))]);
        Self {
            options: options(partitions),
            position,
            topic,
            members: GroupMembers::Absent,
            committed: BTreeMap::new(),
        }
    }

    fn claimed(mut self, claimed: &[Partition], setting: Option<&str>, age_seconds: i64) -> Self {
        let claim = Claim {
            installation: "other".into(),
            is_restored: false,
            stored: None,
            partitions: setting.map(|text| text.parse().unwrap()),
            at: Timestamp(NOW.0 - age_seconds * 1_000),
        };
        self.committed.extend(claimed.iter().map(|partition| (*partition, claim.at_offset(15))));
        self
    }

    #[track_caller]
    fn expect(&self, readable: &[Partition], unassigned: &[Partition], problems: &[&str]) {
        let Self { options, position, topic, members, committed } = self;
        let known_cells = &BTreeMap::new();
        let assessment = Facts {
            options,
            position,
            topic,
            uncommitted: topic,
            members: *members,
            known_cells,
            committed,
            expired_commits: &BTreeSet::new(),
            group: &GroupRecord::default(),
            now: NOW,
        }
        .assess();
        assert_eq!(Vec::from_iter(assessment.readable), readable);
        assert_eq!(Vec::from_iter(assessment.unassigned), unassigned);
        assert_eq!(Vec::from_iter(assessment.problems.iter().map(|it| it.describe(options).kind)), problems);
    }
}

#[test]
fn only_a_cursor_within_the_log_is_read() {
    let mut case = Case::new(None);
    case.expect(&[0, 1], &[2, 3], &[]);
    case.position.cursors.extend([(2, Cursor::at(9)), (3, Cursor::at(21))]);
    case.expect(&[0, 1], &[], &["lost-retention", "truncated"]);
}

#[test]
fn a_partition_without_a_leader_gets_no_first_cursor() {
    let mut case = Case::new(None);
    case.topic.partitions.extend([(1, None), (2, None)]);
    case.topic.down_brokers.insert(3);
    case.expect(&[0, 1], &[3], &["no-leader", "broker-down"]);
}

#[test]
fn nothing_is_read_from_another_log() {
    let mut case = Case::new(None);
    case.topic.id = None;
    case.expect(&[0, 1], &[2, 3], &[]);
    case.topic.id = Some("second".into());
    case.expect(&[], &[], &["recreated"]);

    let mut case = Case::new(None);
    case.position.divergence = Some(Divergence { at: None });
    case.expect(&[], &[], &["truncated"]);
}

#[test]
fn a_start_from_the_group_needs_its_offsets() {
    let mut case = Case::new(None);
    case.options.start = StartPosition::Committed;
    case.position.cursors.clear();
    case.expect(&[], &[], &["no-committed-offsets"]);
    case.committed.insert(2, GroupOffset { offset: 12, metadata: "another program's".into() });
    case.expect(&[], &[0, 1, 2, 3], &[]);
}

#[test]
fn only_members_that_read_the_topic_stop_it() {
    let mut case = Case::new(None);
    case.members = GroupMembers::OtherTopics;
    case.expect(&[0, 1], &[2, 3], &[]);
    case.members = GroupMembers::Reading;
    case.expect(&[], &[], &["shared-group"]);
}

#[test]
fn another_consumers_commit_stops_the_topic_if_it_is_ahead() {
    let mut case = Case::new(None);
    case.committed.extend([0, 1].map(|partition| (partition, GroupOffset { offset: 10, metadata: String::new() })));
    case.expect(&[0, 1], &[2, 3], &[]);
    case.committed.insert(0, GroupOffset { offset: 11, metadata: String::new() });
    case.expect(&[], &[], &["group-ahead"]);

    let mut case = Case::new(None).claimed(&[0], None, 900);
    case.options.start = StartPosition::Committed;
    case.expect(&[], &[], &["group-ahead"]);
    // After a restore, the installation's own commits are ahead.
    case.position.installation = "other".into();
    case.expect(&[0, 1], &[2, 3], &[]);
}

#[test]
fn cells_report_gaps_and_leave_each_others_partitions() {
    Case::new(Some("0-1")).claimed(&[2, 3], Some("2-3"), 59).expect(&[0, 1], &[], &[]);
    Case::new(Some("0-1")).claimed(&[2, 3], Some("2-3"), 61).expect(&[0, 1], &[], &["unread"]);
    Case::new(Some("0-1,4")).expect(&[0, 1], &[], &["unread", "missing-partitions"]);
    Case::new(Some("0-1")).claimed(&[2, 3], Some("1-3"), 1).expect(&[0, 1], &[], &["overlap"]);
    // However old the claim is, and whether or not this installation has read there before.
    Case::new(Some("0-3")).claimed(&[1, 2], Some("1-2"), 900).expect(&[0], &[3], &["overlap"]);
    Case::new(None).claimed(&[1, 2], Some("1-2"), 900).expect(&[0], &[3], &["overlap"]);
    Case::new(Some("0-3")).claimed(&[0, 1, 2, 3], None, 900).expect(&[], &[], &["overlap"]);
}

#[test]
fn misplaced_records_are_reported_until_ten_minutes_after_the_last() {
    let found = |offset, age_seconds: i64| Misplaced {
        partition: 0,
        offset,
        expected: 3,
        seen_at: Timestamp(NOW.0 - age_seconds * 1_000),
    };
    assert_eq!(found(12, 0).after(Some(found(11, 599))), found(11, 0));
    assert_eq!(found(12, 0).after(Some(found(11, 601))), found(12, 0));

    let mut case = Case::new(Some("0-1")).claimed(&[2, 3], Some("2-3"), 1);
    case.position.misplaced = Some(found(11, 599));
    case.expect(&[0, 1], &[], &["wrong-cell"]);
    case.position.misplaced = Some(found(11, 601));
    case.expect(&[0, 1], &[], &[]);
}

#[test]
fn without_cells_another_installation_is_only_reported() {
    Case::new(None).claimed(&[0, 1, 2, 3], None, 1).expect(&[0, 1], &[2, 3], &["shared-group"]);
    Case::new(None).claimed(&[0, 1, 2, 3], None, 900).expect(&[0, 1], &[2, 3], &[]);
}

#[test]
fn the_stored_form_of_a_position_stays_readable() {
    let stored = r#"{"installation":"own","topic_id":"first","initial_partitions":4,"revision":0,"divergence":null,
        "cursors":{"0":{"offset":10,"epoch":null,"first_generation":0,"truncated_after":[]},
        "1":{"offset":20,"epoch":null,"first_generation":0,"truncated_after":[]}}}"#;
    let expected = Position { naming: Naming::legacy(), ..Case::new(None).position };
    assert_eq!(serde_json::from_str::<Position>(stored).unwrap(), expected);
}

#[test]
fn only_records_that_replace_others_get_a_new_generation() {
    let mut cursor = Cursor::at(10);
    let generations = |cursor: &Cursor| [2, 3, 4].map(|epoch| cursor.generation_of(Some(epoch)));
    cursor.move_to(LogPosition { offset: 12, epoch: Some(3) });
    // Reading an older record again does not make the newer ones count as replacements.
    cursor.move_to(LogPosition { offset: 5, epoch: Some(2) });
    cursor.note_truncation();
    assert_eq!(generations(&cursor), [0, 0, 1]);
    cursor.begin_new_topic();
    assert_eq!(generations(&cursor), [2, 2, 2]);
}
