//! Options of the commands that ask a cluster and print its answer.

use crate::endpoints::{Ask, Cluster};
use crate::fatal::Fatal;
use crate::output::Form;

/// The cluster to ask, and the form of the answer.
#[derive(Debug, clap::Args)]
pub struct AskArgs {
    /// The cluster to ask.
    #[command(flatten)]
    pub(crate) cluster: Cluster,

    /// Form of the answer.
    #[arg(short, long, value_enum, default_value = "table")]
    pub(crate) output: Form,
}

impl AskArgs {
    /// Sends one request and prints the answer.
    pub(crate) async fn print(&self, ask: &Ask) -> Result<(), Fatal> {
        let answer = self.cluster.connect()?.send_for_text(ask).await?;
        self.output.print(&answer)
    }
}
