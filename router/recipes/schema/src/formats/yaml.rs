//! Builds values from the events of the YAML parser. In contrast to a deserializer, the events carry their lines, and
//! allow a deadline and a limit on aliases that applies before any expansion.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use granit_parser::{Event, Parser, ScalarStyle, Tag};
use serde_json::{Number, Value};

use super::tree::{NESTING_MAX, SourceNode, SourceValue, too_deep};
use super::{Format, SyntaxError};

/// The maximum size that the aliases of a file add to it.
const ALIAS_BYTES_MAX: usize = 16 << 20;
/// The size of a node without its text.
const NODE_BYTES: usize = 64;

/// Returns the documents that are not empty, or else one null.
pub(super) fn parse(text: &str, deadline: Instant) -> Result<Vec<SourceValue>, SyntaxError> {
    let mut composer = Composer::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| invalid(error.marker().line(), &error.info()))?;
        let line = span.start.line();
        if Instant::now() >= deadline {
            return Err(SyntaxError {
                timed_out: true,
                ..invalid(line, "the parser exceeded its time limit")
            });
        }
        composer.apply(&event, line)?;
    }
    if composer.documents.is_empty() {
        return Ok(vec![SourceValue::new(1, SourceNode::Scalar(Value::Null))]);
    }
    Ok(composer.documents)
}

fn invalid(line: usize, why: &str) -> SyntaxError {
    SyntaxError::new(Format::Yaml, line, why)
}

/// A complete node.
#[derive(Clone)]
struct Composed {
    value: SourceValue,
    /// The size with expanded aliases.
    bytes: usize,
    /// The levels of collections.
    nesting: usize,
}

/// A collection whose end has not been read.
struct OpenCollection {
    line: usize,
    anchor: usize,
    bytes: usize,
    nesting: usize,
    content: OpenContent,
}

enum OpenContent {
    List(Vec<SourceValue>),
    Map(OpenMap),
}

#[derive(Default)]
struct OpenMap {
    members: BTreeMap<String, SourceValue>,
    /// The members from merge keys. A mapping's own members override them.
    merged: BTreeMap<String, SourceValue>,
    /// The key that awaits its value.
    key: Option<MapKey>,
}

enum MapKey {
    /// A name and its line.
    Name(String, usize),
    /// The plain scalar `<<`.
    Merge,
}

#[derive(Default)]
struct Composer {
    documents: Vec<SourceValue>,
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, Composed>,
    alias_bytes: usize,
}

