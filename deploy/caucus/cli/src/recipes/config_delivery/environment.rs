//! Converts values to environment variables.

use std::collections::BTreeMap;

use caucus_schema::formats::{Format, pairs};
use caucus_sdk::config::StoredValue;

use super::feed::{NamedValues, layer_of};

/// Linux's limit for `NAME=VALUE` with its terminator.
const VARIABLE_BYTES_MAX: usize = 128 << 10;
/// Half of Linux's default limit for the arguments and the environment, so that a restart does not fail on their size.
const TOTAL_BYTES_MAX: usize = 1 << 20;

/// The variables that select the code that a process loads, or the cluster that it trusts. `*` matches any suffix.
const PROTECTED: &str = "\
    PATH HOME SHELL CAUCUS_* LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES LOCPATH NLSPATH \
    BASH_ENV BASH_FUNC_* BASHOPTS CDPATH IFS PS4 SHELLOPTS ZDOTDIR \
    OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES \
    CLASSPATH JAVA_HOME JAVA_OPTS JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS \
    PYTHONBREAKPOINT PYTHONHOME PYTHONPATH PYTHONPLATLIBDIR PYTHONPYCACHEPREFIX PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS \
    NODE_OPTIONS NODE_PATH PERL5* PERLLIB RUBYLIB RUBYOPT BUNDLE_GEMFILE GEM_HOME GEM_PATH \
    PHPRC PHP_INI_SCAN_DIR LUA_CPATH* LUA_INIT* LUA_PATH* CORECLR_* DOTNET_STARTUP_HOOKS";

#[derive(Debug, Default, clap::Args)]
pub(super) struct VariableArgs {
    /// Text to put before the name of each variable, such as `APP_`.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT", value_parser = name_prefix)]
    name_prefix: String,

    /// Let a value set this variable although it is inherited or protected, as PATH, LD_* and CAUCUS_* are. Repeatable.
    #[arg(long, value_name = "NAME")]
    allow: Vec<String>,
}

fn name_prefix(text: &str) -> Result<String, &'static str> {
    match text.is_empty() || is_valid_name(text) {
        true => Ok(text.to_owned()),
        false => Err("expected ASCII letters, digits and `_`, without a digit at the start"),
    }
}

#[derive(Debug, Default)]
pub(super) struct ProgramVariables {
    pub(super) values: BTreeMap<String, Vec<u8>>,
    /// A warning for each variable that is not set.
    pub(super) omitted: Vec<String>,
}

/// The value of a variable, with its source.
struct VariableAssignment<'a> {
    bytes: Vec<u8>,
    path: &'a str,
    layer: usize,
}

impl VariableArgs {
    /// Returns the variables. An error names a path, but never quotes a value.
    pub(super) fn variables(
        &self,
        layers: &[String],
        values: &NamedValues<'_>,
        is_inherited: impl Fn(&str) -> bool,
    ) -> Result<ProgramVariables, String> {
        let (mut variables, mut total) = (ProgramVariables::default(), 0);
        for (name, VariableAssignment { bytes, path, .. }) in self.assignments(layers, values)? {
            let obstacle = match is_protected(&name) {
                true => Some("protected"),
                false => is_inherited(&name).then_some("inherited"),
            };
            if let Some(obstacle) = obstacle.filter(|_| !self.allow.contains(&name)) {
                variables.omitted.push(format!(
                    "`{path}` does not set {name}, which is {obstacle}; --allow {name} permits it"
                ));
                continue;
            }
            let size = name.len() + bytes.len() + 2;
            if let Some(fault) = variable_fault(&name, &bytes, size) {
                return Err(format!("`{path}` cannot set `{name}`: {fault}"));
            }
            total += size + size_of::<usize>();
            variables.values.insert(name, bytes);
        }
        match total <= TOTAL_BYTES_MAX {
            true => Ok(variables),
            false => Err(format!("the variables exceed {TOTAL_BYTES_MAX} bytes")),
        }
    }

    /// A later layer overrides an earlier one. Within a layer, no value takes precedence.
    fn assignments<'a>(
        &self,
        layers: &[String],
        values: &NamedValues<'a>,
    ) -> Result<BTreeMap<String, VariableAssignment<'a>>, String> {
        let mut values: Vec<(&str, &'a StoredValue)> = values.clone().into_iter().collect();
        values.sort_by_key(|(name, value)| std::cmp::Reverse(layer_of(layers, name, value)));
        let mut assignments = BTreeMap::<String, VariableAssignment<'a>>::new();
        for (name, value) in values {
            let (path, layer) = (value.path.as_str(), layer_of(layers, name, value));
            for (variable, bytes) in expand(name, value)? {
                let variable = format!("{}{variable}", self.name_prefix);
                match assignments.get(&variable) {
                    Some(other) if other.layer == layer && other.bytes != bytes => {
                        let other = other.path;
                        return Err(format!("`{other}` and `{path}` both set {variable}"));
                    }
                    Some(_) => {}
                    None => {
                        _ = assignments.insert(variable, VariableAssignment { bytes, path, layer })
                    }
                }
            }
        }
        Ok(assignments)
    }
}

/// Returns one variable for each entry of a `.env` or properties file, and one for any other value.
fn expand(name: &str, value: &StoredValue) -> Result<Vec<(String, Vec<u8>)>, String> {
    let format = Format::of(&value.content_type, &value.path);
    let Some(format) = format.filter(|format| format.is_flat()) else {
        let variable = variable_name(name).to_ascii_uppercase();
        return Ok(vec![(variable, single_line(&value.bytes).to_vec())]);
    };
    let entries = pairs(format, &value.content_type, &value.bytes);
    let entries = entries.map_err(|error| format!("`{}` has {error}", value.path))?;
    let variables = entries.into_iter().map(|(key, text)| {
        let variable = match format == Format::Env {
            true => variable_name(&key),
            false => variable_name(&key).to_ascii_uppercase(),
        };
        (variable, text.into_bytes())
    });
    Ok(variables.collect())
}

