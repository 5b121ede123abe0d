//! Restores. This file writes the cluster metadata and the lease owners; `target` prepares the destination, and `entries`
//! writes the keys.
//!
//! ```text
//!  routing rules ─▶ splits ─▶ quotas, sequence offset ─▶ roles ─▶ users ─▶ enable authentication
//! ```
//!
//! A restore only adds what the cluster lacks. It therefore never changes the caller's own credentials, and a repeated
//! request continues where an interrupted one stopped.

mod attributes;
mod entries;
mod error;
mod guard;
mod record;
mod splits;
mod target;
mod trees;

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::{
    Access, AccountRefusal, Accounts, Change, ChangeOptions, ClusterPrivilege, ROOT,
};
use caucus_api::backup::{ClusterMetadata, Lease};
use caucus_api::placement::SetRoute;
use caucus_api::placement::operate::Operation;
use caucus_api::range::{RESPONSES, prefix_end};
use caucus_api::znode;
use caucus_ring::{ClusterMap, Revision, RuleEntry, Rules, wire};
use caucus_router::{Completion, Error, LeaseError, Listing, Outcome};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

pub use self::entries::EntryWriter;
pub use self::error::RestoreError;
pub use self::guard::EntryGuard;
use self::splits::SplitPlan;
pub use self::target::RESTORED_REVISION_MAX;
use crate::accounts::new_secret;
use crate::alarms::StoreEffect;
use crate::passwords::is_verifiable;
use crate::tokens::Token;
use crate::{Accessor, AccountChangeError, AuthAction, Principal};

/// The maximum number of concurrent changes to the accounts.
const CHANGES_IN_FLIGHT_MAX: usize = 32;
/// The limits of one entry of the catalog. Changes share entries, because each entry rewrites all quotas.
const ENTRY_CHANGES_MAX: usize = 100;
const ENTRY_BYTES_MAX: usize = 64 << 10;
/// The page size of the check for keys. A page fits the records of a new ZooKeeper tree and one more key.
const PAGE_KEYS: usize = 8;

/// The result of a metadata restore, or of its dry run.
#[derive(Default)]
pub struct RestoredMetadata {
    /// The rules, directories, quotas, roles and users that the cluster already had with another definition, such as
    /// ``user `root` ``.
    pub kept: Vec<String>,
    /// The directory splits and pins that are not restored, each with the reason.
    pub skipped_splits: Vec<String>,
    /// The added users whose password hash cannot be verified.
    pub unusable_passwords: Vec<String>,
    /// Whether authentication is enabled after the restore.
    pub auth_enabled: bool,
    /// A token of `root`, if this request enabled authentication. The caller had every permission until then, and needs
    /// the token to write the keys.
    pub token: Option<String>,
}

/// The changes that add the metadata to a cluster.
#[derive(Default)]
struct MetadataPlan {
    rules: Vec<RuleEntry>,
    /// The quotas and roles, which precede the users that refer to them.
    definitions: Vec<Change>,
    users: Vec<Change>,
    enables_auth: bool,
    result: RestoredMetadata,
}

fn invalid(why: String) -> AccountChangeError {
    AccountChangeError::Other("invalid_request".to_owned(), why)
}

fn unavailable(why: String) -> Error {
    crate::unavailable(why, Outcome::Unknown)
}

/// Groups changes into entries of the catalog.
fn entries_of(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let (mut entries, mut bytes) = (Vec::<Vec<Change>>::new(), 0);
    for change in changes {
        bytes += change.encoded_len();
        match entries.last_mut() {
            Some(last) if last.len() < ENTRY_CHANGES_MAX && bytes <= ENTRY_BYTES_MAX => {
                last.push(change)
            }
            Some(_) | None => {
                bytes = change.encoded_len();
                entries.push(vec![change]);
            }
        }
    }
    entries
}

