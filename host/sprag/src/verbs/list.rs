//! The listings, and the small changes that belong to one of them.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use clap::Args;
use serde::{Serialize, de::DeserializeOwned};
use sprag_api::{
    AuditFilter, EventFilter, InboxFilter, OutboxFilter, Page, Paged, PeekFilter, PlaceFilter, Reason, Scope,
    SessionFilter,
    time::Time,
    view::{
        AuditLine, DeadLetter, Done, Endpoint, Event, EventDetail, EventRef, Group, Handler, History, InboxLine,
        Listing, MessageView, OutboxLine, ParkedMessage, PeekedMessage, Replayed, ScheduledMessage, SessionLine,
        base64_decode,
    },
};
use sprag_core::{excerpt::excerpt, ids::EndpointName, input::text, outcome::Outcome as EventOutcome};

use crate::{
    cli::{
        DeadLettersArgs, DeadLettersVerb, EventsArgs, EventsVerb, HandlersArgs, ListArgs, OutboxArgs, OutboxVerb,
        PlainArgs, RequestArgs, ScheduledArgs, ScheduledVerb, TailArgs,
    },
    client::{Client, encode, with_query},
    failure::{Exit, Failure, Outcome},
    output::{self, Cell, FAINT, WAITING, cell, id_cell, optional_id_cell, time},
};

/// Prints a listing that has no pages.
pub(super) fn list<T: Serialize + DeserializeOwned>(
    plain: &PlainArgs,
    path: &str,
    query: &[(&str, String)],
    nothing: &str,
    heads: &'static [&'static str],
    row: impl Fn(&T) -> Vec<Cell>,
) -> Outcome {
    output::listing(&Client::connect(&plain.host)?.get(path, query)?, plain.json, nothing, heads, row)?;
    Ok(Exit::Done)
}

/// Prints one page of a listing.
pub(super) fn list_page<F: Args + Serialize + Clone, T: Serialize + DeserializeOwned>(
    args: &ListArgs<F>,
    path: &str,
    nothing: &str,
    heads: &'static [&'static str],
    row: impl Fn(&T) -> Vec<Cell>,
) -> Outcome {
    let (client, mut query) = (Client::connect(&args.plain.host)?, args.query.clone());
    loop {
        let listing: Listing<T> = client.fetch(path, &query)?;
        // A page that scanned many rows can be empty without being the last.
        if !listing.items.is_empty() || listing.next.is_none() {
            return output::listing(&listing, args.plain.json, nothing, heads, row).map(|()| Exit::Done);
        }
        query.page.after = listing.next;
    }
}

fn outcome_cell(outcome: EventOutcome) -> Cell {
    Cell(outcome.name().to_owned(), output::of_outcome(outcome))
}

fn why(event: &Event) -> Cell {
    match (&event.error, &event.reason) {
        (Some(error), _) => cell(format!("{}: {}", error.kind, error.text)),
        (None, reason) => Cell::from(reason.as_ref()),
    }
}

pub(crate) fn events(args: EventsArgs) -> Outcome {
    match args.verb {
        None => list_events(&args.list),
        Some(EventsVerb::List(list)) => list_events(&list),
        Some(EventsVerb::Groups(args)) => list_page(
            &args,
            "groups",
            "no failures",
            &["GROUP", "COUNT", "ENDPOINT", "TYPE", "KIND", "ERROR", "NEWEST", "VERSIONS"],
            |group: &Group| {
                vec![
                    id_cell(&group.key),
                    cell(group.count),
                    id_cell(&group.endpoint),
                    id_cell(&group.event_type),
                    cell(&group.kind),
                    cell(&group.first_line),
                    time(group.newest_at),
                    Cell(
                        group.digests.iter().map(|digest| short(Some(digest))).collect::<Vec<_>>().join(" "),
                        output::PLAIN,
                    ),
                ]
            },
        ),
        Some(EventsVerb::Show { id, scope, plain }) => show(&id, &scope, &plain),
    }
}

