//! An element tree for the Atom documents of the administration API.
//!
//! Clients and Azure choose their own prefixes, so elements are found by local name. An update must send back unknown
//! elements, so prefixes and namespaces are written as they were read. Comments and indentation are dropped.

use quick_xml::{
    Reader, Writer,
    escape::resolve_predefined_entity,
    events::{BytesDecl, BytesEnd, BytesRef, BytesStart, BytesText, Event},
};

pub const ATOM: &str = "http://www.w3.org/2005/Atom";
pub const INSTANCE: &str = "http://www.w3.org/2001/XMLSchema-instance";
const SERVICE_BUS: &str = "http://schemas.microsoft.com/netservices/2010/10/servicebus/connect";

/// Bounds recursion. Real documents are far shallower.
const MAX_DEPTH: usize = 64;
const NAMESPACE: &str = "xmlns";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    /// With its prefix.
    pub name: String,
    /// With their prefixes; those that declare namespaces too.
    pub attributes: Vec<(String, String)>,
    pub text: String,
    pub children: Vec<Element>,
}

#[derive(Debug, thiserror::Error)]
pub enum XmlError {
    #[error("invalid XML: {0}")]
    Syntax(quick_xml::Error),
    #[error("{0}")]
    Shape(&'static str),
    #[error("unknown entity &{0};")]
    Entity(String),
}

impl<E: Into<quick_xml::Error>> From<E> for XmlError {
    fn from(error: E) -> Self {
        Self::Syntax(error.into())
    }
}

fn local(name: &str) -> &str {
    name.rsplit_once(':').map_or(name, |(_, local)| local)
}

impl Element {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    pub fn with_text(name: impl Into<String>, text: impl ToString) -> Self {
        Self { text: text.to_string(), ..Self::new(name) }
    }

    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.attributes.push((name.to_owned(), value.into()));
        self
    }

    pub fn containing(mut self, children: impl IntoIterator<Item = Element>) -> Self {
        self.children.extend(children);
        self
    }

    /// Declares the namespaces of an entity or rule description.
    pub fn with_service_bus_namespaces(self) -> Self {
        self.with("xmlns", SERVICE_BUS).with("xmlns:i", INSTANCE)
    }

    /// Wraps a description in an Atom entry, after the entry's `metadata`.
    pub fn into_entry(self, metadata: impl IntoIterator<Item = Element>) -> Self {
        let content = Self::new("content").with("type", "application/xml").containing([self]);
        Self::new("entry").with("xmlns", ATOM).containing(metadata).containing([content])
    }

    pub fn local(&self) -> &str {
        local(&self.name)
    }

    pub fn child(&self, name: &str) -> Option<&Element> {
        self.children.iter().find(|child| child.local() == name)
    }

    /// A child's trimmed text. An empty child counts as absent.
    pub fn child_text(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.trim()).filter(|text| !text.is_empty())
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        let given = |(it, _): &&(String, String)| !declares(it) && local(it) == name;
        self.attributes.iter().find(given).map(|(_, value)| value.as_str())
    }

    /// The type that `i:type` names, without its prefix.
    pub fn type_name(&self) -> Option<&str> {
        self.attribute("type").map(local)
    }

    /// Gives this element and its descendants the prefix of `parent`.
    pub fn within(mut self, parent: &Element) -> Self {
        if let Some((prefix, _)) = parent.name.rsplit_once(':') {
            self.prefix(prefix);
        }
        self
    }

    fn prefix(&mut self, prefix: &str) {
        self.name = format!("{prefix}:{}", self.local());
        self.children.iter_mut().for_each(|child| child.prefix(prefix));
    }

    /// Copies an ancestor's namespace declarations, so that the element can move to another document.
    pub fn declare(&mut self, around: &Element) {
        for (name, value) in around.attributes.iter().filter(|(name, _)| declares(name)) {
            if !self.attributes.iter().any(|(own, _)| own == name) {
                self.attributes.push((name.clone(), value.clone()));
            }
        }
    }

    pub fn read(document: &str) -> Result<Self, XmlError> {
        let mut reader = Reader::from_str(document.trim_start_matches('\u{feff}'));
        let mut open: Vec<Element> = Vec::new();
        let mut root = None;
        loop {
            let closed = match reader.read_event()? {
                Event::Start(_) if open.len() == MAX_DEPTH => {
                    return Err(XmlError::Shape("elements are nested too deeply"));
                }
                Event::Start(start) => {
                    open.push(opened(&start)?);
                    None
                }
                Event::Empty(start) => Some(opened(&start)?),
                Event::End(_) => open.pop(),
                Event::Text(text) => {
                    append(&mut open, &text.xml10_content());
                    None
                }
                Event::CData(text) => {
                    append(&mut open, &text.xml10_content());
                    None
                }
                Event::GeneralRef(reference) => {
                    append(&mut open, &resolved(&reference)?);
                    None
                }
                Event::DocType(_) => return Err(XmlError::Shape("document types (DOCTYPE) are not allowed")),
                Event::Comment(_) | Event::Decl(_) | Event::PI(_) => None,
                Event::Eof => break,
            };
            let Some(mut closed) = closed else { continue };
            if !closed.children.is_empty() && closed.text.trim().is_empty() {
                closed.text.clear();
            }
            match open.last_mut() {
                Some(parent) => parent.children.push(closed),
                None if root.is_some() => return Err(XmlError::Shape("the document has two root elements")),
                None => root = Some(closed),
            }
        }
        match root {
            Some(root) if open.is_empty() => Ok(root),
            _ => Err(XmlError::Shape("the document ends too early")),
        }
    }

    pub fn write(&self) -> String {
        let mut writer = Writer::new(Vec::new());
        let declaration = BytesDecl::new("1.0", Some("utf-8"), None);
        let written = writer.write_event(Event::Decl(declaration)).and_then(|()| self.write_to(&mut writer));
        written.expect("memory can be written to");
        String::from_utf8(writer.into_inner()).expect("it was written from strings")
    }

    fn write_to(&self, writer: &mut Writer<Vec<u8>>) -> std::io::Result<()> {
        let attributes = self.attributes.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let start = BytesStart::new(self.name.as_str()).with_attributes(attributes);
        if self.text.is_empty() && self.children.is_empty() {
            return writer.write_event(Event::Empty(start));
        }
        writer.write_event(Event::Start(start))?;
        if !self.text.is_empty() {
            writer.write_event(Event::Text(BytesText::new(&self.text)))?;
        }
        self.children.iter().try_for_each(|child| child.write_to(writer))?;
        writer.write_event(Event::End(BytesEnd::new(self.name.as_str())))
    }
}