impl MetadataPlan {
    /// Plans the changes, and validates them on a copy of the accounts.
    fn new(
        metadata: ClusterMetadata,
        accounts: &Accounts,
        rules: &Rules,
    ) -> Result<MetadataPlan, AccountChangeError> {
        let mut plan = MetadataPlan::default();
        plan.add_rules(metadata.rules, rules)?;
        for quota in metadata.quotas {
            let same = accounts.quota(&quota.prefix);
            let name = String::from_utf8_lossy(&quota.prefix);
            if plan.lacks("quota", &name, same.map(|own| *own == quota)) {
                plan.definitions.push(Change::SetQuota(quota));
            }
        }
        for role in metadata.roles {
            let own = accounts.role(&role.name);
            let is_same = own.map(|own| Some(own) == role.role.as_ref());
            if plan.lacks("role", &role.name, is_same) {
                plan.definitions.push(Change::SetRole(role));
            }
        }
        for user in metadata.users {
            let hash = user.password.as_deref().unwrap_or_default();
            let own = accounts.user(&user.name);
            let is_same = own.map(|own| own.password == hash && own.roles == user.roles);
            if plan.lacks("user", &user.name, is_same) {
                if !hash.is_empty() && !is_verifiable(hash) {
                    plan.result.unusable_passwords.push(user.name.clone());
                }
                plan.users.push(Change::SetUser(user));
            }
        }
        plan.enables_auth = metadata.auth_enabled && !accounts.is_on();
        plan.result.auth_enabled = metadata.auth_enabled || accounts.is_on();
        let enable = plan.enables_auth.then(|| Change::EnableAuth(Bytes::new()));
        let mut copy = accounts.clone();
        for change in plan.definitions.iter().chain(&plan.users).chain(&enable) {
            let refused =
                |why: AccountRefusal| invalid(format!("cannot restore {change:?}: {why}"));
            copy.apply(change.clone()).map_err(refused)?;
        }
        Ok(plan)
    }

    fn add_rules(
        &mut self,
        saved: Vec<wire::RuleEntry>,
        rules: &Rules,
    ) -> Result<(), AccountChangeError> {
        for rule in saved {
            let rule = RuleEntry::try_from(rule);
            let rule = rule.map_err(|_| invalid("unknown routing rule kind".to_owned()))?;
            let same = rules.entries().iter().find(|own| own.prefix == rule.prefix);
            let name = String::from_utf8_lossy(&rule.prefix);
            if self.lacks("routing rule", &name, same.map(|own| *own == rule)) {
                self.rules.push(rule);
            }
        }
        let all = Rules::new(0, [rules.entries(), &self.rules].concat());
        all.map(drop).map_err(|error| invalid(error.to_string()))
    }

    /// Whether the cluster lacks an item. `is_same` is `None` in that case, and otherwise compares the definitions.
    fn lacks(&mut self, kind: &str, name: &str, is_same: Option<bool>) -> bool {
        if is_same == Some(false) {
            self.result.kept.push(format!("{kind} `{name}`"));
        }
        is_same.is_none()
    }
}

impl Accessor {
    /// Returns the first key with a prefix. The built-in znodes do not count, because a ZooKeeper client creates them
    /// merely by connecting. Recorded responses do not count either.
    pub async fn first_client_key(
        &self,
        prefix: &[u8],
        deadline: Instant,
    ) -> Result<(Option<Bytes>, Revision), Error> {
        let mut listing = Listing {
            start: Bytes::copy_from_slice(prefix),
            end: prefix_end(prefix).unwrap_or_default(),
            limit: PAGE_KEYS,
            ..Listing::default()
        };
        // Only a key is returned, and a protected znode must count.
        let reader = self.clone().without_znode_acls();
        loop {
            let page = reader.list(&listing, Revision(0), deadline).await?;
            let first = page
                .items
                .into_iter()
                .find(|item| !znode::is_built_in(item) && !item.key.starts_with(RESPONSES));
            match (first, page.next) {
                (None, Some(next))
                    if next.starts_with(RESPONSES) && !prefix.starts_with(RESPONSES) =>
                {
                    listing.start = prefix_end(RESPONSES).unwrap_or(next);
                }
                (None, Some(next)) => listing.start = next,
                (first, _) => return Ok((first.map(|item| item.key), page.revision)),
            }
        }
    }