fn list_events(args: &ListArgs<EventFilter>) -> Outcome {
    list_page(
        args,
        "events",
        "no events",
        &["EVENT", "ENDPOINT", "SESSION", "TYPE", "OUTCOME", "RUNS", "CHANGED", "REASON"],
        |event: &Event| {
            vec![
                id_cell(&event.event_id),
                id_cell(&event.endpoint),
                optional_id_cell(event.session.as_ref()),
                id_cell(&event.event_type),
                outcome_cell(event.outcome),
                cell(event.attempts),
                time(event.updated_at),
                why(event),
            ]
        },
    )
}

/// The only event id that starts with `prefix`.
fn complete_id(client: &Client, prefix: &str, scope: &Scope, missing: Failure) -> Result<String, Failure> {
    let mut ids = BTreeSet::new();
    let filter = EventFilter { endpoint: scope.endpoint.clone(), id: Some(prefix.to_owned()), ..Default::default() };
    let mut query = Paged { filter, page: Page::default() };
    loop {
        let page: Listing<Event> = client.fetch("events", &query)?;
        ids.extend(page.items.into_iter().map(|event| event.event_id.to_string()));
        if ids.len() > 1 {
            return Err(
                missing.help(format!("several ids start with it; see `sprag events --id {}`", output::id(prefix)))
            );
        }
        query.page.after = page.next;
        if query.page.after.is_none() {
            let id = ids.pop_first().ok_or(missing)?;
            anstream::eprintln!("showing the only event whose id starts with {}", output::id(prefix));
            return Ok(id);
        }
    }
}

fn show(id: &str, scope: &Scope, plain: &PlainArgs) -> Outcome {
    let client = Client::connect(&plain.host)?;
    let get = |id: &str| client.fetch::<EventDetail>(&format!("events/{}", encode(id)), scope);
    let detail = match get(id) {
        // A script that waits for `order-1` must not be given `order-17`, so --json needs the whole id.
        Err(missing) if missing.code.as_deref() == Some("SPR0201") && !plain.json => {
            get(&complete_id(&client, id, scope, missing)?)?
        }
        result => result?,
    };
    if plain.json {
        output::json(&detail)?;
        return Ok(Exit::Done);
    }
    let event = &detail.event;
    let style = output::of_outcome(event.outcome);
    let or_none = |text: Option<String>| {
        text.map_or_else(|| "-".to_owned(), |text| output::safe(&text).replace('\n', "\n             "))
    };
    for (name, value) in [
        ("event", output::id(event.event_id.as_str())),
        ("endpoint", output::id(event.endpoint.as_str())),
        ("session", optional_id_cell(event.session.as_ref()).0),
        ("type", output::id(event.event_type.as_str())),
        ("outcome", format!("{style}{}{style:#}", event.outcome.name())),
        ("reason", or_none(event.reason.clone())),
        ("error", or_none(event.error.as_ref().map(|error| format!("{}: {}", error.kind, error.text)))),
        ("runs", event.attempts.to_string()),
        ("next retry", or_none(detail.retry_at.map(|at| at.to_string()))),
        ("duplicates", detail.duplicates.to_string()),
        ("handler", or_none(event.handler.as_ref().map(|name| format!("{name} {}", short(event.digest.as_deref()))))),
        ("message id", optional_id_cell(event.message_id.as_ref()).0),
        ("source id", optional_id_cell(detail.source_id.as_ref()).0),
        ("group", or_none(detail.group.clone())),
        ("trace", or_none(detail.trace_id.clone())),
        ("open action", or_none(detail.open_action.map(|id| id.to_string()))),
        ("enqueued", event.enqueued_at.to_string()),
        ("changed", event.updated_at.to_string()),
    ] {
        output::line(&format!("{FAINT}{name:<12}{FAINT:#} {value}"))?;
    }
    output::line("")?;
    let mut table = output::Table::new(&["AT", "STEP", "RUN", "OUTCOME", "WAITED", "TOOK", "VERSION", "BY", "REASON"]);
    for line in &detail.history {
        table.row(vec![
            time(line.at),
            cell(&line.kind),
            cell(line.attempt),
            line.outcome.map_or_else(|| Cell::from(None::<String>), outcome_cell),
            Cell::from(line.queued_ms.map(|ms| format!("{ms} ms"))),
            Cell::from(line.took_ms.map(|ms| format!("{ms} ms"))),
            Cell::from(line.digest.as_deref().map(|digest| short(Some(digest)))),
            optional_id_cell(line.by.as_ref()),
            match (&line.error, &line.reason) {
                (Some(error), Some(reason)) => cell(format!("{reason}; {}: {}", error.kind, error.text)),
                (Some(error), None) => cell(format!("{}: {}", error.kind, error.text)),
                (None, reason) => Cell::from(reason.as_ref()),
            },
        ]);
    }
    write_table(table)?;
    show_relations(&detail)?;
    let mut logged = detail.history.iter().filter(|entry| entry.log.is_some() || entry.why_no_log.is_some());
    if let Some(last) = logged.next_back() {
        output::line("")?;
        show_log(last)?;
    }
    if logged.next().is_some() {
        anstream::eprintln!("add --json for the logs of earlier attempts");
    }
    if let Some(message) = &detail.message {
        output::line("")?;
        if !message.masked.is_empty() {
            anstream::eprintln!("masked: {}; owners can use `sprag export --unmasked`", message.masked.join(", "));
        }
        show_message(message)?;
    } else {
        let why = detail.why_no_message.as_deref().map_or_else(|| "it was not stored".into(), output::safe);
        anstream::eprintln!("no message to show: {why}");
    }
    if let Some(original) = &detail.original {
        output::line("")?;
        output::line(&format!("{FAINT}original message (used by `sprag resubmit --original`):{FAINT:#}"))?;
        show_message(original)?;
    }
    Ok(Exit::Done)
}

