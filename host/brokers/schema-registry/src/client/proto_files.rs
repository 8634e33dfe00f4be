//! Gives the Protobuf compiler a schema's files, and the common ones that serializers do not register.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prost_reflect::{
    prost::Message as _,
    prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption},
};
use protox::{
    Error,
    file::{File, FileResolver, GoogleFileResolver},
};

const GOOGLE_TYPES: &str = "sprag/google_types.proto";
const CONFLUENT_TYPES: &str = "sprag/confluent_types.proto";

/// Texts by file name.
pub(super) struct ProtoFiles(pub(super) BTreeMap<String, String>);

impl FileResolver for ProtoFiles {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let forward = |target| File::from_source(name, &format!("syntax = \"proto3\"; import public \"{target}\";"));
        match name {
            GOOGLE_TYPES => File::from_source(name, include_str!("google_types.proto")),
            CONFLUENT_TYPES => File::from_source(name, include_str!("confluent_types.proto")),
            _ if name.starts_with("google/type/") => forward(GOOGLE_TYPES),
            _ if name.starts_with("confluent/type") || name == "confluent/meta.proto" => forward(CONFLUENT_TYPES),
            _ => GoogleFileResolver::new().open_file(name).or_else(|error| parse(name, self.0.get(name).ok_or(error)?)),
        }
    }
}

/// Some clients register a descriptor in Base64 instead of the source.
fn parse(name: &str, text: &str) -> Result<File, Error> {
    let mut file = match BASE64_STANDARD.decode(text) {
        Ok(descriptor) => FileDescriptorProto::decode(&descriptor[..]).map_err(Error::new)?,
        Err(_) => {
            let mut file = File::from_source(name, text)?.file_descriptor_proto().clone();
            move_map_entries_last(&mut file.message_type);
            file
        }
    };
    file.name = Some(name.to_owned());
    file.source_code_info = None;
    file.options = None;
    file.service.clear();
    remove_custom_options(&mut file.message_type, &mut file.enum_type);
    Ok(File::from_file_descriptor_proto(file))
}

/// A record's message index counts only the messages in the source, but the parser adds one for each `map` field.
fn move_map_entries_last(messages: &mut [DescriptorProto]) {
    messages.sort_by_key(|message| message.options.as_ref().is_some_and(|options| options.map_entry()));
    for message in messages {
        move_map_entries_last(&mut message.nested_type);
    }
}

/// They do not affect decoding, and a registry does not require their definitions.
fn remove_custom_options(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
    let mut lists: Vec<&mut Vec<UninterpretedOption>> = Vec::new();
    for message in messages {
        remove_custom_options(&mut message.nested_type, &mut message.enum_type);
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        lists.extend(message.options.as_mut().map(|options| &mut options.uninterpreted_option));
        let field_options = message.field.iter_mut().filter_map(|field| field.options.as_mut());
        lists.extend(field_options.map(|options| &mut options.uninterpreted_option));
    }
    for enumeration in enums {
        enumeration.value.iter_mut().for_each(|value| value.options = None);
        lists.extend(enumeration.options.as_mut().map(|options| &mut options.uninterpreted_option));
    }
    for options in lists {
        options.retain(|option| !option.name.iter().any(|part| part.is_extension));
    }
}
