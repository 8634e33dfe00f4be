//! `sprag send`: one message from arguments, or many from a file.

mod lookup;
pub(super) mod wait;

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read},
    path::Path,
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use sprag_api::{
    args::Moment,
    time::Time,
    view::{AllSent, Sent},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    hostfile, terminal,
};
use sprag_server::wire::{
    NewMessage,
    reader::{MessageReader, Position, Record},
};

use self::{
    lookup::Tracked,
    wait::{UNMATCHED_HELP, Waiter},
};
use crate::{args::SendArgs, client::Client, output};

/// A batch is sent when it has this many messages or bytes.
const BATCH: usize = 500;
const BATCH_BYTES: usize = 4 << 20;

/// Serialized directly: a detour through `serde_json::Value` would round the numbers in a body.
#[derive(Serialize)]
struct SendRequest<'a> {
    entity: &'a str,
    messages: Vec<&'a NewMessage>,
    reason: Option<&'a str>,
}

pub(crate) fn send(args: SendArgs) -> Outcome {
    if let Some(file) = &args.lines {
        return send_file(&args, file);
    }
    let mut message = NewMessage {
        event_type: args.event_type.clone(),
        // The id lets the inbox detect a message that is sent twice by accident.
        id: Some(args.id.clone().unwrap_or_else(|| hostfile::random_hex(16))),
        session: args.session.clone(),
        correlation_id: args.correlation_id.clone(),
        reply_to: args.reply_to.clone(),
        reply_to_session: args.reply_to_session.clone(),
        ..args.message.to_message()?
    };
    match args.at {
        Some(Moment::Absolute(time)) => message.at = Some(Time(time)),
        Some(Moment::Relative(delay)) => message.delay_ms = Some(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
        None => {}
    }
    message.clone().into_message().map_err(Failure::usage)?;
    let client = Client::connect(&args.host)?;
    let waiter = args.wait.then(|| Waiter::new(&client, &args)).transpose()?;
    let tracked = waiter.as_ref().map(|waiter| waiter.track(&[&message])).transpose()?.and_then(|mut it| it.pop());
    let input = SendRequest { entity: &args.entity, messages: vec![&message], reason: args.reason.as_deref() };
    let sent = client.post::<AllSent>("send", &input).map_err(|failure| {
        if failure.text.contains("has no session id") { failure.help("add --session ID") } else { failure }
    })?;
    output::unaudited(sent.audit_error.as_deref());
    let Some(sent) = sent.messages.items.first() else {
        return Err(Failure::failed("the host did not confirm the message"));
    };
    if args.json && !args.wait {
        output::json(sent)?;
    } else {
        let number = sent.sequence_number.map(|number| format!(" (sequence number {number})")).unwrap_or_default();
        let id = sent.message_id.as_ref().map(|id| terminal::id(id.as_str())).unwrap_or_default();
        anstream::eprintln!("sent {id} to {}{number}", terminal::id(&args.entity));
    }
    if sent.unmatched && !args.wait {
        warn_unmatched("the message matched no subscription and was discarded");
    }
    waiter.zip(tracked).map_or(Ok(Exit::Done), |(waiter, tracked)| waiter.wait(&[(tracked, sent.clone())]))
}

fn warn_unmatched(text: &str) {
    terminal::warn(&format!("{text}; {UNMATCHED_HELP}"));
}

/// A message of the file that has not been sent yet.
struct Pending {
    position: Position,
    message: NewMessage,
}

struct Sender<'a> {
    client: &'a Client,
    waiter: Option<Waiter<'a>>,
    tracked: Vec<(Tracked, Sent)>,
    args: &'a SendArgs,
    pending: Vec<Pending>,
    pending_bytes: usize,
    sent: u64,
    invalid: u64,
    /// The number of messages that matched no subscription, and the position of the first.
    unmatched: Option<(u64, Position)>,
    progress: SendProgress,
}

fn send_file(args: &SendArgs, file: &Path) -> Outcome {
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", file.display()));
    let (input, size): (Box<dyn Read>, _) = if file == Path::new("-") {
        (Box::new(io::stdin().lock()), None)
    } else {
        let opened = File::open(file).map_err(unreadable)?;
        let size = opened.metadata().ok().map(|metadata| metadata.len());
        (Box::new(opened), size)
    };
    let client = Client::connect(&args.host)?;
    let mut sender = Sender {
        client: &client,
        waiter: args.wait.then(|| Waiter::new(&client, args)).transpose()?,
        tracked: Vec::new(),
        args,
        pending: Vec::new(),
        pending_bytes: 0,
        sent: 0,
        invalid: 0,
        unmatched: None,
        progress: SendProgress::new(size),
    };
    let reader = MessageReader::new(sender.progress.bar.wrap_read(input));
    let ended = sender.send_all(reader);
    sender.progress.bar.finish_and_clear();
    let sent = sender.sent;
    let invalid = sender.invalid;
    if let Some((count, first)) = sender.unmatched {
        warn_unmatched(&format!("{count} of {sent} matched no subscription and were discarded, the first at {first}"));
    }
    if let Err(mut failure) = ended {
        failure.text = format!("{} ({sent} sent)", failure.text);
        return Err(failure);
    }
    anstream::eprintln!(
        "sent {sent} to {}{}",
        terminal::id(&args.entity),
        if invalid == 0 { String::new() } else { format!(", skipped {invalid} invalid") }
    );
    let exit = sender.waiter.map_or(Ok(Exit::Done), |waiter| waiter.wait(&sender.tracked))?;
    Ok(if invalid == 0 { exit } else { Exit::Failed })
}