pub(super) fn show_log(entry: &History) -> Result<(), Failure> {
    let heading = format!("{FAINT}log of attempt {}{FAINT:#}", entry.attempt);
    match (&entry.log, &entry.why_no_log) {
        (Some(log), _) => output::line(&format!("{heading}:\n  {}", output::safe(log).replace('\n', "\n  "))),
        (None, Some(why)) => output::line(&format!("{heading} is hidden: {}", output::safe(why))),
        (None, None) => Ok(()),
    }
}

fn show_message(message: &MessageView) -> Result<(), Failure> {
    for (name, value) in &message.headers {
        let (name, value) = (excerpt(name, 300), output::escape_json(&excerpt(&value.to_string(), 4_096)));
        output::line(&format!("{FAINT}{}:{FAINT:#} {value}", name.escape_debug()))?;
    }
    match (body_text(message), &message.body_base64) {
        (Some(body), _) => output::line(&output::safe(&body)),
        (None, Some(_)) => output::line(&format!("({} bytes of binary data; see --json)", message.body_bytes)),
        (None, None) if message.body_bytes > 0 => output::line("(hidden)"),
        (None, None) => output::line("(no body)"),
    }
}

/// The body, if it is UTF-8 or UTF-16 text.
fn body_text(message: &MessageView) -> Option<String> {
    let bytes =
        message.body.clone().map(String::into_bytes).or_else(|| base64_decode(message.body_base64.as_ref()?))?;
    text::decode_body(&bytes).ok().map(Into::into)
}

fn write_table(table: output::Table) -> Result<(), Failure> {
    let mut text = Vec::new();
    table.write(&mut text).map_err(|error| Failure::failed(error.to_string()))?;
    output::line(String::from_utf8_lossy(&text).trim_end())
}

