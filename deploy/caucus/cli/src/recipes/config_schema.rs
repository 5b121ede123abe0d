//! `caucus config schema`: the JSON Schemas of configuration values.

use std::path::PathBuf;

use caucus_schema::FORMATS_KEYWORD;
use caucus_schema::formats::Format;
use clap::builder::PossibleValuesParser;
use serde_json::Value;

use super::config::{at, below, put_value};
use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::output::for_output;
use crate::request::{delete, get, put};

/// The subcommands of `caucus config schema`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set the schema of a path. The current values must match it.
    #[command(after_help = "\
Examples:
  caucus config schema set app/limits limits.schema.json
  caucus config schema set 'app/*/application.yml' application.schema.json --formats yaml
  echo '{\"type\": \"integer\"}' | caucus config schema set 'app/*/workers' -")]
    Set {
        /// The path of the value, or `NAMESPACE/*/NAME` for a name in all layers.
        path: String,
        /// A file with the JSON Schema, or `-` for standard input. Local files to which it refers are included.
        file: PathBuf,
        /// Set the schema without validating the current values.
        #[arg(long)]
        force: bool,
        /// The formats of the files that the schema validates, in addition to JSON values. The option adds the keyword
        /// `x-caucus-formats` to the schema.
        #[arg(
            long,
            value_delimiter = ',',
            value_parser = PossibleValuesParser::new(Format::ALL.map(Format::name))
        )]
        formats: Vec<String>,
    },
    /// Show the schema of a path, or else the schema of its name in all layers.
    Get {
        /// The path of the value.
        path: String,
    },
    /// List the schemas below a path.
    List {
        /// The path.
        path: String,
        /// The maximum number of schemas, up to 1000 [default: 100].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// The path after which the listing starts.
        #[arg(long, value_name = "PATH")]
        after: Option<String>,
    },
    /// Delete a schema. The values are unaffected.
    Delete {
        /// The path of the schema.
        path: String,
    },
    /// Validate a value without publishing it. The exit code is 1 if the value violates a schema. A syntax error in a
    /// file that no schema covers causes a warning.
    #[command(after_help = "\
Examples:
  caucus config schema check app/limits '{\"cpu\": 2}'
  caucus config schema check app/limits --file limits.json --content-type application/json")]
    Check {
        /// The path of the value.
        path: String,
        /// The value: JSON if it is valid JSON, and text otherwise.
        #[arg(required_unless_present = "file")]
        value: Option<String>,
        /// A file with the value, or `-` for standard input.
        #[arg(long, conflicts_with = "value")]
        file: Option<PathBuf>,
        /// The media type of --file [default: text/plain].
        #[arg(long, requires = "file")]
        content_type: Option<String>,
    },
}

pub(super) async fn run(command: Command, target: &RecipeArgs) -> Result<(), Fatal> {
    match command {
        Command::Set {
            path,
            file,
            force,
            formats,
        } => {
            let schema = declare(super::config_bundle::read(&file)?, formats)?;
            crate::request::check_size("the schema", schema.len())?;
            let query = at(&path).flag("schema", true).flag("force", force);
            let request = put(query.0, schema);
            target.change(request.with_replaceable_key()).await
        }
        Command::Get { path } => {
            let query = at(&path).flag("schema", true);
            target.send_and_print(get(query.0)).await
        }
        Command::List { path, limit, after } => {
            let query = below(&path).flag("schema", true);
            let query = query.with("limit", limit).with("after", after);
            target.send_and_print(get(query.0)).await
        }
        Command::Delete { path } => {
            let query = at(&path).flag("schema", true);
            target.change(delete(query.0).with_replaceable_key()).await
        }
        Command::Check {
            path,
            value,
            file,
            content_type,
        } => {
            let query = at(&path).flag("validate", true);
            let request = put_value(query, value, file, content_type.as_deref())?;
            let response = target.cluster.client()?.once_for_text(request).await?;
            target.output.print(&for_output(target.output, response))
        }
    }
}

/// Adds a declaration of formats to a compact schema, whose text otherwise keeps its order and its spelling.
fn declare(schema: String, formats: Vec<String>) -> Result<String, Fatal> {
    if formats.is_empty() {
        return Ok(schema);
    }
    let formats = Value::from(formats);
    let declaration = format!("\"{FORMATS_KEYWORD}\":{formats}");
    let parsed: Value = serde_json::from_str(&schema).map_err(Fatal::setup)?;
    match (parsed.get(FORMATS_KEYWORD), schema.strip_prefix('{')) {
        (Some(declared), _) if *declared == formats => Ok(schema),
        (Some(_), _) => Err(Fatal::setup(format!(
            "--formats differs from the schema's `{FORMATS_KEYWORD}`; omit one of them"
        ))),
        (None, Some("}")) => Ok(format!("{{{declaration}}}")),
        (None, Some(members)) => Ok(format!("{{{declaration},{members}")),
        (None, None) => Err(Fatal::setup(
            "--formats requires a schema that is a JSON object",
        )),
    }
}
