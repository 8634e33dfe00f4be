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
        AuditLine, DeadLetter, Done, Dropped, Endpoint, Event, EventDetail, EventRef, Group, Handler, History,
        InboxLine, Listing, MessageView, OutboxLine, ParkedMessage, PeekedMessage, Replayed, ScheduledMessage,
        SelectedLetters, SessionLine, base64_decode,
    },
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, FAINT, WAITING},
};
use sprag_core::{excerpt::excerpt, ids::EndpointName, input::text, outcome::Outcome as EventOutcome};

use super::recording;
use crate::{
    args::{
        DeadLettersCommand, EventsCommand, HandlersArgs, ListArgs, OutboxCommand, PlainArgs, RequestArgs,
        ScheduledCommand, TailArgs,
    },
    client::{Client, encode, with_query},
    output::{self, Cell, Column, cell, empty_cell, id_cell, optional_id_cell, time},
};

/// Prints a listing that has no pages.
pub(super) fn list<T: Serialize + DeserializeOwned>(
    plain: &PlainArgs,
    path: &str,
    nothing: &str,
    columns: &[Column<T>],
) -> Outcome {
    output::listing(&Client::connect(&plain.host)?.get(path)?, plain.json, nothing, columns)?;
    Ok(Exit::Done)
}

/// Prints one page of a listing.
pub(super) fn list_page<F: Args + Serialize + Clone, T: Serialize + DeserializeOwned>(
    args: &ListArgs<F>,
    path: &str,
    nothing: &str,
    columns: &[Column<T>],
) -> Outcome {
    let client = Client::connect(&args.plain.host)?;
    for page in client.pages::<F, T>(path, args.query.clone()) {
        let page = page?;
        if !page.items.is_empty() || page.next.is_none() {
            output::listing(&page, args.plain.json, nothing, columns)?;
            break;
        }
    }
    Ok(Exit::Done)
}

pub(super) fn outcome_cell(outcome: EventOutcome) -> Cell {
    Cell(outcome.name().to_owned(), terminal::of_outcome(outcome))
}

/// The state of a handler or endpoint.
fn state_cell(state: &str) -> Cell {
    let style = match state {
        "serving" | "running" => terminal::GOOD,
        "refused" => terminal::BAD,
        _ => WAITING,
    };
    Cell(state.to_owned(), style)
}

pub(super) fn why(event: &Event) -> Cell {
    match (&event.error, &event.reason) {
        (Some(error), _) => cell(format!("{}: {}", error.kind, error.summary())),
        (None, reason) => Cell::from(reason.as_ref()),
    }
}

pub(crate) fn events(command: EventsCommand) -> Outcome {
    match command {
        EventsCommand::List(args) => list_events(&args),
        EventsCommand::Groups(args) => list_groups(&args),
        EventsCommand::Show { id, scope, plain } => show(&id, &scope, &plain),
    }
}

fn list_groups(args: &ListArgs<EventFilter>) -> Outcome {
    let columns: &[Column<Group>] = &[
        ("GROUP", |group| id_cell(&group.key)),
        ("COUNT", |group| cell(group.count)),
        ("ENDPOINT", |group| id_cell(&group.endpoint)),
        ("TYPE", |group| id_cell(&group.event_type)),
        ("KIND", |group| cell(&group.kind)),
        ("ERROR", |group| cell(&group.first_line)),
        ("NEWEST", |group| time(group.newest_at)),
        ("VERSIONS", |group| {
            Cell(Vec::from_iter(group.digests.iter().map(|it| short(Some(it)))).join(" "), terminal::PLAIN)
        }),
    ];
    list_page(args, "groups", "no failures", columns)
}

