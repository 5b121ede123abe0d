//! Loads and merges the sources of a configuration.

mod environment;
mod secret;

use std::fmt::Display;
use std::path::Path;

use caucus_process::text;
use toml::{Table, Value};

use self::environment::Meaning;
use super::{Config, REFERENCE, ValidatedConfig};

/// An error in a configuration. The message is always one line.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    message: String,
    /// Whether the network may resolve the error, for example during a boot.
    pub(crate) is_transient: bool,
}

impl Error {
    fn new(source_name: &str, message: impl Display) -> Error {
        Error {
            message: format!("{source_name}: {message}"),
            is_transient: false,
        }
    }

    fn transient(message: String) -> Error {
        Error {
            message,
            is_transient: true,
        }
    }

    /// `hint` suggests the intended name.
    fn unknown(source_name: &str, field: &str, hint: &str) -> Error {
        Error::new(source_name, format!("unknown field `{field}`{hint}"))
    }
}

/// The merged sources of a configuration. Later sources override earlier ones.
#[derive(Debug)]
pub(crate) struct Layers {
    merged: Table,
    /// One line for each input that has no effect.
    warnings: Vec<String>,
}

impl Layers {
    /// Starts with only the defaults.
    pub(crate) fn reference() -> Self {
        Layers {
            merged: REFERENCE
                .parse()
                .expect("the reference configuration is valid"),
            warnings: Vec::new(),
        }
    }

    /// Starts with a complete configuration as the lowest layer.
    pub(crate) fn of(config: Config) -> Self {
        Layers {
            merged: Table::try_from(config).expect("every field serializes to TOML"),
            warnings: Vec::new(),
        }
    }

    /// Merges a file over the existing layers.
    pub(crate) fn file(self, path: &Path) -> Result<Self, Error> {
        let source_name = path.display().to_string();
        let bytes = std::fs::read(path).map_err(|cause| {
            Error::new(&format!("cannot read configuration {source_name}"), cause)
        })?;
        let text = text::decode(&bytes, None);
        let text = text.map_err(|error| Error::new(&source_name, error.to_string()))?;
        let table = text.parse::<Table>();
        let table =
            table.map_err(|error| Error::new(&source_name, syntax_message(&error, &text)))?;
        self.over(table, &source_name)
    }

    /// Merges the `CAUCUS_<SECTION>_<FIELD>` variables over the existing layers. Other variables with the prefix cause
    /// a warning, unless they belong to the command line (`CAUCUS_ENDPOINTS`) or Kubernetes sets them for a Service.
    pub(crate) fn environment(
        mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, Error> {
        for (name, text) in variables {
            match environment::meaning(&name, &text, &self.merged) {
                Meaning::Field(field) => {
                    self = self.set(&field, &text, &format!("environment variable {name}"))?;
                }
                Meaning::Ignored(warning) => self.warnings.push(warning),
                Meaning::Foreign => {}
            }
        }
        Ok(self)
    }

    /// Sets a field that a command determines, with a warning if an earlier layer has configured another value.
    pub(crate) fn force(self, field: &str, text: &str, command: &str) -> Result<Self, Error> {
        let value = |layers: &Layers| {
            let (section, name) = field.split_once('.')?;
            layers.merged.get(section)?.get(name).cloned()
        };
        let before = value(&self);
        let mut layers = self.set(field, text, command)?;
        if before != value(&layers) {
            layers.warnings.push(format!(
                "{field}: `{command}` ignores the configured value and uses `{text}`; `caucus server` with cluster.seeds applies it"
            ));
        }
        Ok(layers)
    }

    /// Returns the validated configuration, and warnings about inputs that have no effect or a surprising one.
    pub(crate) fn check_with_warnings(mut self) -> Result<(ValidatedConfig, Vec<String>), Error> {
        let mut warnings = std::mem::take(&mut self.warnings);
        let checked = self.check()?;
        warnings.extend(checked.warnings());
        Ok((checked, warnings))
    }

    /// Merges one `section.field=value` assignment over the existing layers.
    pub(crate) fn assignment(self, assignment: &str) -> Result<Self, Error> {
        let source_name = format!("--set {assignment}");
        let Some((field, text)) = assignment.split_once('=') else {
            return Err(Error::new(&source_name, "expected section.field=value"));
        };
        self.set(field.trim(), text.trim(), &source_name)
    }

    /// Sets one field. `text` is a TOML value, and a bare word counts as a string.
    pub(crate) fn set(self, field: &str, text: &str, source_name: &str) -> Result<Self, Error> {
        let unknown = || Error::unknown(source_name, field, "");
        let (section, name) = field.split_once('.').ok_or_else(unknown)?;
        let current = self.merged.get(section).and_then(|table| table.get(name));
        let value = read_value(text, current);
        let fields = Table::from_iter([(name.to_owned(), value)]);
        let table = Table::from_iter([(section.to_owned(), Value::Table(fields))]);
        self.over(table, source_name)
    }

    /// Returns the merged and validated configuration.
    pub(crate) fn check(self) -> Result<ValidatedConfig, Error> {
        let validated = self.read()?.validate();
        validated.map_err(|why| Error::new("configuration", why))
    }

    /// Returns the merged configuration without validating it.
    pub(crate) fn read(self) -> Result<Config, Error> {
        typed(self.merged, "configuration")
    }

    fn over(mut self, table: Table, source_name: &str) -> Result<Self, Error> {
        for (section, fields) in table {
            let Some(Value::Table(known)) = self.merged.get_mut(&section) else {
                let hint = hint(&section, self.merged.keys().map(String::as_str));
                return Err(Error::unknown(source_name, &section, &hint));
            };
            let Value::Table(fields) = fields else {
                let why = format!("`{section}` is a section: write [{section}] above its fields");
                return Err(Error::new(source_name, why));
            };
            for (field, value) in fields {
                if !known.contains_key(&field) {
                    let hint = hint(&field, known.keys().map(String::as_str));
                    let name = format!("{section}.{field}");
                    return Err(Error::unknown(source_name, &name, &hint));
                }
                known.insert(field, value);
            }
        }
        // Types are checked at every layer, so that the message can name the source.
        typed(self.merged.clone(), source_name)?;
        Ok(self)
    }
}

fn typed(table: Table, source_name: &str) -> Result<Config, Error> {
    let config: Result<Config, toml::de::Error> = table.try_into();
    config.map_err(|error| Error::new(source_name, one_line(&error.to_string())))
}

/// Returns the defaults, overridden by the `--config` file, if any, and then by the environment.
pub(crate) fn file_and_environment(file: Option<&Path>) -> Result<Layers, Error> {
    let layers = match file {
        Some(path) => Layers::reference().file(path)?,
        None => Layers::reference(),
    };
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let text = value.to_string_lossy().into_owned();
        let meaning = environment::meaning(&name, &text, &layers.merged);
        if value.to_str().is_none() && matches!(meaning, Meaning::Field(_)) {
            let source_name = format!("environment variable {name}");
            return Err(Error::new(&source_name, "the value is not UTF-8"));
        }
        variables.push((name, text));
    }
    layers.environment(variables)
}