/// What the event came from, where else it is, and what left with it.
fn show_relations(detail: &EventDetail) -> Result<(), Failure> {
    let became = |events: Option<&[EventRef]>| {
        let one = |event: &EventRef| format!("{} at {}", event.outcome.name(), event.endpoint);
        let all: Vec<String> = events.unwrap_or_default().iter().map(one).collect();
        Cell::from((!all.is_empty()).then(|| all.join(", ")))
    };
    let mut table = output::Table::new(&["", "MESSAGE", "TO", "TYPE", "AT", "OUTCOME"]);
    let none = || Cell::from(None::<&str>);
    if let Some(cause) = &detail.cause {
        let events = became(cause.events.as_deref());
        table.row(vec![cell("caused by"), id_cell(&cause.message_id), none(), none(), none(), events]);
    }
    for other in &detail.elsewhere {
        table.row(vec![
            cell("also"),
            id_cell(&other.event_id),
            none(),
            none(),
            none(),
            became(Some(std::slice::from_ref(other))),
        ]);
    }
    for line in &detail.history {
        for sent in &line.published {
            table.row(vec![
                cell("sent"),
                optional_id_cell(sent.message_id.as_ref()),
                id_cell(&sent.entity),
                id_cell(&sent.event_type),
                time(sent.due_at.unwrap_or(line.at)),
                became(sent.events.as_deref()),
            ]);
        }
    }
    if !table.is_empty() {
        output::line("")?;
        write_table(table)?;
    }
    let (all, listed) = detail.history.iter().fold((0, 0), |(all, listed), line| {
        (all + u64::from(line.published_count), listed + line.published.len() as u64)
    });
    if all > listed {
        anstream::eprintln!("{} more published messages are not shown", all - listed);
    }
    Ok(())
}

fn short(digest: Option<&str>) -> String {
    digest.and_then(|digest| digest.get(..12)).unwrap_or_default().to_owned()
}

pub(crate) fn sessions(args: &ListArgs<SessionFilter>) -> Outcome {
    let plain = &args.plain;
    let listing: Listing<SessionLine> = Client::connect(&plain.host)?.fetch("sessions", &args.query)?;
    output::listing(
        &listing,
        plain.json,
        if args.query.filter.blocked { "no blocked sessions" } else { "no sessions" },
        &["SESSION", "ENDPOINT", "BLOCKED BY", "KIND", "SINCE", "PARKED", "OLDEST"],
        |session: &SessionLine| {
            let block = session.blocked_by.as_ref();
            let event = block.and_then(|block| block.event_id.as_ref());
            let kind = block.map(|block| &*block.kind).or(session.blocked.is_none().then_some("unknown"));
            vec![
                id_cell(&session.session),
                id_cell(&session.endpoint),
                event.map_or_else(|| Cell::from(None::<String>), |event| Cell(output::id(event.as_str()), WAITING)),
                Cell::from(kind),
                block.and_then(|block| block.since).map_or_else(|| Cell::from(None::<String>), time),
                cell(session.parked),
                session.oldest_parked_at.map_or_else(|| Cell::from(None::<String>), time),
            ]
        },
    )?;
    // Only a state that is none of ours blocks a session without an event.
    let is_strange = |session: &SessionLine| session.blocked_by.as_ref().is_some_and(|block| block.event_id.is_none());
    if !plain.json && listing.items.iter().any(is_strange) {
        anstream::eprintln!("to rebuild an unreadable session state, run `sprag repair-session SESSION --reason TEXT`");
    }
    Ok(Exit::Done)
}

pub(crate) fn parked(args: &ListArgs<PlaceFilter>) -> Outcome {
    list_page(
        args,
        "parked",
        "nothing is parked",
        &["EVENT", "ENDPOINT", "SESSION", "POSITION", "TYPE", "PARKED"],
        |message: &ParkedMessage| {
            vec![
                id_cell(&message.event_id),
                id_cell(&message.endpoint),
                optional_id_cell(message.session.as_ref()),
                Cell::from(message.position),
                id_cell(&message.event_type),
                message.parked_at.map_or_else(|| Cell::from(None::<String>), time),
            ]
        },
    )
}

