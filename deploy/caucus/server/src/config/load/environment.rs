//! The meaning of environment variables with the prefix `CAUCUS_`.

use toml::Table;

const PREFIX: &str = "CAUCUS_";

/// Variables of the command line and of test builds, without the prefix.
const OTHER_NAMES: [&str; 17] = [
    "CACERT",
    "CERT",
    "CONFIG",
    "CONTEXT",
    "CONTEXTS_FILE",
    "ENDPOINTS",
    "FAIL_POINTS",
    "FROM_PASSWORD",
    "FROM_USER",
    "IMPORT_AUTH",
    "KEY",
    "PASSWORD",
    "PAUSES",
    "PLAIN",
    "PLANTED",
    "SECRET",
    "USER",
];
/// `caucus lock` and `caucus elect` pass these to the command that they run.
const OTHER_PREFIXES: [&str; 2] = ["ELECTION_", "LOCK_"];
const SERVICE_PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// The meaning of a variable for a node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// The variable names a section and sets this `section.field`, which may not exist.
    Field(String),
    /// The variable belongs to the command line, to Kubernetes or to another program.
    Foreign,
    /// The variable has the prefix but is unused. The text is a warning, which never contains the value.
    Ignored(String),
}

/// Classifies a variable by the sections and fields of `config`.
pub(super) fn meaning(name: &str, value: &str, config: &Table) -> Meaning {
    let Some(rest) = name.strip_prefix(PREFIX) else {
        return Meaning::Foreign;
    };
    let lower = rest.to_ascii_lowercase();
    let (section, field) = lower.split_once('_').unwrap_or((&lower, ""));
    let fields = config.get(section).filter(|_| !field.is_empty());
    let exists = fields.is_some_and(|fields| fields.get(field).is_some());
    let is_other = OTHER_NAMES.contains(&rest)
        || OTHER_PREFIXES.iter().any(|prefix| rest.starts_with(prefix))
        || is_service_link(&name.to_ascii_lowercase(), value);
    if is_other && !exists {
        return Meaning::Foreign;
    }
    // These names resemble those of Kubernetes, and must not stop a node from starting.
    let is_tolerated = field.starts_with("service_") || field.starts_with("port");
    if exists || fields.is_some() && !is_tolerated {
        return Meaning::Field(format!("{section}.{field}"));
    }
    let hint = suggestion(&lower, config).map(|meant| format!(" (did you mean {meant}?)"));
    Meaning::Ignored(format!(
        "environment variable {name} is not a setting and is ignored{}",
        hint.unwrap_or_default()
    ))
}

/// Whether Kubernetes sets this variable for a Service: `NAME_SERVICE_HOST`, `NAME_SERVICE_PORT[_PORTNAME]`, `NAME_PORT`
/// or `NAME_PORT_7400_TCP[_ADDR]`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_protocol = |word: &str| SERVICE_PROTOCOLS.contains(&word);
    let is_url = value
        .split_once("://")
        .is_some_and(|(scheme, _)| is_protocol(scheme));
    (0..words.len()).any(|start| match words[start..] {
        ["service", "host"] | ["service", "port", ..] => true,
        ["port"] => is_url,
        ["port", number, protocol, ..] => number.parse::<u16>().is_ok() && is_protocol(protocol),
        _ => false,
    })
}

/// Returns the variable that differs from `name` only by a missing section or a typo.
fn suggestion(name: &str, config: &Table) -> Option<String> {
    let fields = config.iter().flat_map(|(section, fields)| {
        let fields = fields.as_table().into_iter().flat_map(Table::keys);
        fields.map(move |field| (format!("{section}_{field}"), field))
    });
    let mut close = fields.filter(|(full, field)| {
        // The flag `--log` sets `log.filter`.
        *field == name
            || (name, &full[..]) == ("log", "log_filter")
            || strsim::levenshtein(name, full) <= 2
    });
    let (full, _) = close.next()?;
    Some(format!("{PREFIX}{}", full.to_ascii_uppercase()))
}