impl Sender<'_> {
    fn send_all(&mut self, mut reader: MessageReader<'_>) -> Result<(), Failure> {
        while let Some(record) = reader.read().transpose() {
            let Record { position, size, message } = match record {
                Ok(record) => record,
                Err(error) => {
                    self.flush()?;
                    return Err(Failure::usage(error.to_string()));
                }
            };
            let message = message.map_err(|error| error.to_string());
            match message.and_then(|message| message.clone().into_message().map(|_| message)) {
                Ok(mut message) => {
                    message.id.get_or_insert_with(|| hostfile::random_hex(16));
                    self.pending.push(Pending { position, message });
                    self.pending_bytes += size;
                    if self.pending.len() >= BATCH || self.pending_bytes >= BATCH_BYTES {
                        self.flush()?;
                    }
                }
                Err(error) => {
                    // Earlier messages are sent first, so that the count in the error is right.
                    self.flush()?;
                    self.reject(position, &error)?;
                }
            }
        }
        self.flush()
    }

    fn reject(&mut self, position: Position, error: &str) -> Result<(), Failure> {
        let text = format!("{position}: {}", error.replace(terminal::is_control, " "));
        if !self.args.keep_going {
            return Err(Failure::usage(text).help("fix the message, or add --keep-going to skip invalid messages"));
        }
        self.invalid += 1;
        self.progress.bar.suspend(|| anstream::eprintln!("{text}"));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let batch = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        if batch.is_empty() { Ok(()) } else { self.send(&batch) }
    }

    fn send(&mut self, batch: &[Pending]) -> Result<(), Failure> {
        match self.post(batch) {
            Err(failure) if failure.exit == Exit::Usage => match batch {
                [only] => self.reject(only.position, &failure.text),
                // A batch is rejected as a whole. Sending its messages singly finds the invalid ones.
                _ => batch.chunks(1).try_for_each(|one| self.send(one)),
            },
            result => result,
        }
    }

    fn post(&mut self, batch: &[Pending]) -> Result<(), Failure> {
        let messages: Vec<&NewMessage> = batch.iter().map(|pending| &pending.message).collect();
        let tracked = self.waiter.as_ref().map_or(Ok(Vec::new()), |waiter| waiter.track(&messages))?;
        let input = SendRequest { entity: &self.args.entity, messages, reason: self.args.reason.as_deref() };
        let AllSent { messages: sent, audit_error } = self.client.post("send", &input)?;
        self.progress.bar.suspend(|| output::unaudited(audit_error.as_deref()));
        self.sent += sent.items.len() as u64;
        for (pending, _) in batch.iter().zip(&sent.items).filter(|(_, sent)| sent.unmatched) {
            self.unmatched.get_or_insert((0, pending.position)).0 += 1;
        }
        self.progress.sent(self.sent);
        if self.args.wait {
            self.tracked.extend(tracked.into_iter().zip(sent.items));
        } else if self.args.json {
            for one in &sent.items {
                output::json_line(one)?;
            }
        }
        Ok(())
    }
}

/// Shows a bar on a terminal. Elsewhere it prints the count at intervals.
struct SendProgress {
    bar: ProgressBar,
    printed_at: Instant,
}

const PRINT_INTERVAL: Duration = Duration::from_secs(5);

impl SendProgress {
    fn new(size: Option<u64>) -> Self {
        let bar = match size {
            Some(size) => ProgressBar::new(size).with_style(
                ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes} {msg} {eta}")
                    .unwrap_or_else(|_| ProgressStyle::default_bar()),
            ),
            None => ProgressBar::new_spinner(),
        };
        Self { bar, printed_at: sprag_clock::real::instant() }
    }

    fn sent(&mut self, sent: u64) {
        self.bar.set_message(format!("{sent} sent"));
        if !io::stderr().is_terminal() && self.printed_at.elapsed() >= PRINT_INTERVAL {
            self.printed_at = sprag_clock::real::instant();
            anstream::eprintln!("{sent} sent");
        }
    }
}