    /// Requires the `admin` privilege, read and write permission on all keys, and a cluster that follows no store.
    pub async fn allow_full_restore(&self, deadline: Instant) -> Result<(), Error> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        let all = AuthAction::Range(Access::ReadWrite, &[], &[]);
        self.allow(all, deadline).await?;
        self.check_primary()
    }

    /// Authorizes and audits one request of a full restore. The returned handle is exempt from quotas, because the
    /// backup may exceed a quota that was lowered later.
    async fn for_full_restore(&self, deadline: Instant) -> Result<Accessor, Error> {
        self.allow_full_restore(deadline).await?;
        let draft = self.draft("restore", || serde_json::Value::Null);
        self.record_admitted(draft, deadline).await?;
        let user = self.user_name().map(Arc::from);
        Ok(self.acting_as(Principal::Restore(user), self.caller.from))
    }

    /// Grants a lease of a backup to its original owner. An equal lease counts as granted, so a retry succeeds.
    async fn restore_lease(&self, lease: &Lease, deadline: Instant) -> Result<(), LeaseError> {
        self.allow_full_restore(deadline).await?;
        self.check_effect(|| StoreEffect::Adds)?;
        let owner = Some(lease.owner.as_str()).filter(|owner| !owner.is_empty());
        let draft = self.draft("grant_lease", || lease.id.to_string().into());
        let line = self.admit_change(draft, deadline).await?;
        let router = &self.shared.router;
        let granted = router.grant_to(owner, Some(lease.id), lease.ttl_s, None, deadline);
        match crate::audit::audited(line, granted.await) {
            Err(LeaseError::Exists) => {
                let own = router.lease(lease.id, deadline).await?;
                let is_same = own.owner.as_deref() == owner
                    && own.ttl.as_secs() == lease.ttl_s
                    && !own.is_session;
                is_same.then_some(()).ok_or(LeaseError::Exists)
            }
            granted => crate::changes::recorded(granted).map(drop),
        }
    }

    /// The amount by which every sequence has advanced in restores; 0 if the cluster was never restored.
    pub async fn sequence_offset(&self, deadline: Instant) -> Result<u64, Error> {
        // This waits until the accounts are loaded.
        self.allow(AuthAction::SignedIn, deadline).await?;
        let known = self.shared.auth_cache.now();
        Ok(known
            .as_ref()
            .map_or(0, |known| known.accounts().sequence_offset()))
    }

    /// Adds the metadata of a backup to the cluster, and raises the sequence offset. Invalid metadata changes nothing.
    pub async fn restore_metadata(
        &self,
        (mut metadata, sequence_offset): (ClusterMetadata, u64),
        dry_run: bool,
        deadline: Instant,
    ) -> Result<RestoredMetadata, AccountChangeError> {
        self.allow_full_restore(deadline).await?;
        let (known, map) = (self.newest_accounts(deadline).await?, self.known_map()?);
        let sequence_offset = metadata.sequence_offset.max(sequence_offset);
        let saved_splits = metadata.splits.take();
        if !self.has_latest_formats() {
            for user in &mut metadata.users {
                user.old_password = None;
            }
        }
        let mut plan = MetadataPlan::new(metadata, known.accounts(), map.rules())?;
        plan.result.auth_enabled |= self.policy().requires_credentials;
        let splits = SplitPlan::new(saved_splits, &map, &mut plan.result);
        if dry_run {
            return Ok(plan.result);
        }
        if sequence_offset > known.accounts().sequence_offset() {
            let raise = Change::RaiseSequenceOffset(sequence_offset);
            plan.definitions.push(raise);
        }
        let mut plan = Completion::new(self.clone().add_metadata(plan, splits, deadline)).await?;
        // A client that has left would miss the token, which it needs to continue.
        if plan.enables_auth {
            let secret = new_secret()?;
            let enable = Change::EnableAuth(secret.clone());
            self.change_accounts(enable, deadline).await?;
            let known = self.newest_accounts(deadline).await?;
            // Another secret means that another client enabled authentication first.
            if *known.accounts().secret() == secret {
                let root = known.accounts().user(ROOT);
                let token = root.map(|root| Token::plain(ROOT, root.since, self.now_s()));
                let issued = token.and_then(|token| token.issue(known.accounts()));
                plan.result.token = issued.map(|(token, _)| token);
            }
        }
        Ok(plan.result)
    }

    /// Executes a plan, except for enabling authentication.
    async fn add_metadata(
        self,
        mut plan: MetadataPlan,
        splits: SplitPlan,
        deadline: Instant,
    ) -> Result<MetadataPlan, AccountChangeError> {
        for rule in &plan.rules {
            self.restore_rule(rule, deadline).await?;
        }
        // The rules determine which prefixes are directories.
        self.restore_splits(splits, &mut plan.result, deadline)
            .await?;
        for changes in [take(&mut plan.definitions), take(&mut plan.users)] {
            let changes = futures::stream::iter(entries_of(changes));
            let changes = changes.map(|entry| self.add_absent(entry, deadline));
            let changes = changes.buffer_unordered(CHANGES_IN_FLIGHT_MAX);
            changes.try_collect::<()>().await?;
        }
        Ok(plan)
    }

    async fn add_absent(
        &self,
        changes: Vec<Change>,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        if !self.add_if_all_absent(changes.clone(), deadline).await? && changes.len() > 1 {
            for change in changes {
                self.add_if_all_absent(vec![change], deadline).await?;
            }
        }
        Ok(())
    }

    async fn add_if_all_absent(
        &self,
        changes: Vec<Change>,
        deadline: Instant,
    ) -> Result<bool, AccountChangeError> {
        use AccountRefusal::{RoleExists, UserExists};
        let options = ChangeOptions {
            must_exist: Some(false),
            ..ChangeOptions::default()
        };
        let added = self.change_accounts_atomically(changes, options, deadline);
        match added.await {
            // Another request has created the account since the plan, and a restore replaces nothing.
            Err(AccountChangeError::Refused(UserExists | RoleExists)) => Ok(false),
            added => added.map(|()| true),
        }
    }

    fn known_map(&self) -> Result<Arc<ClusterMap>, Error> {
        let missing = || unavailable("the node has no cluster map yet".to_owned());
        self.map().ok_or_else(missing)
    }

    /// Sets a rule and waits until it is in effect.
    async fn restore_rule(
        &self,
        rule: &RuleEntry,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        let prefix = String::from_utf8_lossy(&rule.prefix);
        let failed = |why: &str| format!("cannot set the routing rule for `{prefix}`: {why}");
        let encoded = wire::RuleEntry::from(rule);
        let set = Operation::SetRoute(SetRoute {
            prefix: encoded.prefix.into(),
            kind: encoded.kind,
            segments: encoded.segments,
            version: None,
        });
        let operated = self.operate(set, deadline).await;
        let operated = operated.map_err(|error| unavailable(failed(&error.to_string())))?;
        if !operated.refusal.is_empty() {
            return Err(unavailable(failed(&operated.detail)).into());
        }
        let silent = || unavailable(failed("a group did not respond in time"));
        let mut map = self.known_map()?;
        while map.rules().version() < operated.change {
            let next = self.map_after(map.epoch(), deadline).await;
            map = next.ok_or_else(silent)?;
        }
        match map.pending().rules.refused.as_deref() {
            _ if map.rules().entries().contains(rule) => Ok(()),
            Some(key) if !key.is_empty() => Err(invalid(failed(&format!(
                "the rule would move `{}`, which exists in the cluster or in its history",
                String::from_utf8_lossy(key)
            )))),
            _ => Err(silent().into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::UserSpec;

    use super::*;

    fn user(name: &str, hash: &str, roles: &[&str]) -> UserSpec {
        UserSpec {
            name: name.to_owned(),
            password: Some(hash.to_owned()),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            ..UserSpec::default()
        }
    }

    fn plan(own: &[UserSpec], users: Vec<UserSpec>) -> Result<MetadataPlan, AccountChangeError> {
        let mut accounts = Accounts::default();
        for user in own {
            accounts.apply(Change::SetUser(user.clone())).unwrap();
        }
        let metadata = ClusterMetadata {
            auth_enabled: true,
            users,
            ..ClusterMetadata::default()
        };
        MetadataPlan::new(metadata, &accounts, &Rules::default())
    }

    #[test]
    fn small_changes_share_entries() {
        let mut changes = vec![Change::SetUser(user("ann", "", &[])); 152];
        changes[150] = Change::SetUser(user("bob", &"x".repeat(ENTRY_BYTES_MAX), &[]));
        let entries = entries_of(changes);
        assert_eq!(
            Vec::from_iter(entries.iter().map(Vec::len)),
            [100, 50, 1, 1]
        );
    }

    #[test]
    fn existing_users_are_kept_and_differences_are_reported() {
        let (ann, bob) = (user("ann", "", &[]), user("bob", "plain", &[]));
        let own = [user(ROOT, "new", &[ROOT]), ann.clone()];
        let plan = plan(&own, vec![ann, bob.clone(), user(ROOT, "old", &[ROOT])]).unwrap();
        assert_eq!(plan.users, [Change::SetUser(bob)]);
        assert_eq!(plan.result.kept, ["user `root`"]);
        assert_eq!(plan.result.unusable_passwords, ["bob"]);
        assert!(plan.enables_auth);
    }

    #[test]
    fn metadata_that_cannot_be_applied_is_rejected_in_advance() {
        let root = || user(ROOT, "", &[ROOT]);
        assert!(plan(&[], vec![root()]).is_ok());
        assert!(plan(&[], vec![root(), user("ann", "", &["missing"])]).is_err());
        assert!(plan(&[user(ROOT, "", &[])], vec![root()]).is_err());
    }
}
