//! Reads a JSON Schema together with the local files to which it refers.
//!
//! Each file becomes a member of the root's `$defs` with a URI of its own, so its internal references keep their meaning. A
//! reference that names no local file stays as it is, and the node reports it if the schema uses it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::fatal::Fatal;
use crate::text;

const DEFAULT_DRAFT: &str = "https://json-schema.org/draft/2020-12/schema";
/// The keywords whose members have arbitrary names.
const MAPS: &str =
    "properties patternProperties $defs definitions dependencies dependentSchemas schemas";
/// The keywords whose operand is data.
const DATA: [&str; 4] = ["const", "enum", "default", "examples"];

/// A file of the bundle.
struct SchemaFile {
    path: PathBuf,
    text: String,
    schema: Value,
    /// The file's `$schema`, or else that of the root.
    draft: String,
    /// An absolute URI without a fragment.
    uri: String,
}

/// Returns the schema as compact JSON. A schema without references to other files keeps its order and its spelling.
pub(super) fn read(path: &Path) -> Result<String, Fatal> {
    let mut files = vec![SchemaFile::read(path, 0, DEFAULT_DRAFT)?];
    let mut indexes = HashMap::from([(identity(path), 0)]);
    let (mut at, mut is_changed) = (0, false);
    while at < files.len() {
        let mut schema = files[at].schema.take();
        let mut references = Vec::new();
        let mut ids = Vec::new();
        find_references(&mut schema, false, &mut references, &mut ids);
        let mut paths = HashMap::new();
        for reference in references {
            let (address, fragment) = reference
                .split_once('#')
                .unwrap_or((reference.as_str(), ""));
            let located = paths
                .entry(address.to_owned())
                .or_insert_with(|| files[at].locate(address, &ids));
            let Some(path) = located.clone() else {
                continue;
            };
            let index = *indexes.entry(identity(&path)).or_insert(files.len());
            if index == files.len() {
                // The file becomes readable in the cluster, and the schema may come from a stranger.
                let (name, referrer) = (path.display(), text::name(&files[at].path));
                crate::notice!("including {name}, to which {referrer} refers");
                let file = SchemaFile::read(&path, index, &files[0].draft)?;
                file.check_uri(&files)?;
                files.push(file);
            }
            *reference = format!("{}#{fragment}", files[index].uri);
            is_changed = true;
        }
        files[at].schema = schema;
        at += 1;
    }
    match is_changed {
        true => bundle(files),
        false => Ok(compact(&files[0].text)),
    }
}

fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn id_keyword(draft: &str) -> &'static str {
    if draft.contains("/draft-04/") {
        "id"
    } else {
        "$id"
    }
}

impl SchemaFile {
    fn read(path: &Path, index: usize, default_draft: &str) -> Result<SchemaFile, Fatal> {
        let text = text::read(path)?;
        let malformed = |error: serde_json::Error| {
            Fatal::setup(format!("{} is not valid JSON: {error}", text::name(path)))
        };
        serde_json::from_str::<&RawValue>(&text).map_err(malformed)?;
        if let Some(why) = caucus_schema::ambiguity_of_schema(text.as_bytes()).filter(|_| index > 0)
        {
            return Err(Fatal::setup(format!("{}: {why}", text::name(path))));
        }
        let schema: Value = serde_json::from_str(&text).map_err(malformed)?;
        let draft = schema["$schema"]
            .as_str()
            .unwrap_or(default_draft)
            .to_owned();
        let id = schema[id_keyword(&draft)].as_str().unwrap_or_default();
        let id = id.split('#').next().unwrap_or_default();
        let uri = match id.contains(':') {
            true => id.to_owned(),
            false => format!("bundled:/{index}/{}", id.trim_start_matches(['.', '/'])),
        };
        Ok(SchemaFile {
            path: path.to_owned(),
            text,
            schema,
            draft,
            uri,
        })
    }

    /// Refuses a URI that a different file declares too, because the references to both would lead to one of them.
    fn check_uri(&self, others: &[SchemaFile]) -> Result<(), Fatal> {
        let conflicts = |other: &&SchemaFile| other.uri == self.uri && other.text != self.text;
        match others.iter().find(conflicts) {
            None => Ok(()),
            Some(other) => Err(Fatal::setup(format!(
                "{} and {} both declare the identifier `{}`; change or remove one `{}`",
                text::name(&other.path),
                text::name(&self.path),
                self.uri,
                id_keyword(&self.draft),
            ))),
        }
    }

