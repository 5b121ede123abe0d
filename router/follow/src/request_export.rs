//! A primary's side of the transfer of idempotency records.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::{RequestCursor, RequestPage};
use caucus_api::standby::PrimaryRequests;
use caucus_api::{ReplyBody, RequestBody};
use prost::Message as _;

use crate::error::refused;
use crate::follower::deadline;
use crate::ingester::owning_groups;
use crate::{FollowError, Follower};

impl Follower {
    /// Describes this cluster's idempotency records. `seal_key` is the key of its recorded responses.
    pub async fn requests(&self, seal_key: Bytes) -> Result<PrimaryRequests, FollowError> {
        let map = self.current_map().await?;
        let known = self.current_accounts().await?;
        // An emptied group still lists its moved records, which can lie behind the standby's cursor in their new group.
        let serving = map.groups().iter().filter(|group| group.state.can_serve());
        let groups = BTreeSet::from_iter(serving.map(|group| group.id).chain(owning_groups(&map)));
        let groups = groups.into_iter().map(|group| group.0).collect();
        Ok(PrimaryRequests {
            groups,
            vnodes: map.ring().vnodes(),
            rules: map.rules().entries().iter().map(Into::into).collect(),
            identity: Some(known.accounts().request_identity(seal_key)),
        })
    }

    /// Returns the page at an encoded [`RequestCursor`].
    pub async fn request_page(&self, cursor: Bytes) -> Result<RequestPage, FollowError> {
        let map = self.current_map().await?;
        let is_known =
            |cursor: &RequestCursor| map.groups().iter().any(|group| group.id.0 == cursor.group);
        let cursor = RequestCursor::decode(cursor).ok().filter(is_known);
        let Some(cursor) = cursor else {
            return refused("the cursor names no group of this cluster");
        };
        let (group, body) = (cursor.group, RequestBody::ListRequests(cursor));
        let reply = self.router.call_group(group, &body, deadline()).await;
        let why = match reply.map(|reply| reply.body) {
            Ok(Some(ReplyBody::RequestPage(page))) => return Ok(*page),
            Ok(_) => "unexpected response".to_owned(),
            Err(failure) => failure.to_string(),
        };
        Err(FollowError::Unavailable(format!("group {group}: {why}")))
    }
}