pub(super) const EVENT_COLUMNS: &[Column<Event>] = &[
    ("EVENT", |event| id_cell(&event.event_id)),
    ("ENDPOINT", |event| id_cell(&event.endpoint)),
    ("SESSION", |event| optional_id_cell(event.session.as_ref())),
    ("TYPE", |event| id_cell(&event.event_type)),
    (
        "OUTCOME",
        |event| if event.failed_try { Cell("try failed".to_owned(), WAITING) } else { outcome_cell(event.outcome) },
    ),
    ("RUNS", |event| cell(event.attempts)),
    ("CHANGED", |event| time(event.updated_at)),
    ("REASON", why),
];

fn list_events(args: &ListArgs<EventFilter>) -> Outcome {
    list_page(args, "events", "no events", EVENT_COLUMNS)
}

/// The only event id that starts with `prefix`.
fn complete_id(client: &Client, prefix: &str, scope: &Scope, missing: Failure) -> Result<String, Failure> {
    let mut ids = BTreeSet::new();
    let filter = EventFilter { endpoint: scope.endpoint.clone(), id: Some(prefix.to_owned()), ..Default::default() };
    for page in client.pages::<_, Event>("events", Paged { filter, page: Page::default() }) {
        ids.extend(page?.items.into_iter().map(|event| event.event_id.to_string()));
        if ids.len() > 1 {
            return Err(
                missing.help(format!("several ids start with it; see `sprag events --id {}`", terminal::id(prefix)))
            );
        }
    }
    let id = ids.pop_first().ok_or(missing)?;
    anstream::eprintln!("showing the only event whose id starts with {}", terminal::id(prefix));
    Ok(id)
}

/// Gets `events/ID` followed by `suffix`, for an id or a prefix of one.
pub(super) fn fetch_event<T: DeserializeOwned>(
    client: &Client,
    id: &str,
    suffix: &str,
    scope: &Scope,
    plain: &PlainArgs,
) -> Result<T, Failure> {
    let get = |id: &str| client.fetch(&format!("events/{}{suffix}", encode(id)), scope);
    match get(id) {
        // A script that waits for `order-1` must not be given `order-17`, so --json needs the whole id.
        Err(missing) if missing.code.as_deref() == Some("SPR0201") && !plain.json => {
            get(&complete_id(client, id, scope, missing)?)
        }
        result => result,
    }
}

fn show(id: &str, scope: &Scope, plain: &PlainArgs) -> Outcome {
    let detail: EventDetail = fetch_event(&Client::connect(&plain.host)?, id, "", scope, plain)?;
    if plain.json {
        output::json(&detail)?;
        return Ok(Exit::Done);
    }
    let event = &detail.event;
    let style = terminal::of_outcome(event.outcome);
    let failed_try = if event.failed_try { ", with a failed try" } else { "" };
    let or_none = |text: Option<String>| {
        text.map_or_else(|| "-".to_owned(), |text| terminal::safe(&text).replace('\n', "\n             "))
    };
    for (name, value) in [
        ("event", terminal::id(event.event_id.as_str())),
        ("endpoint", terminal::id(event.endpoint.as_str())),
        ("session", optional_id_cell(event.session.as_ref()).0),
        ("type", terminal::id(event.event_type.as_str())),
        ("correlation", optional_id_cell(event.correlation_id.as_ref()).0),
        ("outcome", format!("{style}{}{style:#}{failed_try}", event.outcome.name())),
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
    let columns: &[Column<History>] = &[
        ("AT", |line| time(line.at)),
        ("STEP", |line| cell(&line.kind)),
        ("RUN", |line| cell(line.attempt)),
        ("OUTCOME", |line| line.outcome.map_or_else(empty_cell, outcome_cell)),
        ("WAITED", |line| Cell::from(line.queued_ms.map(|ms| format!("{ms} ms")))),
        ("TOOK", |line| Cell::from(line.took_ms.map(|ms| format!("{ms} ms")))),
        ("VERSION", |line| Cell::from(line.digest.as_deref().map(|digest| short(Some(digest))))),
        ("BY", |line| optional_id_cell(line.by.as_ref())),
        ("REASON", |line| match (&line.error, &line.reason) {
            (Some(error), Some(reason)) => cell(format!("{reason}; {}: {}", error.kind, error.summary())),
            (Some(error), None) => cell(format!("{}: {}", error.kind, error.summary())),
            (None, reason) => Cell::from(reason.as_ref()),
        }),
    ];
    output::table(&detail.history, columns)?;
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
            let paths = message.masked.join(", ");
            anstream::eprintln!("masked: {paths}; readers see no body, and owners can use `sprag export --unmasked`");
        }
        show_message(message)?;
    } else if let Some(signal) = &detail.signal {
        let workflow = terminal::id(signal.workflow.as_str());
        output::line(&format!("\n{FAINT}signal of the failed workflow {workflow}:{FAINT:#}"))?;
        let text = signal.payload.as_ref().and_then(|payload| payload.text.as_deref());
        output::line(
            &text.map_or_else(|| "(empty, binary or hidden)".to_owned(), |text| terminal::safe(text).to_string()),
        )?;
    } else {
        let why = detail.why_no_message.as_deref().map_or_else(|| "it was not stored".into(), terminal::safe);
        anstream::eprintln!("no message to show: {why}");
    }
    if let Some(original) = &detail.original {
        output::line("")?;
        output::line(&format!("{FAINT}original message (used by `sprag resubmit --original`):{FAINT:#}"))?;
        show_message(original)?;
    }
    recording::show(&detail)?;
    Ok(Exit::Done)
}

