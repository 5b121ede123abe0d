//! `caucus restore`.

use std::num::NonZeroU64;

use caucus_backup::{Chain, Inventory, KeySelection, PointInTime, RestorePoint};

use super::existing::{open_existing, warn_of_unreadable};
use super::keys::KeyringArgs;
use super::record::abandon;
use super::restoration::Restoration;
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::notice;
use crate::terminal::units;
use crate::times::TimeArgument;

/// `caucus restore`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The whole backup and the target are checked before anything is written. A full restore writes routing rules, splits,\nquotas, roles and users \
 first, and enables authentication if the source required it. Leases restart, and revisions \
 continue far above the old ones,\nso no client sees a watch revision or fencing token decrease. Keep \
 clients disconnected until the restore is complete.\n\nExamples:\n  caucus restore /backups/caucus                                             \
 the newest backup, into an empty cluster of any size\n  caucus restore /backups/caucus \
 00000000000000081234-full-925f5c11\n  caucus restore /backups/caucus --cluster 925f5c11 --to-time \
 2026-12-21T09:30:00Z\n  caucus restore /backups/caucus --prefix /app/ --to-prefix /restored/app/   next \
 to the keys of a running cluster"
)]
pub struct RestoreArgs {
    /// The folder or address that contains the backups.
    #[arg(value_name = "DESTINATION", required_unless_present = "abandon")]
    place: Option<String>,
    /// The name of the backup to restore, as `caucus backup list` shows it [default: the newest].
    backup: Option<String>,
    /// The ID, or an ID prefix, of the cluster whose backups to use. Required if the destination has backups of several
    /// clusters.
    #[arg(long = "cluster", value_name = "ID")]
    cluster_id: Option<String>,
    /// Restore the state just after this revision.
    #[arg(long, value_name = "REVISION", conflicts_with = "to_time")]
    to_revision: Option<u64>,
    /// Restore the state at the end of this second, such as 2026-12-21T09:30:00Z or '10m ago'.
    #[arg(long, value_name = "TIME")]
    to_time: Option<String>,
    /// Restore only keys with this prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    /// The prefix that replaces --prefix. The cluster must not have any keys with this prefix yet.
    #[arg(long, value_name = "PREFIX")]
    to_prefix: Option<String>,
    /// Write at most this many bytes per second, to protect the clients of a running cluster [default: unlimited].
    #[arg(long, value_name = "BYTES")]
    bytes_per_second: Option<NonZeroU64>,
    /// Do not restore users, roles and the authentication setting. A restore with a prefix never restores them.
    #[arg(long)]
    skip_users: bool,
    /// Continue sequences without a gap. They then repeat the numbers that were issued after the backup.
    #[arg(long)]
    keep_sequences: bool,
    /// Check the backup and the target, and report what would be restored.
    #[arg(long)]
    dry_run: bool,
    /// Give up the unfinished restores and imports under --prefix, so that backups resume. Their keys remain. With
    /// --dry-run, only list them.
    #[arg(long, conflicts_with_all = ["place", "to_prefix"])]
    abandon: bool,
    #[command(flatten)]
    keys: KeyringArgs,
    #[command(flatten)]
    target: ClientArgs,
}

impl RestoreArgs {
    fn when(&self) -> Result<RestorePoint, Fatal> {
        let Some(text) = &self.to_time else {
            return Ok(self
                .to_revision
                .map_or(RestorePoint::Latest, RestorePoint::Revision));
        };
        match TimeArgument::parse(text) {
            Ok(time) => Ok(RestorePoint::Time(time.last_ms())),
            Err(why) => Err(Fatal::setup(format!("--to-time `{text}`: {why}"))),
        }
    }

    fn chain(
        &self,
        inventory: &Inventory,
        name: Option<&str>,
        when: RestorePoint,
    ) -> Result<Chain, Fatal> {
        let Some(name) = name else {
            return Ok(inventory.chain(self.cluster_id.as_deref(), when)?);
        };
        if when != RestorePoint::Latest || self.cluster_id.is_some() {
            return Err(Fatal::setup(
                "a backup's name cannot be combined with --cluster, --to-revision or --to-time",
            ));
        }
        Ok(inventory.chain_to(name)?)
    }
}

pub(crate) async fn restore(args: RestoreArgs) -> Result<(), Fatal> {
    let Some(place) = args.place.as_deref().filter(|_| !args.abandon) else {
        let abandoned = abandon(&args.target.cluster, &args.prefix, args.dry_run).await?;
        return args.target.output.print(&abandoned);
    };
    let when = args.when()?;
    let (place, backup) = open_existing(place)?;
    let name = args.backup.as_deref().or(backup.as_deref());
    let inventory = place.list().await?;
    let chain = args.chain(&inventory, name, when)?;
    warn_of_shortfall(&chain);
    let (keys, last) = (args.keys.read()?, chain.last());
    let source = format!("the backup {}", last.id);
    let is_whole = args.prefix.is_empty() && args.to_prefix.is_none();
    // Later backups show which revisions the cluster granted after the restored state.
    let revisions = inventory.of(&last.cluster).iter().map(|it| it.revision);
    let highest = revisions.fold(chain.highest(), u64::max);
    let times = inventory.of(&last.cluster).iter().map(|it| it.time_ms);
    let restoration = Restoration {
        source: &source,
        wanted: KeySelection {
            prefix: args.prefix.clone().into(),
            to: args.to_prefix.clone().map(Into::into),
            znode_gap: 0,
        },
        known: is_whole.then_some(highest),
        known_ms: times.fold(last.time_ms, u64::max),
        revision: chain.until(),
        backup_ms: Some(last.time_ms),
        skip_users: args.skip_users,
        keep_sequences: args.keep_sequences,
        if_empty: (name.is_none() && args.to_revision.is_none())
            .then_some("see `caucus backup list`, and name the backup to restore"),
        if_occupied: "restore into an empty cluster, or next to these keys with --to-prefix; after an interrupted restore, delete its keys or start a new cluster",
        bytes_per_second: args.bytes_per_second,
        dry_run: args.dry_run,
    };
    let done = restoration.run(&args.target.cluster, async |wanted, target| {
        caucus_backup::restore((&place, &chain), &keys, wanted, target).await
    });
    let mut done = done.await?;
    warn_of_unreadable(&inventory);
    let mut links = chain.links().iter();
    if let Some(link) = links.find(|link| link.key.is_some() && !link.has_mac()) {
        let id = &link.id;
        notice!("warning: the manifest of {id} is not authenticated: an earlier release wrote it");
    }
    done.backup = Some(last.id.clone());
    done.backups = Some(chain.links().iter().map(|link| link.id.clone()).collect());
    done.cluster = Some(last.cluster.clone());
    done.time = Some(last.time());
    done.to_time = chain.point_in_time().map(time_of);
    done.print(args.target.output)
}

fn warn_of_shortfall(chain: &Chain) {
    if let Some(point) = chain.point_in_time()
        && let Some(shortfall) = point.shortfall
    {
        let time = time_of(point);
        notice!(
            "warning: the last known state before the requested time is that of {time}: {shortfall}"
        );
    }
}

fn time_of(point: PointInTime) -> String {
    units::timestamp(point.second.saturating_mul(1000))
}