/// Replaces ASCII punctuation with `_`. `hosts[0].name` becomes `hosts_0_name`, as Spring expects.
fn variable_name(name: &str) -> String {
    let is_separator = |character: char| character.is_ascii() && !character.is_ascii_alphanumeric();
    name.replace(']', "").replace(is_separator, "_")
}

/// Removes the byte-order mark and the line break that an editor adds to a file with one line.
fn single_line(bytes: &[u8]) -> &[u8] {
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let line = text.strip_suffix(b"\r\n").or(text.strip_suffix(b"\n"));
    line.filter(|line| !line.contains(&b'\n')).unwrap_or(text)
}

fn is_valid_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.starts_with(|first: char| !first.is_ascii_digit()) && name.bytes().all(is_valid)
}

fn is_protected(name: &str) -> bool {
    let mut patterns = PROTECTED.split(' ');
    patterns.any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}

fn variable_fault(name: &str, bytes: &[u8], size: usize) -> Option<String> {
    if !is_valid_name(name) {
        return Some("a name must be ASCII, and must not start with a digit".to_owned());
    }
    if bytes.contains(&0) {
        return Some("the value contains NUL".to_owned());
    }
    (size > VARIABLE_BYTES_MAX).then(|| format!("the variable exceeds {VARIABLE_BYTES_MAX} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts values of the layers `a` and `b`, and returns the variables as `NAME=VALUE`. `USER` is inherited.
    fn convert(args: &VariableArgs, values: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let stored = values.iter().map(|(path, text)| StoredValue {
            path: (*path).to_owned(),
            bytes: (*text).to_owned().into(),
            content_type: "text/plain".to_owned(),
            meta: Default::default(),
        });
        let stored: Vec<StoredValue> = stored.collect();
        let named = stored.iter().map(|it| (&it.path[2..], it)).collect();
        let layers = ["a".to_owned(), "b".to_owned()];
        let variables = args.variables(&layers, &named, |name| name == "USER")?;
        let shown = |(name, bytes): (String, Vec<u8>)| format!("{name}={}", bytes.escape_ascii());
        Ok(variables.values.into_iter().map(shown).collect())
    }

    #[test]
    fn paths_and_entries_become_variables() {
        let values = [
            ("a/db/pool-size", "\u{feff}9\r\n"),
            ("a/key.pem", "x\ny\n"),
            ("a/app.properties", "hosts[0].name=h\nport=1\n"),
            ("b/.env", "PORT=2\nno_proxy=$HOME\n"),
        ];
        let expected = [
            "DB_POOL_SIZE=9",
            "HOSTS_0_NAME=h",
            "KEY_PEM=x\\ny\\n",
            "PORT=2",
            "no_proxy=$HOME",
        ];
        let variables = convert(&VariableArgs::default(), &values);
        assert_eq!(variables.unwrap(), expected);
    }

    #[test]
    fn protected_and_inherited_variables_require_an_option() {
        let values = [
            ("a/ld/preload", "x"),
            ("a/node.options", "x"),
            ("a/user", "x"),
            ("a/x.env", "PATH=x\nCAUCUS_ENDPOINTS=x\nPERL5OPT=x"),
        ];
        let mut args = VariableArgs::default();
        assert!(convert(&args, &values).unwrap().is_empty());
        args.allow = vec!["PATH".to_owned(), "USER".to_owned()];
        assert_eq!(convert(&args, &values).unwrap(), ["PATH=x", "USER=x"]);
        args.name_prefix = "LD_".to_owned();
        assert!(convert(&args, &values).unwrap().is_empty());
    }

    #[test]
    fn a_file_is_decoded_in_its_declared_charset_or_rejected() {
        let expand_as = |content_type: &str, bytes: &'static [u8]| {
            let value = StoredValue {
                path: "a/app.properties".to_owned(),
                bytes: bytes.into(),
                content_type: content_type.to_owned(),
                meta: Default::default(),
            };
            expand("app.properties", &value)
        };
        assert_eq!(
            expand_as(
                "text/x-java-properties; charset=iso-8859-1",
                b"city=Z\xfcrich"
            ),
            Ok(vec![("CITY".to_owned(), "Zürich".into())])
        );
        let stray_byte = b"# caf\xe9\ncity=Z\xc3\xbcrich";
        let error = expand_as("text/x-java-properties", stray_byte).unwrap_err();
        let expected = "`a/app.properties` has invalid properties at line 1: not UTF-8";
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn errors_name_their_cause() {
        let (long, large) = ("x".repeat(VARIABLE_BYTES_MAX), "x".repeat(120 << 10));
        let paths: Vec<String> = (0..9).map(|number| format!("a/v{number}")).collect();
        let many = paths.iter().map(|path| (path.as_str(), large.as_str()));
        for (values, cause) in [
            (vec![("a/x-y", "1"), ("a/x/y", "2")], "both set X_Y"),
            (vec![("a/x", "1\0")], "contains NUL"),
            (vec![("a/x", long.as_str())], "the variable exceeds"),
            (many.collect(), "the variables exceed"),
            (vec![("a/2fa", "1")], "a digit"),
            (vec![("a/größe", "1")], "ASCII"),
            (vec![("a/.env", "A=1\nB='")], "line 2"),
        ] {
            let error = convert(&VariableArgs::default(), &values).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