pub(super) fn show_log(entry: &History) -> Result<(), Failure> {
    let heading = format!("{FAINT}log of attempt {}{FAINT:#}", entry.attempt);
    match (&entry.log, &entry.why_no_log) {
        (Some(log), _) => output::line(&format!("{heading}:\n  {}", terminal::safe(log).replace('\n', "\n  "))),
        (None, Some(why)) => output::line(&format!("{heading} is hidden: {}", terminal::safe(why))),
        (None, None) => Ok(()),
    }
}

fn show_message(message: &MessageView) -> Result<(), Failure> {
    for (name, value) in &message.headers {
        let name = excerpt(name, 300);
        let value = terminal::escape_json(&excerpt(&value.to_string(), 4_096));
        output::line(&format!("{FAINT}{}:{FAINT:#} {value}", name.escape_debug()))?;
    }
    match (body_text(message), &message.body_base64) {
        (Some(body), _) => output::line(&terminal::safe(&body)),
        (None, Some(_)) => output::line(&format!("({} bytes of binary data; see --json)", message.body_bytes)),
        (None, None) if message.body_bytes > 0 => output::line("(hidden)"),
        (None, None) => output::line("(no body)"),
    }
}

/// The body, if it is UTF-8 or UTF-16 text.
fn body_text(message: &MessageView) -> Option<String> {
    let bytes =
        message.body.clone().map(String::into_bytes).or_else(|| base64_decode(message.body_base64.as_ref()?))?;
    text::decode(&bytes).ok().map(Into::into)
}

