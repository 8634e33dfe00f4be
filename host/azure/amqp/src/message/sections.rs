//! Where the sections of a message are, found by stepping from one to the next.

use std::ops::Range;

use bytes::Bytes;

use super::{Header, Properties};
use crate::{
    decode::{DecodeError, Problem, Reader, Result},
    performative::{
        descriptors,
        fields::{self, code_of, nullable, unknown_descriptor},
    },
    value::{Map, Value},
};

/// Which of the three kinds of body a message has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    Data,
    Sequence,
    Value,
}

/// An encoded message and where its sections are. Ranges are of whole sections, descriptors included. Nothing has been read but the
/// constructors, so the sections' contents may still turn out to be nonsense when they are asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sections {
    message: Bytes,
    header: Option<Range<usize>>,
    delivery_annotations: Option<Range<usize>>,
    message_annotations: Option<Range<usize>>,
    properties: Option<Range<usize>>,
    application_properties: Option<Range<usize>>,
    /// All body sections: data and sequence may come several times.
    body: Option<(BodyKind, Range<usize>)>,
    footer: Option<Range<usize>>,
}

impl Sections {
    /// Sections have to be in the standard's order, except that the footer may precede the body and delivery annotations may come
    /// last. A message without any is not a message; one without a body is let through, since
    /// clients write that for an empty one.
    pub fn find(message: Bytes) -> Result<Self> {
        if message.is_empty() {
            return Err(DecodeError { at: 0, problem: Problem::EmptyMessage });
        }
        let mut found = Self {
            message: Bytes::new(),
            header: None,
            delivery_annotations: None,
            message_annotations: None,
            properties: None,
            application_properties: None,
            body: None,
            footer: None,
        };
        let mut reader = Reader::new(&message);
        let mut last = 0;
        while !reader.is_empty() {
            let from = reader.position();
            let code = code_of(&mut reader, "message section")?;
            reader.skip()?;
            let range = from..reader.position();
            // The Python SDK writes delivery annotations after every other section.
            if code == descriptors::DELIVERY_ANNOTATIONS && found.delivery_annotations.is_none() && reader.is_empty() {
                found.delivery_annotations = Some(range);
                break;
            }
            let repeatable = matches!(code, descriptors::DATA | descriptors::SEQUENCE);
            // rhea writes the footer before the body, so its place among those two does not count.
            let is_footer = code == descriptors::FOOTER;
            let out_of_order = match is_footer {
                true => found.footer.is_some(),
                false => {
                    let behind_footer = found.footer.is_some() && code < descriptors::DATA;
                    code < last || (code == last && !repeatable) || behind_footer
                }
            };
            let parted = found.body.as_ref().is_some_and(|(_, body)| body.end != from);
            let other_body = found.body.is_some() && !is_footer && (code != last || parted);
            if out_of_order || other_body {
                return Err(DecodeError { at: from, problem: Problem::SectionOrder(name(code)) });
            }
            if !is_footer {
                last = code;
            }
            let kind = match code {
                descriptors::DATA => BodyKind::Data,
                descriptors::SEQUENCE => BodyKind::Sequence,
                descriptors::VALUE => BodyKind::Value,
                _ => {
                    let slot = match code {
                        descriptors::HEADER => &mut found.header,
                        descriptors::DELIVERY_ANNOTATIONS => &mut found.delivery_annotations,
                        descriptors::MESSAGE_ANNOTATIONS => &mut found.message_annotations,
                        descriptors::PROPERTIES => &mut found.properties,
                        descriptors::APPLICATION_PROPERTIES => &mut found.application_properties,
                        descriptors::FOOTER => &mut found.footer,
                        _ => return Err(unknown_descriptor(from, "message section")),
                    };
                    *slot = Some(range);
                    continue;
                }
            };
            match &mut found.body {
                Some((_, body)) => body.end = range.end,
                body => *body = Some((kind, range)),
            }
        }
        found.message = message;
        Ok(found)
    }

    /// A reader at the value of a section.
    fn at(&self, range: &Range<usize>) -> Result<Reader<'_>> {
        let mut reader = Reader::at(&self.message, range.start);
        reader.descriptor()?;
        Ok(reader)
    }

    pub fn header(&self) -> Result<Option<Header>> {
        self.header.as_ref().map(|range| fields::list(&mut self.at(range)?, "header", Header::read_fields)).transpose()
    }

    pub fn delivery_annotations(&self) -> Result<Map> {
        self.map(self.delivery_annotations.as_ref(), "delivery-annotations")
    }

    pub fn message_annotations(&self) -> Result<Map> {
        self.map(self.message_annotations.as_ref(), "message-annotations")
    }

    pub fn properties(&self) -> Result<Option<Properties>> {
        let Some(range) = &self.properties else { return Ok(None) };
        fields::list(&mut self.at(range)?, "properties", Properties::read_fields).map(Some)
    }

    pub fn application_properties(&self) -> Result<Map> {
        self.map(self.application_properties.as_ref(), "application-properties")
    }

    pub fn footer(&self) -> Result<Map> {
        self.map(self.footer.as_ref(), "footer")
    }

    fn map(&self, range: Option<&Range<usize>>, field: &'static str) -> Result<Map> {
        let Some(range) = range else { return Ok(Map::new()) };
        Ok(nullable::<Map>(&mut self.at(range)?, field)?.unwrap_or_default())
    }

    pub fn body_kind(&self) -> Option<BodyKind> {
        self.body.as_ref().map(|(kind, _)| *kind)
    }

    /// The encoded body sections, sharing memory.
    pub fn body(&self) -> Bytes {
        self.body.as_ref().map_or_else(Bytes::new, |(_, range)| self.message.slice(range.clone()))
    }

    /// The contents of the data sections, sharing memory; nothing for another kind of body.
    pub fn data(&self) -> Result<Vec<Bytes>> {
        let Some((BodyKind::Data, range)) = &self.body else { return Ok(Vec::new()) };
        let mut sections = Vec::new();
        let mut reader = Reader::at(&self.message, range.start);
        while reader.position() < range.end {
            reader.descriptor()?;
            sections.push(nullable::<Bytes>(&mut reader, "data")?.unwrap_or_default());
        }
        Ok(sections)
    }

    /// The value of a body that is one.
    pub fn value(&self) -> Result<Option<Value>> {
        match &self.body {
            Some((BodyKind::Value, range)) => self.at(range)?.value().map(Some),
            _ => Ok(None),
        }
    }

    /// The lists of a body of sequences.
    pub fn sequences(&self) -> Result<Vec<Value>> {
        let Some((BodyKind::Sequence, range)) = &self.body else { return Ok(Vec::new()) };
        let mut sections = Vec::new();
        let mut reader = Reader::at(&self.message, range.start);
        while reader.position() < range.end {
            reader.descriptor()?;
            sections.push(reader.value()?);
        }
        Ok(sections)
    }
}

fn name(code: u64) -> &'static str {
    match code {
        descriptors::HEADER => "header",
        descriptors::DELIVERY_ANNOTATIONS => "delivery-annotations",
        descriptors::MESSAGE_ANNOTATIONS => "message-annotations",
        descriptors::PROPERTIES => "properties",
        descriptors::APPLICATION_PROPERTIES => "application-properties",
        descriptors::DATA => "data",
        descriptors::SEQUENCE => "amqp-sequence",
        descriptors::VALUE => "amqp-value",
        descriptors::FOOTER => "footer",
        _ => "of an unknown type",
    }
}