impl Composer {
    fn apply(&mut self, event: &Event<'_>, line: usize) -> Result<(), SyntaxError> {
        let anchor = event.anchor_id().unwrap_or(0);
        match event {
            Event::SequenceStart { .. } => self.start(OpenContent::List(Vec::new()), anchor, line),
            Event::MappingStart { .. } => {
                self.start(OpenContent::Map(OpenMap::default()), anchor, line)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            Event::Alias { anchor_id, .. } => self.alias(*anchor_id, line),
            Event::Scalar {
                value: text,
                style,
                tag,
                ..
            } => {
                let value = resolve(text, *style, tag.as_deref());
                let scalar = Composed {
                    value: SourceValue::new(line, SourceNode::Scalar(value)),
                    bytes: NODE_BYTES + text.len(),
                    nesting: 0,
                };
                self.add(scalar, anchor, Some((text, *style)))
            }
            _ => Ok(()),
        }
    }

    fn start(
        &mut self,
        content: OpenContent,
        anchor: usize,
        line: usize,
    ) -> Result<(), SyntaxError> {
        if self.open.len() >= NESTING_MAX {
            return Err(invalid(line, &too_deep()));
        }
        self.open.push(OpenCollection {
            line,
            anchor,
            bytes: NODE_BYTES,
            nesting: 1,
            content,
        });
        Ok(())
    }

    fn end(&mut self) -> Result<(), SyntaxError> {
        let ended = self.open.pop().expect("the parser balances its events");
        let node = match ended.content {
            OpenContent::List(items) => SourceNode::List(items),
            OpenContent::Map(mut map) => {
                map.merged.append(&mut map.members);
                SourceNode::Map(map.merged)
            }
        };
        let collection = Composed {
            value: SourceValue::new(ended.line, node),
            bytes: ended.bytes,
            nesting: ended.nesting,
        };
        self.add(collection, ended.anchor, None)
    }

    fn alias(&mut self, anchor: usize, line: usize) -> Result<(), SyntaxError> {
        // The parser rejects unknown anchors, so a missing one belongs to an open collection.
        let target = self.anchors.get(&anchor).cloned();
        let mut target = target.ok_or_else(|| invalid(line, "the alias is inside its anchor"))?;
        self.alias_bytes += target.bytes;
        if self.alias_bytes > ALIAS_BYTES_MAX {
            let why = format!(
                "the aliases expand to more than {} MiB",
                ALIAS_BYTES_MAX >> 20
            );
            return Err(invalid(line, &why));
        }
        if self.open.len() + target.nesting > NESTING_MAX {
            return Err(invalid(line, &too_deep()));
        }
        target.value.line = line;
        self.add(target, 0, None)
    }

    /// Adds a node to its parent. `written` is the spelling of a scalar.
    fn add(
        &mut self,
        node: Composed,
        anchor: usize,
        written: Option<(&str, ScalarStyle)>,
    ) -> Result<(), SyntaxError> {
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        let Some(parent) = self.open.last_mut() else {
            if !matches!(*node.value.node, SourceNode::Scalar(Value::Null)) {
                self.documents.push(node.value);
            }
            return Ok(());
        };
        parent.bytes += node.bytes;
        parent.nesting = parent.nesting.max(node.nesting + 1);
        match &mut parent.content {
            OpenContent::List(items) => items.push(node.value),
            OpenContent::Map(map) => map.add(node.value, written)?,
        }
        Ok(())
    }
}

impl OpenMap {
    fn add(
        &mut self,
        value: SourceValue,
        written: Option<(&str, ScalarStyle)>,
    ) -> Result<(), SyntaxError> {
        match (self.key.take(), &*value.node) {
            (None, _) => self.key = Some(key(&value, written)?),
            (Some(MapKey::Merge), SourceNode::List(sources)) => {
                sources.iter().try_for_each(|source| self.merge(source))?;
            }
            (Some(MapKey::Merge), _) => self.merge(&value)?,
            (Some(MapKey::Name(name, line)), _) => {
                if let Some(first) = self.members.get(&name) {
                    let why = format!("the key `{name}` already occurs in line {}", first.line);
                    return Err(invalid(line, &why));
                }
                self.members.insert(name, SourceValue { line, ..value });
            }
        }
        Ok(())
    }

    /// Merges a mapping. Earlier mappings take precedence.
    fn merge(&mut self, source: &SourceValue) -> Result<(), SyntaxError> {
        let SourceNode::Map(members) = &*source.node else {
            return Err(invalid(source.line, "the key `<<` can merge only mappings"));
        };
        for (name, member) in members {
            let merged = self.merged.entry(name.clone());
            merged.or_insert_with(|| member.clone());
        }
        Ok(())
    }
}

fn key(key: &SourceValue, written: Option<(&str, ScalarStyle)>) -> Result<MapKey, SyntaxError> {
    let name = match (written, &*key.node) {
        (Some(("<<", ScalarStyle::Plain { .. })), _) => return Ok(MapKey::Merge),
        (Some((text, _)), _) => text.to_owned(),
        (None, SourceNode::Scalar(Value::String(text))) => text.clone(),
        (None, SourceNode::Scalar(value)) => value.to_string(),
        (None, SourceNode::List(_) | SourceNode::Map(_)) => {
            let why = "a key must be a scalar; a value that starts with `{{` needs quotes";
            return Err(invalid(key.line, why));
        }
    };
    Ok(MapKey::Name(name, key.line))
}

/// Resolves a scalar by the core schema of YAML 1.2. Infinities, NaN and scalars with custom tags stay strings.
fn resolve(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Value {
    let is_string = match tag {
        Some(tag) => !matches!(tag.core_suffix(), Some("null" | "bool" | "int" | "float")),
        None => !matches!(style, ScalarStyle::Plain { .. }),
    };
    match text {
        _ if is_string => text.into(),
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => number(text).map_or_else(|| text.into(), Value::Number),
    }
}

fn number(text: &str) -> Option<Number> {
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix).filter(|it| !it.starts_with('+')) {
            return u64::from_str_radix(digits, radix).ok().map(Number::from);
        }
    }
    let integer = text.parse().ok().and_then(Number::from_i128);
    integer.or_else(|| text.parse().ok().and_then(Number::from_f64))
}