fn declares(attribute: &str) -> bool {
    attribute.strip_prefix(NAMESPACE).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

fn opened(start: &BytesStart<'_>) -> Result<Element, XmlError> {
    let mut element = Element::new(start.name().as_ref());
    for attribute in start.attributes() {
        let attribute = attribute.map_err(quick_xml::Error::from)?;
        let value = quick_xml::escape::unescape(&attribute.value).map_err(quick_xml::Error::from)?;
        element.attributes.push((attribute.key.as_ref().to_owned(), value.into_owned()));
    }
    Ok(element)
}

fn append(open: &mut [Element], text: &str) {
    if let Some(element) = open.last_mut() {
        element.text.push_str(text);
    }
}

fn resolved(reference: &BytesRef<'_>) -> Result<String, XmlError> {
    if let Some(character) = reference.resolve_char_ref()? {
        return Ok(character.to_string());
    }
    let name: &str = reference;
    resolve_predefined_entity(name).map(str::to_owned).ok_or_else(|| XmlError::Entity(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_read_is_written_again() {
        let document = "<?xml version=\"1.0\" encoding=\"utf-8\"?><a:entry xmlns:a=\"u\" xmlns=\"v\">\
            <b p:type=\"q:T&amp;\" xmlns:p=\"w\"> 1 &lt; 2 </b><d2p1:c xmlns:d2p1=\"x\">7</d2p1:c><e/></a:entry>";
        let root = Element::read(document).expect("it is XML");
        assert_eq!(root.write(), document);
        assert_eq!(
            (root.local(), root.child_text("b"), root.child_text("c"), root.child_text("e")),
            ("entry", Some("1 < 2"), Some("7"), None)
        );
        assert_eq!(root.child("b").and_then(Element::type_name), Some("T&"));
        assert_eq!(root.attribute("a"), None, "a namespace is no attribute");
    }

    #[test]
    fn sections_references_and_white_space() {
        let root =
            Element::read("\u{feff}<a>\n  <b>x&#x26;<![CDATA[<y>]]></b>\n  <!-- z -->\n</a>").expect("it is XML");
        assert_eq!(root.write(), "<?xml version=\"1.0\" encoding=\"utf-8\"?><a><b>x&amp;&lt;y&gt;</b></a>");
    }

    #[test]
    fn what_is_written_is_read_again() {
        let inner = Element::with_text("b", " a < b && \"c\" ü ").with("type", "x'\"<&>");
        let root = Element::new("entry").containing([inner, Element::new("empty")]);
        assert_eq!(Element::read(&root.write()).unwrap(), root);
    }

    #[test]
    fn what_is_no_document_is_refused() {
        let deep = format!("{}{}", "<a>".repeat(100), "</a>".repeat(100));
        for document in
            ["", "text", "<a>", "<a></b>", "<a/><b/>", "<a>&other;</a>", "<a b='&other;'/>", "<!DOCTYPE a><a/>", &deep]
        {
            assert!(Element::read(document).is_err(), "{document}");
        }
    }
}