/// What the event came from, where else it is, and what left with it.
fn show_relations(detail: &EventDetail) -> Result<(), Failure> {
    let became = |events: Option<&[EventRef]>| {
        let one = |event: &EventRef| format!("{} at {}", event.outcome.name(), event.endpoint);
        let all: Vec<String> = events.unwrap_or_default().iter().map(one).collect();
        Cell::from((!all.is_empty()).then(|| all.join(", ")))
    };
    let mut rows = Vec::new();
    if let Some(cause) = &detail.cause {
        let events = became(cause.events.as_deref());
        rows.push(vec![
            cell("caused by"),
            id_cell(&cause.message_id),
            empty_cell(),
            empty_cell(),
            empty_cell(),
            events,
        ]);
    }
    for other in &detail.elsewhere {
        let events = became(Some(std::slice::from_ref(other)));
        rows.push(vec![cell("also"), id_cell(&other.event_id), empty_cell(), empty_cell(), empty_cell(), events]);
    }
    for line in &detail.history {
        for sent in &line.published {
            rows.push(vec![
                cell("sent"),
                optional_id_cell(sent.message_id.as_ref()),
                id_cell(&sent.entity),
                id_cell(&sent.event_type),
                time(sent.due_at.unwrap_or(line.at)),
                became(sent.events.as_deref()),
            ]);
        }
    }
    if !rows.is_empty() {
        output::line("")?;
        output::line(&output::format_table(&["", "MESSAGE", "TO", "TYPE", "AT", "OUTCOME"], rows))?;
    }
    let (all, listed) = detail.history.iter().fold((0, 0), |(all, listed), line| {
        (all + u64::from(line.published_count), listed + line.published.len() as u64)
    });
    if all > listed {
        anstream::eprintln!("{} more published messages are not shown", all - listed);
    }
    Ok(())
}

pub(super) fn short(digest: Option<&str>) -> String {
    digest.and_then(|digest| digest.get(..12)).unwrap_or_default().to_owned()
}

pub(crate) fn sessions(args: &ListArgs<SessionFilter>) -> Outcome {
    let plain = &args.plain;
    let listing: Listing<SessionLine> = Client::connect(&plain.host)?.fetch("sessions", &args.query)?;
    let columns: &[Column<SessionLine>] = &[
        ("SESSION", |session| id_cell(&session.session)),
        ("ENDPOINT", |session| id_cell(&session.endpoint)),
        ("BLOCKED BY", |session| {
            let event = session.blocked_by.as_ref().and_then(|block| block.event_id.as_ref());
            event.map_or_else(empty_cell, |event| Cell(terminal::id(event.as_str()), WAITING))
        }),
        ("KIND", |session| {
            let kind = session.blocked_by.as_ref().map(|block| &*block.kind);
            Cell::from(kind.or(session.blocked.is_none().then_some("unknown")))
        }),
        ("SINCE", |session| time(session.blocked_by.as_ref().and_then(|block| block.since))),
        ("PARKED", |session| cell(session.parked)),
        ("OLDEST", |session| time(session.oldest_parked_at)),
    ];
    let nothing = if args.query.filter.blocked { "no blocked sessions" } else { "no sessions" };
    output::listing(&listing, plain.json, nothing, columns)?;
    // Only a state that is none of ours blocks a session without an event.
    let is_strange = |session: &SessionLine| session.blocked_by.as_ref().is_some_and(|block| block.event_id.is_none());
    if !plain.json && listing.items.iter().any(is_strange) {
        anstream::eprintln!(
            "to rebuild an unreadable or reset state, run `sprag repair-session SESSION --reason TEXT`"
        );
    }
    Ok(Exit::Done)
}

pub(super) const PARKED_COLUMNS: &[Column<ParkedMessage>] = &[
    ("EVENT", |message| id_cell(&message.event_id)),
    ("ENDPOINT", |message| id_cell(&message.endpoint)),
    ("SESSION", |message| optional_id_cell(message.session.as_ref())),
    ("POSITION", |message| Cell::from(message.position)),
    ("TYPE", |message| id_cell(&message.event_type)),
    ("PARKED", |message| time(message.parked_at)),
];

pub(crate) fn parked(args: &ListArgs<PlaceFilter>) -> Outcome {
    list_page(args, "parked", "nothing is parked", PARKED_COLUMNS)
}

