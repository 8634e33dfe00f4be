//! An endpoint's message format keys.

use sprag_core::format::{Format, FormatConfig, PublishFormat};

use super::{
    keys::{Key, Kind, key, optional},
    read::Table,
};

const AUTO: &str = "auto";

const FORMAT_NAMES: [&str; Format::NAMES.len() + 1] = {
    let mut names = [AUTO; Format::NAMES.len() + 1];
    names.split_at_mut(1).1.copy_from_slice(Format::NAMES);
    names
};

pub(super) const FORMAT: Key = key(
    "format",
    Kind::Choice(&FORMAT_NAMES),
    "\"auto\"",
    "Format of incoming messages; `auto` detects it for each message (docs/formats.md).",
);

pub(super) const PUBLISH_FORMAT: Key = key(
    "publish_format",
    Kind::Choice(PublishFormat::NAMES),
    "\"plain\"",
    "Format of published messages. With the NimBus topology, the endpoint's own topic defaults to `nimbus`.",
);

pub(super) const TYPE_FROM: Key = optional(
    "type_from",
    Kind::Text,
    "\"$.meta.type\"",
    "Property name or JSON path that holds the event type. Default: defined by the format.",
);

pub(super) const ID_FROM: Key = optional(
    "id_from",
    Kind::Text,
    "\"x-event-id\"",
    "Property name or JSON path that holds the deduplication id. Default: defined by the format.",
);

pub(super) fn read_formats(table: &Table<'_, '_>) -> FormatConfig {
    FormatConfig {
        format: table.parse_text("format", |name| (name != AUTO).then(|| name.parse()).transpose()).flatten(),
        publish_format: table.parse_text("publish_format", str::parse).unwrap_or_default(),
        type_from: table.parse_text("type_from", str::parse),
        id_from: table.parse_text("id_from", str::parse),
    }
}