pub(crate) fn scheduled(args: ScheduledArgs) -> Outcome {
    let args = match args.verb {
        None => args.list,
        Some(ScheduledVerb::List(list)) => list,
        Some(ScheduledVerb::Cancel(RequestArgs { request, host })) => {
            let done: Done = Client::connect(&host)?.submit("scheduled/cancel", &request)?;
            output::unaudited(done.audit_error.as_deref());
            anstream::eprintln!("cancelled");
            return Ok(Exit::Done);
        }
    };
    list_page(
        &args,
        "scheduled",
        "nothing is scheduled",
        &["DUE", "KIND", "EVENT", "ENDPOINT", "SESSION", "TYPE", "RUNS", "ENTITY", "NUMBER"],
        |message: &ScheduledMessage| {
            vec![
                message.due_at.map_or_else(|| Cell::from(None::<String>), time),
                cell(&message.kind),
                id_cell(&message.event_id),
                optional_id_cell(message.endpoint.as_ref()),
                optional_id_cell(message.session.as_ref()),
                id_cell(&message.event_type),
                Cell::from(message.attempt),
                id_cell(&message.entity),
                cell(message.sequence_number),
            ]
        },
    )
}

pub(crate) fn dead_letters(args: DeadLettersArgs) -> Outcome {
    let args = match args.verb {
        None => args.list,
        Some(DeadLettersVerb::List(list)) => list,
        Some(DeadLettersVerb::Drop(RequestArgs { request, host })) => {
            let done: Done = Client::connect(&host)?.submit("dead-letters/drop", &request)?;
            output::unaudited(done.audit_error.as_deref());
            anstream::eprintln!("dropped: {}", done.count);
            return Ok(Exit::Done);
        }
        Some(DeadLettersVerb::Replay(RequestArgs { request, host })) => {
            let done: Replayed = Client::connect(&host)?.submit("dead-letters/replay", &request)?;
            output::unaudited(done.audit_error.as_deref());
            anstream::eprintln!("replayed: {}", done.count);
            let Some(why) = done.why_left else { return Ok(Exit::Done) };
            anstream::eprintln!("not replayed: {}; {}", done.left, output::safe(&why));
            return Ok(Exit::Failed);
        }
    };
    list_page(
        &args,
        "dead-letters",
        "no dead letters",
        &["DEAD SINCE", "EVENT", "ENTITY", "NUMBER", "SESSION", "TYPE", "REASON", "DESCRIPTION"],
        |letter: &DeadLetter| {
            vec![
                letter.dead_at.map_or_else(|| Cell::from(None::<String>), time),
                id_cell(&letter.event_id),
                id_cell(&letter.entity),
                cell(letter.sequence_number),
                optional_id_cell(letter.session.as_ref()),
                id_cell(&letter.event_type),
                Cell::from(letter.reason.as_ref()),
                Cell::from(letter.description.as_ref()),
            ]
        },
    )
}

pub(crate) fn inbox(args: &ListArgs<InboxFilter>) -> Outcome {
    list_page(
        args,
        "inbox",
        "the inbox is empty",
        &["MESSAGE", "ENDPOINT", "STATE", "RECORDED", "EXPIRES", "OWNER"],
        |row: &InboxLine| {
            vec![
                id_cell(&row.message_id),
                id_cell(&row.endpoint),
                cell(&row.state),
                time(row.recorded_at),
                row.expires_at.map_or_else(|| Cell::from(None::<&str>), time),
                Cell::from(row.owner.as_ref()),
            ]
        },
    )
}