pub(crate) fn scheduled(command: ScheduledCommand) -> Outcome {
    let args = match command {
        ScheduledCommand::List(list) => list,
        ScheduledCommand::Cancel(RequestArgs { request, host }) => {
            Client::connect(&host)?.submit::<Done>("scheduled/cancel", &request)?;
            anstream::eprintln!("cancelled");
            return Ok(Exit::Done);
        }
    };
    let columns: &[Column<ScheduledMessage>] = &[
        ("DUE", |message| time(message.due_at)),
        ("KIND", |message| match &message.timer {
            Some(name) if message.cancelled => Cell(format!("cancelled timer {}", terminal::id(name)), FAINT),
            Some(name) => cell(format!("timer {}", terminal::id(name))),
            None => cell(&message.kind),
        }),
        ("EVENT", |message| id_cell(&message.event_id)),
        ("ENDPOINT", |message| optional_id_cell(message.endpoint.as_ref())),
        ("SESSION", |message| optional_id_cell(message.session.as_ref())),
        ("TYPE", |message| id_cell(&message.event_type)),
        ("RUNS", |message| Cell::from(message.attempt)),
        ("ENTITY", |message| id_cell(&message.entity)),
        ("NUMBER", |message| cell(message.sequence_number)),
    ];
    list_page(&args, "scheduled", "nothing is scheduled", columns)
}

pub(crate) fn dead_letters(command: DeadLettersCommand) -> Outcome {
    let args = match command {
        DeadLettersCommand::List(list) => list,
        DeadLettersCommand::Drop(RequestArgs { request, host }) => {
            let done: Dropped = Client::connect(&host)?.without_timeout().submit("dead-letters/drop", &request)?;
            let verb = if request.dry_run { "would drop" } else { "dropped" };
            return report_letters(verb, done.count, &done.selection);
        }
        DeadLettersCommand::Replay(RequestArgs { request, host }) => {
            let done: Replayed = Client::connect(&host)?.without_timeout().submit("dead-letters/replay", &request)?;
            let verb = if request.dry_run { "would replay" } else { "replayed" };
            let exit = report_letters(verb, done.count, &done.selection)?;
            let Some(why) = done.why_left else { return Ok(exit) };
            anstream::eprintln!("not replayed: {}; {}", done.left, terminal::safe(&why));
            return Ok(Exit::Failed);
        }
    };
    let columns: &[Column<DeadLetter>] = &[
        ("DEAD SINCE", |letter| time(letter.dead_at)),
        ("EVENT", |letter| id_cell(&letter.event_id)),
        ("ENTITY", |letter| id_cell(&letter.entity)),
        ("NUMBER", |letter| cell(letter.sequence_number)),
        ("SESSION", |letter| optional_id_cell(letter.session.as_ref())),
        ("TYPE", |letter| id_cell(&letter.event_type)),
        ("REASON", |letter| Cell::from(letter.reason.as_ref())),
        ("DESCRIPTION", |letter| Cell::from(letter.description_summary.as_ref().or(letter.description.as_ref()))),
    ];
    list_page(&args, "dead-letters", "no dead letters", columns)
}

fn report_letters(verb: &str, count: u64, selection: &SelectedLetters) -> Outcome {
    for number in &selection.sequence_numbers {
        output::line(&number.to_string())?;
    }
    anstream::eprintln!("{verb}: {count}");
    if !selection.missing.is_empty() {
        let missing = Vec::from_iter(selection.missing.iter().map(ToString::to_string));
        anstream::eprintln!("no longer dead letters: {}", missing.join(", "));
    }
    Ok(Exit::Done)
}

pub(crate) fn inbox(args: &ListArgs<InboxFilter>) -> Outcome {
    let columns: &[Column<InboxLine>] = &[
        ("MESSAGE", |row| id_cell(&row.message_id)),
        ("ENDPOINT", |row| id_cell(&row.endpoint)),
        ("STATE", |row| cell(&row.state)),
        ("RECORDED", |row| time(row.recorded_at)),
        ("EXPIRES", |row| time(row.expires_at)),
        ("OWNER", |row| Cell::from(row.owner.as_ref())),
    ];
    list_page(args, "inbox", "the inbox is empty", columns)
}

