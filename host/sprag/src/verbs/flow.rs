//! `sprag flow`: the tree of messages that an event belongs to.

use clap::Args;
use sprag_api::{
    Scope,
    args::parse_id,
    view::{Flow, FlowKind, FlowNode, FlowState},
};
use sprag_assembly::{
    failure::{Exit, Outcome},
    terminal::{self, FAINT, GOOD, PLAIN, WAITING},
};

use super::list::{fetch_event, outcome_cell, why};
use crate::{
    args::PlainArgs,
    client::Client,
    output::{self, Cell, cell, empty_cell, id_cell, optional_id_cell, time},
};

/// Deeper levels are not indented further, so that a long chain of timers stays readable.
const MAX_INDENT: usize = 10;
/// The host accepts this much of a generated id in place of the whole.
const SHORT_ID: usize = 12;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sprag flow order-17\n  sprag flow 3f9c01ab77e2 --json")]
pub(crate) struct FlowArgs {
    /// Event id, message id, or a unique prefix of the event id
    #[arg(value_name = "EVENT", value_parser = parse_id::<String>)]
    id: String,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(args: &FlowArgs) -> Outcome {
    let client = Client::connect(&args.plain.host)?;
    let flow: Flow = fetch_event(&client, &args.id, "/flow", &args.scope, &args.plain)?;
    if args.plain.json {
        output::json(&flow)?;
        return Ok(Exit::Done);
    }
    let headings = ["  MESSAGE", "ENDPOINT", "SESSION", "OUTCOME", "AT", "TOOK", "EVENT", "DETAIL"];
    let rows = (0..flow.nodes.len()).map(|index| row(&flow.nodes, index)).collect();
    for line in output::format_table(&headings, rows).lines() {
        output::line(line)?;
    }
    for note in &flow.notes {
        anstream::eprintln!("{WAITING}note:{WAITING:#} {}", terminal::safe(note));
    }
    Ok(Exit::Done)
}

fn row(nodes: &[FlowNode], index: usize) -> Vec<Cell> {
    let node = &nodes[index];
    let event = nodes[index].event.as_ref();
    let (mark, style) = if node.selected { ("> ", PLAIN.bold()) } else { ("  ", PLAIN) };
    let kind = match node.kind {
        Some(FlowKind::Timer) => " (timer)",
        Some(FlowKind::Scheduled) => " (scheduled)",
        Some(FlowKind::Reply) => " (reply)",
        Some(FlowKind::Message) | None => "",
    };
    let event_type = optional_id_cell(node.event_type.as_ref()).0;
    vec![
        Cell(format!("{mark}{}{event_type}{kind}", branches(nodes, index)), style),
        optional_id_cell(node.endpoint.as_ref()),
        optional_id_cell(node.session.as_ref()),
        event.map_or_else(|| state_cell(node.state), |event| outcome_cell(event.outcome)),
        time(event.map(|event| event.updated_at).or(node.sent_at)),
        Cell::from(node.took_ms.map(|ms| format!("{ms} ms"))),
        event.map_or_else(empty_cell, |event| id_cell(abbreviate(event.event_id.as_str()))),
        detail(node),
    ]
}

/// The lines that connect a node to its parent, and its ancestors to their later siblings.
fn branches(nodes: &[FlowNode], index: usize) -> String {
    let is_last = |index: usize| nodes[index + 1..].iter().all(|later| later.parent != nodes[index].parent);
    let earlier_parent = |index: &usize| nodes[*index].parent.filter(|parent| parent < index);
    let mut path: Vec<usize> = std::iter::successors(Some(index), earlier_parent).collect();
    path.pop();
    if path.is_empty() {
        return String::new();
    }
    let ancestors = path[1..].iter().rev().take(MAX_INDENT - 1).map(|it| if is_last(*it) { "  " } else { "│ " });
    let depth = if path.len() > MAX_INDENT { format!("[{}] ", path.len()) } else { String::new() };
    format!("{}{}{depth}", ancestors.collect::<String>(), if is_last(index) { "└ " } else { "├ " })
}

fn abbreviate(id: &str) -> &str {
    if id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) { &id[..SHORT_ID] } else { id }
}

fn state_cell(state: FlowState) -> Cell {
    let (text, style) = match state {
        FlowState::Waiting => ("waiting", WAITING),
        FlowState::Scheduled => ("scheduled", WAITING),
        FlowState::Answered => ("answered", GOOD),
        FlowState::Cancelled => ("cancelled", FAINT),
        FlowState::NoEndpoint => ("no endpoint", FAINT),
        FlowState::NoRecord => ("no record", FAINT),
        FlowState::Hidden => ("hidden", FAINT),
        FlowState::Unknown | FlowState::Event => ("unknown", FAINT),
    };
    Cell(text.to_owned(), style)
}

fn detail(node: &FlowNode) -> Cell {
    let mut parts = Vec::new();
    match &node.event {
        Some(_) if node.repeats.is_some() => return cell("same event as in another row"),
        Some(event) => {
            parts.extend((event.attempts > 1).then(|| format!("{} runs", event.attempts)));
            parts.extend(node.retry_at.map(|at| format!("retry at {}", time(at).0)));
            parts.extend((event.error.is_some() || event.reason.is_some()).then(|| why(event).0));
        }
        None => {
            let entity = node.entity.as_ref().filter(|_| node.endpoint.is_none());
            parts.extend(entity.map(|entity| format!("sent to {}", terminal::one_line(entity.as_str()))));
            parts.extend(node.due_at.map(|at| format!("due {}", time(at).0)));
        }
    }
    parts.extend((node.omitted > 0).then(|| format!("{} messages not shown", node.omitted)));
    if parts.is_empty() { empty_cell() } else { Cell(parts.join("; "), PLAIN) }
}