pub(crate) fn handlers(args: &HandlersArgs) -> Outcome {
    list(
        &args.plain,
        &with_query("handlers", &args.filter),
        &[],
        "no handlers; build one with `sprag build PROJECT --out handlers`",
        &["HANDLER", "STATE", "VERSION", "TYPES", "ENDPOINTS", "GRANTS", "TIME", "MEMORY", "RUNS", "LOADED", "ERROR"],
        |handler: &Handler| {
            let style = match handler.state.as_str() {
                "serving" => output::GOOD,
                "refused" => output::BAD,
                _ => WAITING,
            };
            vec![
                id_cell(&handler.name),
                Cell(handler.state.clone(), style),
                Cell::from(handler.digest.as_deref().map(|digest| short(Some(digest)))),
                cell(handler.event_types.join(" ")),
                cell(handler.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")),
                cell(handler.grants.join(", ")),
                Cell::from(handler.limits.get("time")),
                Cell::from(handler.limits.get("memory")),
                cell(handler.running.iter().map(|version| version.runs).sum::<u64>()),
                handler.loaded_at.map_or_else(|| Cell::from(None::<String>), time),
                Cell::from(handler.error.as_ref()),
            ]
        },
    )
}

pub(crate) fn endpoints(args: &PlainArgs) -> Outcome {
    list(
        args,
        "endpoints",
        &[],
        "no endpoints",
        &["ENDPOINT", "STATE", "SOURCE", "INBOX", "ACTIVE", "SCHEDULED", "PARKED", "SINCE", "DEAD", "REASON"],
        |endpoint: &Endpoint| {
            let style = if endpoint.state == "running" { output::GOOD } else { WAITING };
            vec![
                id_cell(&endpoint.endpoint),
                Cell(endpoint.state.clone(), style),
                id_cell(&endpoint.source),
                Cell::from(endpoint.inbox.as_ref()),
                Cell::from(endpoint.active),
                Cell::from(endpoint.scheduled),
                Cell::from(endpoint.parked),
                endpoint.oldest_parked_at.map_or_else(|| Cell::from(None::<String>), time),
                Cell::from(endpoint.dead_letters),
                cell(endpoint.reasons.join("; ")),
            ]
        },
    )
}

pub(crate) fn audit(args: &ListArgs<AuditFilter>) -> Outcome {
    list_page(
        args,
        "audit",
        "no matching audit entries",
        &["AT", "BY", "ACTION", "ENDPOINT", "TARGET", "COUNT", "OPEN", "APPLIED", "CONFLICT", "REASON"],
        |row: &AuditLine| {
            vec![
                time(row.at),
                id_cell(&row.by),
                cell(&row.verb),
                optional_id_cell(row.endpoint.as_ref()),
                id_cell(&row.target),
                cell(row.count),
                cell(row.actions.open),
                cell(row.actions.applied),
                cell(row.actions.conflict),
                Cell::from(row.reason.as_ref()),
            ]
        },
    )
}

fn resolve_poison(client: &Client, id: i64, verb: &str, reason: &Reason) -> Result<(), Failure> {
    let done: Done = client.submit(&format!("outbox/{id}/{verb}"), reason)?;
    output::unaudited(done.audit_error.as_deref());
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the pause keeps requests below the rate limit of a named token")]
fn retry_all_poison(client: &Client, endpoint: Option<EndpointName>, reason: &Reason) -> Outcome {
    let mut query =
        Paged { filter: OutboxFilter { endpoint, poison: true, ..Default::default() }, page: Page::default() };
    let mut count = 0;
    loop {
        let page: Listing<OutboxLine> = client.fetch("outbox", &query)?;
        for row in &page.items {
            resolve_poison(client, row.id, "retry", reason)?;
            count += 1;
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        query.page.after = page.next;
        if query.page.after.is_none() {
            anstream::eprintln!("poison messages queued for another try: {count}");
            return Ok(Exit::Done);
        }
    }
}

pub(crate) fn outbox(args: OutboxArgs) -> Outcome {
    let resolve = |id: i64, verb: &str, args: RequestArgs<Reason>| {
        resolve_poison(&Client::connect(&args.host)?, id, verb, &args.request)?;
        anstream::eprintln!("done");
        Ok(Exit::Done)
    };
    let args = match args.verb {
        None => args.list,
        Some(OutboxVerb::List(list)) => list,
        Some(OutboxVerb::Retry { id: Some(id), args, .. }) => return resolve(id, "retry", args),
        Some(OutboxVerb::Retry { endpoint, args, .. }) => {
            return retry_all_poison(&Client::connect(&args.host)?, endpoint, &args.request);
        }
        Some(OutboxVerb::Drop { id, args }) => return resolve(id, "drop", args),
    };
    list_page(
        &args,
        "outbox",
        "the outbox is empty",
        &["ID", "ENDPOINT", "TO", "MESSAGE", "EVENT", "CREATED", "TRIES", "STATE", "ERROR"],
        |row: &OutboxLine| {
            vec![
                cell(row.id),
                id_cell(&row.endpoint),
                id_cell(&row.entity),
                optional_id_cell(row.message_id.as_ref()),
                optional_id_cell(row.event_id.as_ref()),
                time(row.created_at),
                cell(row.tries),
                if row.poison { Cell("poison".to_owned(), output::BAD) } else { cell("waiting") },
                Cell::from(row.error.as_ref()),
            ]
        },
    )
}

pub(crate) fn peek(args: &ListArgs<PeekFilter>) -> Outcome {
    list_page(
        args,
        "peek",
        "no messages",
        &["NUMBER", "MESSAGE", "EVENT", "TYPE", "SESSION", "ENQUEUED", "DELIVERIES", "BYTES", "BODY"],
        |peeked: &PeekedMessage| {
            vec![
                cell(peeked.sequence_number),
                optional_id_cell(peeked.message.message_id.as_ref()),
                optional_id_cell(peeked.event_id.as_ref()),
                optional_id_cell(peeked.event_type.as_ref()),
                optional_id_cell(peeked.message.session.as_ref()),
                time(peeked.enqueued_at),
                cell(peeked.delivery_count),
                cell(peeked.message.body_bytes),
                Cell::from(body_text(&peeked.message)),
            ]
        },
    )
}

/// How often the host is asked for what is new.
const TAIL: Duration = Duration::from_millis(500);

pub(crate) fn tail(args: &TailArgs) -> Outcome {
    let client = Client::connect(&args.plain.host)?;
    let mut cursor = super::tail::Cursor::new(match args.filter.since {
        Some(since) => since.0,
        None => super::tail::engine_time(&client)?,
    });
    let mut seen = HashSet::new();
    // Nothing is ever sent: a receive with a bound is the wait between two looks.
    let (_never, tick) = std::sync::mpsc::channel::<()>();
    loop {
        let started = sprag_clock::real::instant();
        let filter = EventFilter { since: Some(Time(cursor.since)), ..args.filter.clone() };
        let (mut query, mut events) = (Paged { filter, page: Page { limit: Page::MAX, after: None } }, Vec::new());
        loop {
            let listing: Listing<Event> = client.fetch("events", &query)?;
            events.extend(listing.items);
            query.page.after = listing.next;
            if query.page.after.is_none() {
                break;
            }
        }
        for event in events.iter().rev() {
            if !seen.insert((event.endpoint.clone(), event.event_id.clone(), event.updated_at, event.outcome)) {
                continue;
            }
            if args.plain.json {
                output::json_line(event)?;
            } else {
                output::line(&event_line(event))?;
            }
        }
        cursor.advance(started..sprag_clock::real::instant(), events.iter().map(|event| event.updated_at.0).max());
        seen.retain(|(_, _, at, _)| *at >= Time(cursor.since));
        // A timeout is what we wait for.
        let _ = tick.recv_timeout(TAIL);
    }
}

fn event_line(event: &Event) -> String {
    let style = output::of_outcome(event.outcome);
    format!(
        "{FAINT}{}{FAINT:#} {style}{:<13}{style:#} {} {} {} {}",
        event.updated_at,
        event.outcome.name(),
        output::id(event.endpoint.as_str()),
        event.session.as_ref().map_or_else(|| "-".to_owned(), |session| output::id(session.as_str())),
        output::id(event.event_id.as_str()),
        output::one_line(&why(event).0),
    )
}