pub(crate) fn handlers(args: &HandlersArgs) -> Outcome {
    let columns: &[Column<Handler>] = &[
        ("HANDLER", |handler| id_cell(&handler.name)),
        ("STATE", |handler| state_cell(&handler.state)),
        ("VERSION", |handler| Cell::from(handler.version)),
        ("DIGEST", |handler| Cell::from(handler.digest.as_deref().map(|digest| short(Some(digest))))),
        ("TRIAL", |handler| Cell::from(handler.trial.map(super::releases::format::state_name))),
        ("TYPES", |handler| cell(handler.event_types.join(" "))),
        ("ENDPOINTS", |handler| cell(handler.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))),
        ("GRANTS", |handler| match &handler.service {
            Some(_) => cell("service"),
            None => cell(handler.grants.join(", ")),
        }),
        ("TIME", |handler| Cell::from(handler.limits.get("time"))),
        ("MEMORY", |handler| Cell::from(handler.limits.get("memory"))),
        ("RUNS", |handler| cell(handler.running.iter().map(|version| version.runs).sum::<u64>())),
        ("LOADED", |handler| time(handler.loaded_at)),
        ("ERROR", |handler| {
            Cell::from(handler.error.as_ref().or(handler.service.as_ref().and_then(|service| service.problem.as_ref())))
        }),
    ];
    let listing: Listing<Handler> = Client::connect(&args.plain.host)?.get(&with_query("handlers", &args.filter))?;
    let none = "no handlers; build one with `sprag build PROJECT --out handlers`, or upload one with `sprag deploy`";
    output::listing(&listing, args.plain.json, none, columns)?;
    if !args.plain.json {
        listing.items.iter().filter_map(|handler| handler.file_notice.as_deref()).for_each(terminal::warn);
    }
    Ok(Exit::Done)
}

pub(crate) fn endpoints(args: &PlainArgs) -> Outcome {
    let columns: &[Column<Endpoint>] = &[
        ("ENDPOINT", |endpoint| id_cell(&endpoint.endpoint)),
        ("STATE", |endpoint| state_cell(&endpoint.state)),
        ("SOURCE", |endpoint| id_cell(&endpoint.source)),
        ("INBOX", |endpoint| Cell::from(endpoint.inbox.as_ref())),
        ("ACTIVE", |endpoint| Cell::from(endpoint.active)),
        ("SCHEDULED", |endpoint| Cell::from(endpoint.scheduled)),
        ("PARKED", |endpoint| Cell::from(endpoint.parked)),
        ("SINCE", |endpoint| time(endpoint.oldest_parked_at)),
        ("DEAD", |endpoint| Cell::from(endpoint.dead_letters)),
        ("REASON", |endpoint| cell(endpoint.reasons.join("; "))),
    ];
    let listing: Listing<Endpoint> = Client::connect(&args.host)?.get("endpoints")?;
    output::listing(&listing, args.json, "no endpoints", columns)?;
    if !args.json {
        super::limits::print_held(&listing.items)?;
        super::workers::print_table(&listing.items)?;
    }
    Ok(Exit::Done)
}

pub(crate) fn audit(args: &ListArgs<AuditFilter>) -> Outcome {
    let columns: &[Column<AuditLine>] = &[
        ("AT", |row| time(row.at)),
        ("BY", |row| id_cell(&row.by)),
        ("ACTION", |row| cell(&row.verb)),
        ("ENDPOINT", |row| optional_id_cell(row.endpoint.as_ref())),
        ("TARGET", |row| id_cell(&row.target)),
        ("COUNT", |row| cell(row.count)),
        ("OPEN", |row| cell(row.actions.open)),
        ("APPLIED", |row| cell(row.actions.applied)),
        ("CONFLICT", |row| cell(row.actions.conflict)),
        ("REASON", |row| Cell::from(row.reason.as_ref())),
    ];
    list_page(args, "audit", "no matching audit entries", columns)
}