fn read_value(text: &str, current: Option<&Value>) -> Value {
    // A string field takes any text verbatim: `--set node.name=42` sets a name.
    let quoted = text.starts_with('"') || text.starts_with('\'');
    if matches!(current, Some(Value::String(_))) && !quoted {
        return Value::String(text.to_owned());
    }
    let parsed = format!("value = {text}").parse::<Table>().ok();
    match parsed.and_then(|mut table| table.remove("value")) {
        // Helm and other templates put numbers, booleans and lists in quotes.
        Some(Value::String(inner)) if current.is_some_and(|it| !it.is_str()) => {
            read_value(&inner, current)
        }
        Some(value) => value,
        None if matches!(current, Some(Value::Array(_))) => Value::Array(
            text.split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty())
                .map(|item| Value::String(item.to_owned()))
                .collect(),
        ),
        None => Value::String(text.to_owned()),
    }
}

fn hint<'a>(field: &str, known: impl Iterator<Item = &'a str>) -> String {
    let close = known
        .map(|name| (strsim::levenshtein(field, name), name))
        .filter(|(distance, name)| *distance <= name.len().div_ceil(3))
        .min();
    match close {
        Some((_, name)) => format!(" (did you mean `{name}`?)"),
        None => String::new(),
    }
}

fn syntax_message(error: &toml::de::Error, text: &str) -> String {
    let line = error
        .span()
        .map(|span| text[..span.start.min(text.len())].matches('\n').count() + 1);
    match line {
        Some(line) => {
            let hint = text::lookalike(text, line).map_or(String::new(), |it| format!("; {it}"));
            format!("line {line}: {}{hint}", one_line(error.message()))
        }
        None => one_line(error.message()),
    }
}

