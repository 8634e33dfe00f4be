//! Every key of `sprag.toml`, declared once: its kind, its default and what it is for. The reader, the sample file and the
//! suggestions for mistyped keys all come from here.

use super::{
    circuit::CIRCUIT,
    formats::{FORMAT, ID_FROM, PUBLISH_FORMAT, TYPE_FROM},
    identity::OIDC,
    servicebus::SERVICEBUS,
    store::STORE,
    telemetry::TELEMETRY,
    tracking::{KEEP_BODIES, MASK, RETENTION},
    webhook::WEBHOOK,
};

/// What a key takes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Text,
    /// A name of an entity, endpoint or handler: no control characters, at most 260 UTF-16 units.
    Name,
    Bool,
    Count(u64, u64),
    /// A text such as "30s", with the shortest and the longest allowed.
    Duration(&'static str, &'static str),
    /// A text such as "64MiB", with the smallest and the largest allowed.
    Bytes(&'static str, &'static str),
    Choice(&'static [&'static str]),
    /// A number from 0 to 1.
    Share,
    /// `127.0.0.1:8080`.
    Address,
    /// The same, or `off`.
    AddressOrOff,
    /// `env:NAME` or `file:PATH`.
    Secret,
    Names,
    Texts,
    Table(&'static Section),
    Tables(&'static Section),
    /// A text, or a table.
    TextOrTable(&'static Section),
    /// Tables of this kind, each under a name.
    Named(&'static Section),
    /// Any table; the handler knows its keys.
    Free,
}

#[derive(Debug)]
pub(crate) struct Key {
    pub name: &'static str,
    pub kind: Kind,
    /// As it would be written. Empty: there is none, and `required` says whether that is allowed.
    pub default: &'static str,
    pub required: bool,
    pub doc: &'static str,
    /// What the sample shows where there is no default.
    pub example: &'static str,
}

impl Key {
    /// The key's name, followed by the earlier name that is still accepted.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain((self.name == "ca_files").then_some("authorities"))
    }
}

#[derive(Debug)]
pub(crate) struct Section {
    pub doc: &'static str,
    pub keys: &'static [Key],
    /// Keys of later builds: named as such instead of as unknown.
    pub later: &'static [&'static str],
}

pub(super) const fn key(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Key {
    Key { name, kind, default, required: false, doc, example: "" }
}

pub(super) const fn required(name: &'static str, kind: Kind, example: &'static str, doc: &'static str) -> Key {
    Key { name, kind, default: "", required: true, doc, example }
}

pub(super) const fn optional(name: &'static str, kind: Kind, example: &'static str, doc: &'static str) -> Key {
    Key { name, kind, default: "", required: false, doc, example }
}

pub(crate) static ROOT: Section = Section {
    doc: "",
    keys: &[
        optional("host", Kind::Table(&HOST), "", ""),
        optional("retention", Kind::Table(&RETENTION), "", ""),
        optional("oidc", Kind::Table(&OIDC), "", ""),
        optional("embedded", Kind::Table(&EMBEDDED), "", ""),
        optional("queue", Kind::Tables(&QUEUE), "", ""),
        optional("topic", Kind::Tables(&TOPIC), "", ""),
        optional("servicebus", Kind::Named(&SERVICEBUS), "", ""),
        optional("store", Kind::Named(&STORE), "", ""),
        optional("endpoint", Kind::Tables(&ENDPOINT), "", ""),
        optional("handler", Kind::Named(&HANDLER), "", ""),
        optional("webhook", Kind::Tables(&WEBHOOK), "", ""),
        optional("telemetry", Kind::Table(&TELEMETRY), "", ""),
    ],
    later: &["tokens"],
};

pub(crate) static HOST: Section = Section {
    doc: "Host process settings.",
    keys: &[
        key(
            "data",
            Kind::Text,
            "\".sprag\"",
            "Data directory, relative to this file. Only one process can use it at a time.",
        ),
        key(
            "handlers",
            Kind::Text,
            "\"handlers\"",
            "Directory of compiled handlers. NAME.wasm is loaded as the handler NAME.",
        ),
        key(
            "console",
            Kind::Address,
            "\"127.0.0.1:8080\"",
            "Address of the console and HTTP API. A non-loopback address requires `console_names`. Port 0 picks a \
             free port.",
        ),
        optional(
            "console_names",
            Kind::Texts,
            "[\"sprag.example.com\"]",
            "Host names accepted by the console in addition to loopback, such as that of a TLS proxy. Default: none.",
        ),
        key("shutdown_grace", Kind::Duration("0s", "1h"), "\"30s\"", "How long shutdown waits for running handlers."),
        key(
            "max_size",
            Kind::Bytes("16MiB", "16TiB"),
            "\"10GiB\"",
            "Size of the embedded database at which new messages are rejected.",
        ),
        key("watch", Kind::Bool, "false", "Reload changed handlers under `sprag run`. `sprag dev` always does."),
        key(
            "purge",
            Kind::Bool,
            "true",
            "Delete expired inbox records and event history. Enable this on at least one host per store.",
        ),
        optional(
            "control_key",
            Kind::Secret,
            "\"env:SPRAG_CONTROL_KEY\"",
            "Key that signs retry and control messages. Default: generated on first start and saved in the data \
             directory.",
        ),
        MASK,
    ],
    later: &["tls", "backup"],
};

pub(crate) static EMBEDDED: Section = Section {
    doc: "Network access for Azure Service Bus clients. Always on in `sprag dev`; `sprag run` requires this \
             section.",
    keys: &[
        key(
            "listen",
            Kind::AddressOrOff,
            "\"127.0.0.1:5672\"",
            "Address for unencrypted AMQP, or `off`. If the default port is in use, `sprag dev` starts without AMQP.",
        ),
        key(
            "administration",
            Kind::AddressOrOff,
            "\"127.0.0.1:5300\"",
            "Address of the Service Bus administration API, or `off`. A non-loopback address requires `tls`, \
             whose certificate is used for HTTPS.",
        ),
        optional(
            "administration_names",
            Kind::Texts,
            "[\"bus.example.com\"]",
            "Host names accepted by the administration API in addition to loopback, such as that of a TLS proxy. \
             Default: none.",
        ),
        key(
            "plain_beyond_loopback",
            Kind::Bool,
            "false",
            "Allow a non-loopback `listen` address. Credentials and messages then cross the network unencrypted.",
        ),
        optional(
            "emulate",
            Kind::Choice(&["standard", "premium"]),
            "\"standard\"",
            "Enforce the limits and behaviour of this Azure Service Bus tier. Default: off.",
        ),
        key(
            "session_wait",
            Kind::Duration("100ms", "1h"),
            "\"60s\"",
            "How long a client waits for an available session if it sets no timeout.",
        ),
        key(
            "link_idle",
            Kind::Duration("1s", "3650d"),
            "\"10m\"",
            "Detach links that are idle for this long, including waiting receivers, as Azure does.",
        ),
        key(
            "connection_idle",
            Kind::Duration("1s", "3650d"),
            "\"5m\"",
            "Close connections that have had no entity link for this long, or after 1m if they never had one.",
        ),
        key(
            "max_receivers",
            Kind::Count(1, 1_000_000),
            "5000",
            "Maximum receiver links per queue or topic. Each held or requested session uses one.",
        ),
        optional(
            "tls",
            Kind::Table(&TLS),
            "{ listen = \"0.0.0.0:5671\", certificate = \"certificate.pem\", key = \"key.pem\" }",
            "Listener for AMQP over TLS. Default: off.",
        ),
        optional(
            "keys",
            Kind::Tables(&SHARED_KEY),
            "[{ name = \"RootManageSharedAccessKey\", key = \"env:SPRAG_KEY\" }]",
            "Shared access keys. Without keys, `sprag dev` accepts the emulator's key and `sprag run` serves no \
             clients.",
        ),
    ],
    later: &["websockets"],
};

pub(crate) static TLS: Section = Section {
    doc: "A TLS listener.",
    keys: &[
        required("listen", Kind::Address, "\"0.0.0.0:5671\"", "Listen address."),
        required("certificate", Kind::Text, "\"certificate.pem\"", "PEM file with the certificate chain."),
        required("key", Kind::Text, "\"key.pem\"", "PEM file with the private key."),
    ],
    later: &[],
};

pub(crate) static SHARED_KEY: Section = Section {
    doc: "A shared access key.",
    keys: &[
        required("name", Kind::Name, "\"RootManageSharedAccessKey\"", "The connection string's `SharedAccessKeyName`."),
        required("key", Kind::Secret, "\"env:SPRAG_KEY\"", "The connection string's `SharedAccessKey`."),
        optional("secondary", Kind::Secret, "\"env:SPRAG_SECOND_KEY\"", "A second valid key, for key rotation."),
        key(
            "rights",
            Kind::Texts,
            "[\"send\", \"listen\", \"manage\"]",
            "Permissions: `send`, `listen`, or `manage`, which includes both.",
        ),
        optional("entity", Kind::Name, "\"orders\"", "Restrict the key to one queue or topic. Default: all."),
    ],
    later: &[],
};

pub(crate) static QUEUE: Section = Section {
    doc: "A queue in the embedded broker.",
    keys: &[
        required("name", Kind::Name, "\"orders\"", "Name that senders use."),
        key(
            "requires_session",
            Kind::Bool,
            "false",
            "Require a session id on every message. Each session is processed in order.",
        ),
        key(
            "lock_duration",
            Kind::Duration("1s", "5m"),
            "\"30s\"",
            "How long a message or session stays locked without renewal.",
        ),
        key("max_delivery_count", Kind::Count(1, 2_000), "10", "Maximum deliveries before a message is dead-lettered."),
        optional("ttl", Kind::Duration("1s", "3650d"), "\"14d\"", "Message time to live. Default: unlimited."),
        key("dead_letter_on_expiry", Kind::Bool, "true", "Dead-letter expired messages instead of discarding them."),
        optional(
            "duplicate_window",
            Kind::Duration("20s", "7d"),
            "\"10m\"",
            "Discard a message if the same message id was sent within this window. Default: off.",
        ),
        key("max_message_size", Kind::Bytes("1KiB", "100MiB"), "\"1MiB\"", "Maximum body size."),
        MAX_SIZE,
        STATUS,
        FORWARD_TO,
        FORWARD_DEAD_LETTERS_TO,
        USER_METADATA,
    ],
    later: &["auto_delete_on_idle", "partitioned"],
};

const MAX_SIZE: Key = optional(
    "max_size",
    Kind::Bytes("1KiB", "16TiB"),
    "\"1GiB\"",
    "Total message size at which new messages are rejected. Default: only the host's `max_size` applies.",
);

const STATUS: Key = key(
    "status",
    Kind::Choice(&["active", "disabled", "send-disabled", "receive-disabled"]),
    "\"active\"",
    "Enable or disable sending and receiving. Stored messages are kept.",
);

const FORWARD_TO: Key = optional(
    "forward_to",
    Kind::Name,
    "\"invoices\"",
    "Forward messages to this queue or topic, over at most four hops. Incompatible with `requires_session`.",
);

const FORWARD_DEAD_LETTERS_TO: Key =
    optional("forward_dead_letters_to", Kind::Name, "\"invoices\"", "Forward dead letters to this queue or topic.");

const USER_METADATA: Key =
    optional("user_metadata", Kind::Text, "\"owned by billing\"", "Free text shown by administration clients.");

pub(crate) static TOPIC: Section = Section {
    doc: "A topic in the embedded broker. Each subscription receives a copy of the messages that match its filter.",
    keys: &[
        required("name", Kind::Name, "\"shop\"", "Name that senders use."),
        optional(
            "duplicate_window",
            Kind::Duration("20s", "7d"),
            "\"10m\"",
            "Discard a message if the same message id was sent within this window. Default: off.",
        ),
        optional(
            "ttl",
            Kind::Duration("1s", "3650d"),
            "\"14d\"",
            "Maximum message time to live for all subscriptions. Default: unlimited.",
        ),
        key("max_message_size", Kind::Bytes("1KiB", "100MiB"), "\"1MiB\"", "Maximum body size."),
        MAX_SIZE,
        STATUS,
        USER_METADATA,
        optional(
            "subscriptions",
            Kind::Tables(&SUBSCRIPTION),
            "[{ name = \"billing\", requires_session = true }]",
            "The topic's subscriptions.",
        ),
    ],
    later: &["auto_delete_on_idle", "partitioned"],
};

pub(crate) static SUBSCRIPTION: Section = Section {
    doc: "A topic subscription.",
    keys: &[
        required("name", Kind::Name, "\"billing\"", "Subscription name, unique within the topic."),
        optional(
            "filter",
            Kind::TextOrTable(&CORRELATION),
            "\"EventTypeId LIKE 'Order%'\"",
            "A Service Bus SQL filter, or a table for a correlation filter. Default: all messages.",
        ),
        optional(
            "rules",
            Kind::Tables(&SUBSCRIPTION_RULE),
            "[{ name = \"big\", filter = \"total > 1000\", action = \"SET priority = 'high'\" }]",
            "Alternative to `filter`. Matching rules without an action deliver one copy in total; each matching \
             rule with an action delivers another.",
        ),
        key(
            "requires_session",
            Kind::Bool,
            "false",
            "Require a session id on every message. Each session is processed in order.",
        ),
        key(
            "lock_duration",
            Kind::Duration("1s", "5m"),
            "\"30s\"",
            "How long a message or session stays locked without renewal.",
        ),
        key("max_delivery_count", Kind::Count(1, 2_000), "10", "Maximum deliveries before a message is dead-lettered."),
        optional("ttl", Kind::Duration("1s", "3650d"), "\"14d\"", "Message time to live. Default: unlimited."),
        key("dead_letter_on_expiry", Kind::Bool, "true", "Dead-letter expired messages instead of discarding them."),
        MAX_SIZE,
        STATUS,
        FORWARD_TO,
        FORWARD_DEAD_LETTERS_TO,
        USER_METADATA,
    ],
    later: &["auto_delete_on_idle"],
};

pub(crate) static SUBSCRIPTION_RULE: Section = Section {
    doc: "A filter with an optional action.",
    keys: &[
        required("name", Kind::Name, "\"big\"", "Rule name: at most 50 characters, without / \\ ? # @."),
        optional(
            "filter",
            Kind::TextOrTable(&CORRELATION),
            "\"total > 1000\"",
            "A SQL or correlation filter. Default: all messages.",
        ),
        optional(
            "action",
            Kind::Text,
            "\"SET priority = 'high'; REMOVE note\"",
            "Modify the copy with `SET name = value` and `REMOVE name`. The copy gets a `RuleName` property.",
        ),
    ],
    later: &[],
};

pub(crate) static CORRELATION: Section = Section {
    doc: "A correlation filter. All given values must match, case-sensitively.",
    keys: &[
        optional("message_id", Kind::Text, "\"order-1\"", "Message id."),
        optional("session_id", Kind::Text, "\"customer-1\"", "Session id."),
        optional("subject", Kind::Text, "\"OrderPlaced\"", "Subject (label)."),
        optional("content_type", Kind::Text, "\"application/json\"", "Content type."),
        optional("correlation_id", Kind::Text, "\"order-1\"", "Correlation id."),
        optional("to", Kind::Text, "\"billing\"", "Destination address."),
        optional("reply_to", Kind::Text, "\"answers\"", "Reply address."),
        optional("reply_to_session_id", Kind::Text, "\"customer-1\"", "Reply session id."),
        optional(
            "properties",
            Kind::Free,
            "{ EventTypeId = \"OrderPlaced\", total = 3 }",
            "Application properties: strings, numbers or booleans.",
        ),
    ],
    later: &[],
};

pub(crate) static ENDPOINT: Section = Section {
    doc: "An endpoint receives messages from one source and runs handlers on them.",
    keys: &[
        required(
            "name",
            Kind::Name,
            "\"billing\"",
            "Endpoint name. Do not change it: deduplication records are stored under it.",
        ),
        required(
            "source",
            Kind::Table(&SOURCE),
            "{ topic = \"shop\", subscription = \"billing\" }",
            "{ queue = NAME } or { topic = NAME, subscription = NAME }.",
        ),
        key(
            "concurrency",
            Kind::Count(1, 4_096),
            "64",
            "Maximum concurrent sessions, or concurrent messages if the source has no sessions.",
        ),
        optional(
            "handlers",
            Kind::Names,
            "[\"payment\"]",
            "Handlers to use. Default: any handler that declares the event type.",
        ),
        optional(
            "inbox",
            Kind::Table(&INBOX),
            "{ store = \"embedded\", retention = \"7d\" }",
            "Deduplication: record processed messages so that duplicates are skipped. Default: off.",
        ),
        optional(
            "retry",
            Kind::Table(&RETRY),
            "{ strategy = \"exponential\", base = \"10s\", max = \"5m\", attempts = 5 }",
            "Automatic retries of failed events. Default: off.",
        ),
        key(
            "store",
            Kind::Name,
            "\"embedded\"",
            "Store for event history, actions, outbox and handler state: `embedded`, `memory` (see \
             `allow_volatile`) or the NAME of a [store.NAME].",
        ),
        key(
            "single_host",
            Kind::Bool,
            "false",
            "Confirm that no other host will serve this endpoint. Required for a Service Bus source with the \
             embedded store.",
        ),
        key(
            "allow_volatile",
            Kind::Bool,
            "false",
            "Let `sprag run` use an in-memory store or inbox, whose data is lost when the host stops.",
        ),
        optional(
            "publish",
            Kind::Names,
            "[\"invoices\"]",
            "Queues and topics that handlers may publish to. Default: all.",
        ),
        optional(
            "resolver",
            Kind::Name,
            "\"Resolver\"",
            "Queue or topic on the same broker that receives each outcome in the NimBus Resolver format. Default: \
             `Resolver` with the NimBus topology, otherwise none.",
        ),
        key(
            "nimbus_commands",
            Kind::Bool,
            "false",
            "Obey the NimBus Manager's resubmit, skip and handoff commands. They are unsigned, so anyone who can send \
             to the source can issue them. When off, they are logged and ignored.",
        ),
        key(
            "host_ended_limit",
            Kind::Count(1, 100),
            "3",
            "Number of runs interrupted by a host crash before the event fails as `host-ended`.",
        ),
        FORMAT,
        PUBLISH_FORMAT,
        TYPE_FROM,
        ID_FROM,
        KEEP_BODIES,
        optional(
            "circuit",
            Kind::Table(&CIRCUIT),
            "{ minimum_runs = 10, open = \"1m\" }",
            "Circuit breaker: pause the endpoint while too many runs fail. Default: off.",
        ),
    ],
    later: &[],
};

pub(crate) static SOURCE: Section = Section {
    doc: "Where an endpoint's messages come from.",
    keys: &[
        optional("queue", Kind::Name, "\"orders\"", "A queue."),
        optional("topic", Kind::Name, "\"shop\"", "A topic, together with `subscription`."),
        optional("subscription", Kind::Name, "\"billing\"", "A subscription of `topic`."),
        optional("transport", Kind::Name, "\"prod\"", "The NAME of a [servicebus.NAME]. Default: the embedded broker."),
        key(
            "topology",
            Kind::Choice(&["sprag", "nimbus"]),
            "\"sprag\"",
            "Service Bus only. `nimbus` uses the entities of the NimBus endpoint with the same name; omit `queue` \
             and `topic`.",
        ),
        optional(
            "filter",
            Kind::Text,
            "\"EventTypeId LIKE 'Order%'\"",
            "Service Bus only: the subscription's SQL filter. Default: all messages.",
        ),
        key("requires_session", Kind::Bool, "true", "Service Bus only: whether the queue requires sessions."),
        key(
            "lock_duration",
            Kind::Duration("5s", "5m"),
            "\"30s\"",
            "Service Bus only: must match the queue's lock duration. Used to time lock renewals.",
        ),
        key(
            "max_delivery_count",
            Kind::Count(1, 2_000),
            "10",
            "Service Bus only: must match the queue's maximum delivery count.",
        ),
        optional(
            "duplicate_window",
            Kind::Duration("20s", "7d"),
            "\"1h\"",
            "Service Bus only. `sprag topology apply` creates the source with duplicate detection. Default: off.",
        ),
    ],
    later: &[],
};

pub(crate) static INBOX: Section = Section {
    doc: "Deduplication settings.",
    keys: &[
        optional(
            "store",
            Kind::Name,
            "\"embedded\"",
            "Default: the endpoint's `store`, so that records commit atomically with state. A separate store \
             requires mode `record`.",
        ),
        key(
            "mode",
            Kind::Choice(&["record", "transaction", "lease"]),
            "\"record\"",
            "`record` checks before a run and records after success. `transaction` also commits the handler's SQL \
             with the record. `lease` also prevents concurrent runs of duplicates on sources without sessions.",
        ),
        key(
            "lease",
            Kind::Duration("1s", "1d"),
            "\"30s\"",
            "Mode `lease` only: how long a crashed host's lease delays other hosts. Running handlers renew it.",
        ),
        key("retention", Kind::Duration("1m", "3650d"), "\"7d\"", "How long duplicates are detected."),
        key("cleanup_interval", Kind::Duration("1s", "30d"), "\"1h\"", "How often old records are purged."),
    ],
    later: &[],
};

pub(crate) static RETRY: Section = Section {
    doc: "The retry policy.",
    keys: &[
        key("strategy", Kind::Choice(&["fixed", "linear", "exponential"]), "\"exponential\"", "Backoff strategy."),
        key("base", Kind::Duration("1ms", "7d"), "\"10s\"", "Delay before the first retry."),
        key("max", Kind::Duration("1ms", "30d"), "\"5m\"", "Maximum delay. Also limits a handler's `retry-after`."),
        key("attempts", Kind::Count(1, 1_000), "5", "Maximum attempts, including the first."),
        key(
            "jitter",
            Kind::Choice(&["none", "bounded", "full"]),
            "\"full\"",
            "Randomise delays: `full` between 0 and the delay, `bounded` within 25% of it.",
        ),
        optional(
            "on",
            Kind::Texts,
            "[\"timeout\", \"trap\"]",
            "Failure kinds to retry. Default: all except expired and failed handoffs.",
        ),
        optional(
            "rules",
            Kind::Tables(&RULE),
            "[{ kind = \"timeout\", attempts = 2 }]",
            "Overrides for matching failures. Precedence: `text`, then `kind`, then `event_type`.",
        ),
    ],
    later: &[],
};

pub(crate) static RULE: Section = Section {
    doc: "A retry schedule for matching failures. Omitted keys are inherited from `retry`.",
    keys: &[
        optional("kind", Kind::Text, "\"timeout\"", "Kind of failure."),
        optional("text", Kind::Text, "\"connection refused\"", "Text in the error message, case-insensitive."),
        optional("event_type", Kind::Text, "\"OrderPlaced\"", "Event type."),
        optional("strategy", Kind::Choice(&["fixed", "linear", "exponential"]), "\"fixed\"", "Backoff strategy."),
        optional("base", Kind::Duration("1ms", "7d"), "\"1s\"", "Delay before the first retry."),
        optional("max", Kind::Duration("1ms", "30d"), "\"10s\"", "Maximum delay."),
        optional("attempts", Kind::Count(1, 1_000), "2", "Maximum attempts, including the first; 1 disables retries."),
        optional("jitter", Kind::Choice(&["none", "bounded", "full"]), "\"none\"", "As in `retry`."),
    ],
    later: &[],
};

pub(crate) static HANDLER: Section = Section {
    doc: "Optional settings for the handler with this file name.",
    keys: &[
        optional(
            "config",
            Kind::Free,
            "{ currency = \"EUR\" }",
            "Values the handler can read; implies the `config` grant. `env:NAME` and `file:PATH` are resolved.",
        ),
        optional(
            "grant",
            Kind::Texts,
            "[\"state\"]",
            "Capabilities in addition to context, outgoing, log, clocks and random: state, config, sql:NAME (the \
             endpoint's store), http:HOST (docs/http.md).",
        ),
        optional(
            "ca_files",
            Kind::Texts,
            "[\"ca.pem\"]",
            "PEM files with additional CA certificates for the handler's HTTPS requests.",
        ),
        optional("limits", Kind::Table(&LIMITS), "{ time = \"5s\", memory = \"64MiB\" }", "Resource limits per run."),
        key(
            "isolation",
            Kind::Choice(&["message", "session", "pooled"]),
            "\"message\"",
            "`message` creates an instance per message. `session` and `pooled` reuse healthy instances.",
        ),
        optional(
            "folders",
            Kind::Tables(&FOLDER),
            "[{ host = \"rates\", guest = \"/rates\" }]",
            "Directories the handler may access.",
        ),
    ],
    later: &["env"],
};

pub(crate) static LIMITS: Section = Section {
    doc: "Resource limits per run.",
    keys: &[
        key("time", Kind::Duration("1ms", "1h"), "\"5s\"", "Wall time, host calls included."),
        key("memory", Kind::Bytes("64KiB", "4GiB"), "\"64MiB\"", "Linear memory."),
        key("stack", Kind::Bytes("64KiB", "8MiB"), "\"1MiB\"", "Stack size."),
        key("tables", Kind::Count(1, 1_000_000), "100000", "Total WebAssembly table elements."),
        key("outgoing", Kind::Count(0, 100_000), "1000", "Messages published by one run."),
        key("outgoing_bytes", Kind::Bytes("0B", "1GiB"), "\"16MiB\"", "Total size of published messages."),
        key("log", Kind::Bytes("0B", "16MiB"), "\"64KiB\"", "Log output; the excess is truncated."),
        key("body", Kind::Bytes("1KiB", "100MiB"), "\"1MiB\"", "Body size of one published message."),
        key(
            "sql_time",
            Kind::Duration("1ms", "10m"),
            "\"1s\"",
            "Time per SQL statement. On the embedded store, also how long a run may block others after its first \
             write.",
        ),
        key("sql_rows", Kind::Count(1, 1_000_000), "10000", "Rows of one SQL result."),
        key("sql_bytes", Kind::Bytes("1KiB", "1GiB"), "\"4MiB\"", "Bytes of one SQL result."),
        key("http_requests", Kind::Count(0, 10_000), "32", "Number of HTTP requests."),
        key("http_bytes", Kind::Bytes("1KiB", "1GiB"), "\"4MiB\"", "Size of one HTTP response."),
    ],
    later: &[],
};

pub(crate) static FOLDER: Section = Section {
    doc: "A directory the handler may access.",
    keys: &[
        required("host", Kind::Text, "\"rates\"", "Path on the host, relative to this file."),
        required("guest", Kind::Text, "\"/rates\"", "Path inside the handler."),
        key("write", Kind::Bool, "false", "Allow writing."),
    ],
    later: &[],
};