    /// Returns the local file that an address names, unless a subschema of this file has that URI.
    fn locate(&self, address: &str, ids: &[String]) -> Option<PathBuf> {
        let name = address.trim_start_matches("./").trim_start_matches('/');
        let is_declared = |id: &String| {
            id.strip_suffix(name)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
        };
        if name.is_empty() || ids.iter().any(is_declared) {
            return None;
        }
        // A URL next to the file's own URI stands for a file next to it.
        let sibling = self
            .uri
            .rfind('/')
            .and_then(|end| address.strip_prefix(&self.uri[..=end]));
        let local = ["file://", "file:"]
            .iter()
            .find_map(|scheme| address.strip_prefix(scheme));
        let relative = percent_decode_str(local.or(sibling).unwrap_or(address))
            .decode_utf8()
            .ok()?;
        let directory = self.path.parent()?;
        let existing = |file: &str| {
            Some(directory.join(file)).filter(|path| path.is_file() && !text::is_stdin(path))
        };
        // An identifier often omits the extension or names another host, so a similar file counts if it declares the address.
        existing(&relative).or_else(|| {
            let last = relative.rsplit('/').next()?;
            let similar = [
                format!("{relative}.json"),
                last.to_owned(),
                format!("{last}.json"),
            ];
            similar.iter().find_map(|file| {
                let file = SchemaFile::read(&existing(file)?, 0, &self.draft).ok()?;
                is_declared(&file.uri).then_some(file.path)
            })
        })
    }
}

/// Collects the references and the declared URIs in a value. `is_map` means that its members' names are not keywords.
fn find_references<'v>(
    value: &'v mut Value,
    is_map: bool,
    references: &mut Vec<&'v mut String>,
    ids: &mut Vec<String>,
) {
    match value {
        Value::Array(items) => {
            for item in items {
                find_references(item, false, references, ids);
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                match (if is_map { "" } else { name.as_str() }, member) {
                    ("$ref" | "$dynamicRef", Value::String(reference)) => {
                        references.push(reference)
                    }
                    ("$id" | "id", Value::String(id)) => {
                        ids.push(id.trim_end_matches('#').to_owned())
                    }
                    (keyword, _) if DATA.contains(&keyword) => {}
                    (keyword, member) => {
                        let is_map = MAPS.split(' ').any(|known| known == keyword);
                        find_references(member, is_map, references, ids);
                    }
                }
            }
        }
        _ => {}
    }
}

fn bundle(files: Vec<SchemaFile>) -> Result<String, Fatal> {
    let fail =
        |file: &SchemaFile, why: &str| Fatal::setup(format!("{}: {why}", text::name(&file.path)));
    // The node checks a single file, but it cannot see what parsing has dropped from a bundle.
    if let Some(why) = caucus_schema::ambiguity_of_schema(files[0].text.as_bytes()) {
        return Err(fail(&files[0], &why));
    }
    let mut root = Value::Null;
    for mut file in files {
        let mut schema = match file.schema.take() {
            schema @ Value::Object(_) => schema,
            Value::Bool(true) => json!({}),
            Value::Bool(false) => json!({"not": {}}),
            _ => return Err(fail(&file, "a schema must be a JSON object or a boolean")),
        };
        schema["$schema"] = file.draft.as_str().into();
        schema[id_keyword(&file.draft)] = file.uri.as_str().into();
        let Some(members) = root.as_object_mut() else {
            root = schema;
            continue;
        };
        let Value::Object(definitions) = members.entry("$defs").or_insert_with(|| json!({})) else {
            return Err(fail(
                &file,
                "cannot include the file, because the schema's `$defs` is not an object",
            ));
        };
        let mut name = file
            .path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        while definitions.contains_key(&name) {
            name.push('_');
        }
        definitions.insert(name, schema);
    }
    Ok(root.to_string())
}

/// Removes the whitespace between the tokens of valid JSON.
fn compact(json: &str) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let kept = json.chars().filter(|one| {
        is_quoted ^= *one == '"' && !is_escaped;
        is_escaped = *one == '\\' && !is_escaped;
        is_quoted || !one.is_ascii_whitespace()
    });
    kept.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_keeps_strings_numbers_and_order() {
        let json = "{\r\n\t\"b \\\" \": [1.50, \"\\\\\"] , \"a\": \" \"\n}\n";
        assert_eq!(compact(json), r#"{"b \" ":[1.50,"\\"],"a":" "}"#);
    }

    #[test]
    fn references_in_data_are_ignored() {
        let mut schema = json!({
            "default": {"$ref": "a"},
            "properties": {"default": {"$ref": "b"}, "$ref": {"$id": "c#", "enum": [{"$ref": "d"}]}},
        });
        let (mut references, mut ids) = (Vec::new(), Vec::new());
        find_references(&mut schema, false, &mut references, &mut ids);
        assert_eq!(
            Vec::from_iter(references.iter().map(|one| one.as_str())),
            ["b"]
        );
        assert_eq!(ids, ["c"]);
    }
}
