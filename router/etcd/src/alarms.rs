//! The `Alarm` call. It reports the alarms that operators have raised, and `NOSPACE` while this node's disk is full.

use caucus_access::{AccountChangeError, AuthAction};
use caucus_accounts::{ALARMS_MAX, Alarm, AlarmKind, ClusterPrivilege};
use caucus_etcd_wire::etcdserverpb::alarm_request::AlarmAction;
use caucus_etcd_wire::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use tokio::time::Instant;
use tonic::Status;

use super::EtcdServices;
use super::reply::refused;

/// Returns the permission that a request needs.
pub(super) fn permission(request: &AlarmRequest) -> AuthAction<'static> {
    match request.action() {
        // A deactivation requires more if it finds its alarm.
        AlarmAction::Get | AlarmAction::Deactivate => AuthAction::SignedIn,
        AlarmAction::Activate => AuthAction::ClusterPrivilege(ClusterPrivilege::Admin),
    }
}

impl EtcdServices {
    /// Lists, raises or clears alarms. The response has the alarms that were found, raised or cleared.
    pub(super) async fn respond_to_alarm(
        &self,
        request: AlarmRequest,
        deadline: Instant,
    ) -> Result<AlarmResponse, Status> {
        let alarm = Alarm {
            member: request.member_id,
            kind: request.alarm,
        };
        let has_no_kind = request.alarm == i32::from(AlarmType::None);
        let alarms = match AlarmAction::try_from(request.action) {
            // As in etcd, a listing ignores the member.
            Ok(AlarmAction::Get) => {
                let refreshed = self.accessor.enforced_accounts(deadline).await;
                refreshed.map_err(refused)?;
                let mut alarms = self.active_alarms();
                alarms.retain(|active| has_no_kind || active.kind == alarm.kind);
                alarms
            }
            Ok(AlarmAction::Activate) if has_no_kind => Vec::new(),
            Ok(AlarmAction::Activate) => {
                if AlarmKind::try_from(alarm.kind).is_err() {
                    let why = format!("caucus: unknown alarm type {}", alarm.kind);
                    return Err(Status::invalid_argument(why));
                }
                let activated = self.accessor.activate_alarm(alarm, deadline).await;
                activated.map_err(not_changed)?;
                vec![alarm]
            }
            Ok(AlarmAction::Deactivate) => {
                let was_active = self.accessor.deactivate_alarm(alarm, deadline).await;
                Vec::from_iter(was_active.map_err(not_changed)?.then_some(alarm))
            }
            Err(_) => Vec::new(),
        };
        let alarms = alarms.into_iter().map(|alarm| AlarmMember {
            member_id: alarm.member,
            alarm: alarm.kind,
        });
        Ok(AlarmResponse {
            header: Some(self.header(self.seen().await.0)),
            alarms: alarms.collect(),
        })
    }

    /// Returns the raised alarms, and `NOSPACE` for this node if its disk is full. That alarm clears with its cause.
    pub(super) fn active_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.accessor.alarms();
        let full_disk = Alarm {
            member: u64::from(self.node.node().0),
            kind: AlarmKind::NoSpace.into(),
        };
        if self.node.database().is_full && !alarms.contains(&full_disk) {
            alarms.push(full_disk);
        }
        alarms
    }

    /// Whether an operator has raised an alarm of this kind.
    pub(super) fn is_raised(&self, kind: AlarmKind) -> bool {
        let alarms = self.accessor.alarms();
        alarms.iter().any(|alarm| alarm.kind() == kind)
    }
}

fn not_changed(error: AccountChangeError) -> Status {
    match error {
        AccountChangeError::Failed(error) => refused(error),
        // The limit is the only reason for which the accounts refuse an alarm.
        AccountChangeError::Refused(_) => {
            Status::resource_exhausted(format!("caucus: at most {ALARMS_MAX} alarms can be active"))
        }
        AccountChangeError::Other(_, why) => Status::failed_precondition(format!("caucus: {why}")),
    }
}
