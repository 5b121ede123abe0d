//! The four-letter commands, with which operators and monitors query a server's status.

mod ensemble;
mod listings;
mod status;

use caucus_access::{Accessor, AuthAction};
use caucus_accounts::ClusterPrivilege;
use caucus_api::health::Access;
use caucus_api::range::prefix_end;
use caucus_router::Error;
use tokio::time::Instant;

use self::ensemble::Ensemble;
use super::tree::ZnodeTree;

/// The commands that the server implements.
pub const FOUR_LETTER_COMMANDS: [&str; 12] = [
    "conf", "cons", "dump", "envi", "isro", "mntr", "ruok", "srvr", "stat", "wchc", "wchp", "wchs",
];
/// ZooKeeper's other commands, which are always rejected.
const UNSUPPORTED: [&str; 6] = ["crst", "dirs", "gtmk", "hash", "srst", "stmk"];

/// The permission to see the addresses and the sessions of clients.
const STATUS: AuthAction<'static> = AuthAction::ClusterPrivilege(ClusterPrivilege::Status);

/// The reported version. Older clients check it, and need at least 3.5 to use all features. Monitors reject a
/// response without a build date in this form, and a constant date keeps builds reproducible.
const VERSION: &str = "3.9.0-caucus, built on 01/01/1970 00:00 UTC";
/// ZooKeeper's response without a quorum. Monitors match this text.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// Returns the response to a four-letter command, or `None` if `word` is not one.
pub(super) async fn respond(tree: &ZnodeTree, client: &Accessor, word: &[u8]) -> Option<String> {
    let mut words = FOUR_LETTER_COMMANDS.into_iter().chain(UNSUPPORTED);
    let word = words.find(|known| known.as_bytes() == word)?;
    let mut enabled = tree.options.four_letter_commands.iter();
    if UNSUPPORTED.contains(&word) || !enabled.any(|it| it == word || it == "*") {
        return Some(format!(
            "{word} is not executed because it is not in the whitelist.\n"
        ));
    }
    if let Err(error) = Box::pin(authorize(tree, client, word)).await {
        return Some(format!("{word} is not executed: {}\n", error.reason));
    }
    Some(match word {
        "ruok" => "imok".to_owned(),
        "envi" => format!("Environment:\nzookeeper.version={VERSION}\nhost.name=caucus\n"),
        "isro" => match Ensemble::query(tree).await.map(|it| it.access) {
            Some(Access::ReadWrite) => "rw".to_owned(),
            Some(Access::ReadOnly) => "ro".to_owned(),
            Some(Access::Unavailable) | None => "null".to_owned(),
        },
        _ => (Box::pin(report(tree, client, word)).await).unwrap_or_else(|| NOT_SERVING.to_owned()),
    })
}

/// Authorizes the commands that list clients or paths. Only a client certificate can authenticate a command.
async fn authorize(tree: &ZnodeTree, client: &Accessor, word: &str) -> Result<(), Error> {
    let deadline = Instant::now() + client.options().timeout;
    let lists_paths = matches!(word, "dump" | "wchc" | "wchp");
    if lists_paths || word == "cons" {
        client.allow(STATUS, deadline).await?;
    }
    if lists_paths {
        let end = prefix_end(&tree.root).unwrap_or_default();
        let read = AuthAction::Range(caucus_accounts::Access::Read, &tree.root, &end);
        client.allow(read, deadline).await?;
    }
    Ok(())
}

/// Runs a command that needs a quorum. Returns `None` if the tree is unavailable.
async fn report(tree: &ZnodeTree, client: &Accessor, word: &str) -> Option<String> {
    let ensemble = Ensemble::query(tree).await?;
    let size = tree.size.get(tree.accessor.as_system(), tree.root.clone());
    Some(match word {
        "conf" => status::conf(tree, &ensemble),
        "mntr" => status::mntr(tree, &ensemble, &*size.await?),
        "srvr" => status::srvr(tree, &ensemble, &*size.await?, ""),
        "stat" => {
            let size = size.await?;
            let sees_clients = client.judge(&STATUS) == Some(Ok(()));
            status::srvr(
                tree,
                &ensemble,
                &size,
                &listings::clients(tree, sees_clients),
            )
        }
        "cons" => listings::cons(tree),
        "dump" => listings::dump(tree, &*size.await?),
        "wchc" => listings::watches_by_session(tree),
        "wchp" => listings::watches_by_path(tree),
        _ => {
            let (clients, paths, watches) = tree.lane.table().sizes();
            format!("{clients} connections watching {paths} paths\nTotal watches:{watches}\n")
        }
    })
}
