//! Filters, pagination and live events.

use serde_json::{Value, json};

use super::{FUTURE, Fixture, PAST, message, text};

#[test]
fn the_map_shows_what_each_endpoint_received_and_sent() {
    let fixture = Fixture::populated();
    let map = fixture.owner.get("/api/map").expect(200);
    let billing = json!({
        "endpoint": "billing",
        "source": "orders",
        "receives": ["Order", "Refund", "probe"],
        "sends": [
            { "entity": "parcels", "event_types": ["probe.sent"] },
            { "entity": "tally", "event_types": ["Tally"] },
        ],
    });
    assert_eq!(map["endpoints"][0], billing);
    let entities =
        |map: &Value| Vec::from_iter(map["entities"].as_array().unwrap().iter().map(|it| it["entity"].clone()));
    assert_eq!(entities(&map), ["closed", "invoices", "orders", "parcels", "small", "tally"]);

    let restricted = fixture.owner.create_token("bob", "reader", Some("billing")).get("/api/map").expect(200);
    assert_eq!(restricted["endpoints"], json!([billing]));
    assert_eq!(entities(&restricted), ["orders", "parcels", "tally"]);
}

#[test]
fn each_filter_selects_the_matching_items() {
    let fixture = Fixture::populated();
    let owner = &fixture.owner;
    // Audit entries by two tokens.
    owner.post("/api/events/failed/export", json!({})).expect(200);
    owner.create_token("ann", "operator", None).post("/api/events/binary/export", json!({})).expect(200);
    let digest = &owner.items("/api/handlers?endpoint=invoicing")[0]["digest"];
    let (digest, group) = (&text(digest)[..8], fixture.group_of("failed"));

    // The listings, the query, and the field that must contain one of the comma-separated values.
    let by_session = "events sessions parked scheduled dead-letters";
    for (listings, query, field, values) in [
        (by_session, "session=ben%20b", "session", "ben b"),
        (by_session, "endpoint=shipping", "endpoint", "shipping"),
        ("groups inbox audit", "endpoint=shipping", "endpoint", "shipping"),
        ("sessions parked scheduled dead-letters", "entity=parcels", "endpoint", "shipping"),
        ("events groups parked scheduled dead-letters", "type=Refund", "event_type", "Refund"),
        ("events", "outcome=failed,dead-lettered", "outcome", "failed,dead-lettered"),
        ("events", "id=parked", "event_id", "parked"),
        ("events", "error=cannot%20be%20handled", "error", "cannot be handled"),
        ("events", &format!("group={group}"), "event_id", "failed"),
        ("events", &format!("digest={digest}"), "digest", digest),
        ("groups", &format!("digest={digest}"), "digests", digest),
        ("groups", "session=ben%20b", "event_type", "Refund"),
        ("inbox", "message_id=twice", "message_id", "twice"),
        ("outbox", "session=carl", "session", "carl"),
        ("audit", "by=ann", "by", "ann"),
        ("audit", "verb=export", "verb", "export"),
        ("audit", "target=bin", "target", "binary"),
        ("handlers", "endpoint=shipping", "name", "ledger"),
        ("handlers", "endpoint=billing&type=probe", "name", "probe"),
    ] {
        let matches = |item: &Value| values.split(',').any(|value| item[field].to_string().contains(value));
        for listing in listings.split(' ') {
            let (all, found) =
                (owner.items(&format!("/api/{listing}")), owner.items(&format!("/api/{listing}?{query}")));
            let expected = all.iter().filter(|item| matches(item)).count();
            assert!(0 < expected && expected < all.len(), "the sample data cannot test {listing}?{query}: {all:?}");
            assert!(found.len() == expected && found.iter().all(matches), "{listing}?{query}: {found:?}");
        }
    }
    assert!(owner.items("/api/outbox?endpoint=billing").is_empty());
    assert_eq!(owner.items("/api/outbox?endpoint=invoicing").len(), 2);

    for listing in ["events", "groups", "parked", "scheduled", "dead-letters", "inbox", "outbox", "audit"] {
        let count = |query: &str| owner.items(&format!("/api/{listing}?{query}")).len();
        let ranges = [format!("since={FUTURE}"), format!("until={PAST}"), format!("since={PAST}&until={FUTURE}")];
        assert_eq!(ranges.map(|range| count(&range)), [0, 0, count("")], "{listing}");
        let page = owner.get(&format!("/api/{listing}?limit=1")).expect(200);
        assert_eq!(page["items"].as_array().unwrap().len(), 1, "{listing}");
        assert_eq!(count(&format!("after={}", text(&page["next"]))), count("") - 1, "{listing}");
    }

    for (mut filter, count) in [
        (json!({ "session": "anna", "since": PAST, "until": FUTURE }), 1),
        (json!({ "session": "carl" }), 0),
        (json!({ "digest": digest }), 0),
        (json!({ "since": FUTURE }), 0),
        (json!({ "until": PAST }), 0),
    ] {
        filter["dry_run"] = json!(true);
        let result = owner.post(&format!("/api/groups/{group}/resubmit"), filter.clone()).expect(200);
        assert_eq!(result["count"], count, "{filter}");
    }
}

#[test]
fn live_events_are_limited_to_the_tokens_endpoint_and_end_with_the_host() {
    let Fixture { host, owner, place: _place } = Fixture::empty();
    let (mut all, mut billing) = (owner.live(), owner.create_token("bob", "reader", Some("billing")).live());
    for (entity, id) in [("parcels", "parcel"), ("orders", "order")] {
        host.send(entity, &[message(id, "s", "Work", "ok")]);
        assert!(all.any(|event| event["event_id"] == id && event["kind"] == "completed"));
    }
    assert_eq!(billing.next().unwrap()["event_id"], "order");
    assert_eq!(host.stop(), Some(0));
    assert!(billing.all(|event| event["endpoint"] == "billing"));
}