#[expect(clippy::disallowed_methods, reason = "the pause keeps requests below the rate limit of a named token")]
fn retry_all_poison(client: &Client, endpoint: Option<EndpointName>, reason: &Reason) -> Outcome {
    let filter = OutboxFilter { endpoint, poison: true, ..Default::default() };
    let mut count = 0;
    for page in client.pages::<_, OutboxLine>("outbox", Paged { filter, page: Page::default() }) {
        for row in page?.items {
            client.submit::<Done>(&format!("outbox/{}/retry", row.id), reason)?;
            count += 1;
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    anstream::eprintln!("poison messages queued for another try: {count}");
    Ok(Exit::Done)
}

pub(crate) fn outbox(command: OutboxCommand) -> Outcome {
    let resolve = |id: i64, verb: &str, args: RequestArgs<Reason>| {
        Client::connect(&args.host)?.submit::<Done>(&format!("outbox/{id}/{verb}"), &args.request)?;
        anstream::eprintln!("done");
        Ok(Exit::Done)
    };
    let args = match command {
        OutboxCommand::List(list) => list,
        OutboxCommand::Retry { id: Some(id), args, .. } => return resolve(id, "retry", args),
        OutboxCommand::Retry { endpoint, args, .. } => {
            return retry_all_poison(&Client::connect(&args.host)?, endpoint, &args.request);
        }
        OutboxCommand::Drop { id, args } => return resolve(id, "drop", args),
    };
    let columns: &[Column<OutboxLine>] = &[
        ("ID", |row| cell(row.id)),
        ("ENDPOINT", |row| id_cell(&row.endpoint)),
        ("TO", |row| id_cell(&row.entity)),
        ("MESSAGE", |row| optional_id_cell(row.message_id.as_ref())),
        ("EVENT", |row| optional_id_cell(row.event_id.as_ref())),
        ("CREATED", |row| time(row.created_at)),
        ("TRIES", |row| cell(row.tries)),
        ("STATE", |row| if row.poison { Cell("poison".to_owned(), terminal::BAD) } else { cell("waiting") }),
        ("ERROR", |row| Cell::from(row.error.as_ref())),
    ];
    list_page(&args, "outbox", "the outbox is empty", columns)
}

pub(crate) fn peek(args: &ListArgs<PeekFilter>) -> Outcome {
    let columns: &[Column<PeekedMessage>] = &[
        ("NUMBER", |peeked| cell(peeked.sequence_number)),
        ("MESSAGE", |peeked| optional_id_cell(peeked.message.message_id.as_ref())),
        ("EVENT", |peeked| optional_id_cell(peeked.event_id.as_ref())),
        ("TYPE", |peeked| optional_id_cell(peeked.event_type.as_ref())),
        ("SESSION", |peeked| optional_id_cell(peeked.message.session.as_ref())),
        ("ENQUEUED", |peeked| time(peeked.enqueued_at)),
        ("DELIVERIES", |peeked| cell(peeked.delivery_count)),
        ("BYTES", |peeked| cell(peeked.message.body_bytes)),
        ("BODY", |peeked| Cell::from(body_text(&peeked.message))),
    ];
    list_page(args, "peek", "no messages", columns)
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
        let mut events = Vec::new();
        for page in client.pages::<_, Event>("events", Paged { filter, page: Page { limit: Page::MAX, after: None } }) {
            events.extend(page?.items);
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
    let style = terminal::of_outcome(event.outcome);
    format!(
        "{FAINT}{}{FAINT:#} {style}{:<13}{style:#} {} {} {} {}",
        event.updated_at,
        event.outcome.name(),
        terminal::id(event.endpoint.as_str()),
        event.session.as_ref().map_or_else(|| "-".to_owned(), |session| terminal::id(session.as_str())),
        terminal::id(event.event_id.as_str()),
        terminal::one_line(&why(event).0),
    )
}