fn one_line(text: &str) -> String {
    let parts: Vec<&str> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(assignments: &[&str]) -> Result<Config, Error> {
        let mut layers = Layers::reference().assignment("node.id=1")?;
        for assignment in assignments {
            layers = layers.assignment(assignment)?;
        }
        Ok((*layers.check()?).clone())
    }

    fn message(layers: Result<Layers, Error>) -> String {
        layers.unwrap_err().to_string()
    }

    #[test]
    fn later_layers_take_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("caucus.toml");
        std::fs::write(&path, "[node]\nid = 1\nzone = \"a\"\nname = \"x\"\n").unwrap();
        let variables = [
            ("CAUCUS_NODE_ZONE".to_owned(), "b".to_owned()),
            ("CAUCUS_NODE_NAME".to_owned(), "7".to_owned()),
            ("CAUCUS_ENDPOINTS".to_owned(), "http://h:1".to_owned()),
            ("CAUCUS_HTTP_SERVICE_HOST".to_owned(), "10.0.0.1".to_owned()),
        ];
        let layers = Layers::reference().file(&path).unwrap();
        let layers = layers.environment(variables).unwrap();
        let checked = layers.assignment("node.zone=c").unwrap().check().unwrap();
        assert_eq!(
            (checked.node.zone.as_str(), checked.node.name.as_str()),
            ("c", "7")
        );
    }

    #[test]
    fn lists_may_omit_brackets_and_quotes() {
        let config = with(&["cluster.seeds=a:1, b:2"]).unwrap();
        assert_eq!(config.cluster.seeds, ["a:1", "b:2"]);
        let config = with(&["cluster.seeds=[\"a:1\"]"]).unwrap();
        assert_eq!(config.cluster.seeds, ["a:1"]);
    }

    #[test]
    fn quoted_values_take_the_type_of_their_field() {
        for (field, text, expected) in [
            ("raft.log_bytes_max", "8589934592", Value::Integer(8 << 30)),
            (
                "cluster.rejoin_after_data_loss",
                "true",
                Value::Boolean(true),
            ),
            ("cluster.seeds", "a:1,b:2", Value::from(vec!["a:1", "b:2"])),
            ("node.zone", "1", Value::from("1")),
        ] {
            let (section, name) = field.split_once('.').unwrap();
            let variable = format!("CAUCUS_{section}_{name}").to_uppercase();
            let layers = Layers::reference().environment([(variable, format!("\"{text}\""))]);
            assert_eq!(layers.unwrap().merged[section][name], expected);
        }
        let text = message(Layers::reference().assignment("raft.log_bytes_max=\"8Gi\""));
        assert!(text.contains("invalid type"), "{text}");
    }

    #[test]
    fn unknown_fields_are_named_with_a_hint() {
        let text = message(Layers::reference().assignment("cluster.nmae=x"));
        assert!(
            text.ends_with("unknown field `cluster.nmae` (did you mean `name`?)"),
            "{text}"
        );
        let text = message(Layers::reference().assignment("nodes.id=1"));
        assert!(
            text.ends_with("unknown field `nodes` (did you mean `node`?)"),
            "{text}"
        );
        let variable = [("CAUCUS_NODE_COLOUR".to_owned(), "red".to_owned())];
        let text = message(Layers::reference().environment(variable));
        assert_eq!(
            text,
            "environment variable CAUCUS_NODE_COLOUR: unknown field `node.colour`"
        );
    }

    #[test]
    fn wrong_types_name_their_source_in_one_line() {
        for assignment in [
            "raft.heartbeat_interval_ms=soon",
            "listen.client=nowhere",
            "cluster.initial_placement=[{ id = 1, pear = \"x\" }]",
            "node.roles=[\"king\"]",
        ] {
            let text = message(Layers::reference().assignment(assignment));
            assert!(text.starts_with("--set ") && !text.contains('\n'), "{text}");
        }
    }

    #[test]
    fn a_syntax_error_names_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("caucus.toml");
        std::fs::write(&path, "[node]\nid = = 1\n").unwrap();
        let text = message(Layers::reference().file(&path));
        assert!(text.contains("line 2") && !text.contains('\n'), "{text}");
        std::fs::write(&path, "[node]\nid =\u{a0}1\n").unwrap();
        let text = message(Layers::reference().file(&path));
        assert!(text.contains("non-ASCII space"), "{text}");
    }

    #[test]
    fn files_are_read_as_utf8_or_utf16() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("caucus.toml");
        let text = "\u{feff}# Zürich\r\n[node]\r\nid = 1\r\nname = \"zh\"\r\n";
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
        for bytes in [text.as_bytes().to_vec(), utf16.collect()] {
            std::fs::write(&path, bytes).unwrap();
            let checked = Layers::reference().file(&path).unwrap().check().unwrap();
            assert_eq!(checked.node.name, "zh");
        }
        std::fs::write(&path, b"[node]\nname = \"Z\xfcrich\"\n").unwrap();
        let refused = message(Layers::reference().file(&path));
        assert!(refused.contains("line 2: not UTF-8"), "{refused}");
    }

    /// The corpus assigns every field of the reference file.
    #[test]
    fn fuzz_configuration() {
        let reference = Layers::reference()
            .assignment("node.id=1")
            .unwrap()
            .read()
            .unwrap();
        let mut corpus = Vec::new();
        for (section, fields) in &Layers::of(reference.clone()).merged {
            let fields = fields.as_table().unwrap().iter();
            corpus.extend(fields.map(|(name, value)| format!("{section}.{name}={value}")));
        }
        caucus_fuzz::Fuzzer::new(corpus)
            .cases(200)
            .run_text(|text| {
                let (name, value) = text.split_once('=').unwrap_or((text, ""));
                let variable = format!("CAUCUS_{}", name.replace('.', "_").to_uppercase());
                _ = Layers::of(reference.clone()).environment([(variable, value.to_owned())]);
                let layers = Layers::of(reference.clone()).assignment(text);
                layers.and_then(Layers::check_with_warnings).is_ok()
            });
    }
}
