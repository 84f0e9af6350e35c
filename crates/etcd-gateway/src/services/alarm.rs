//! The `Alarm` method.
//!
//! With `etcd.strict`, alarms are raised through the log and last until they are disarmed. Otherwise they only reflect
//! the storage of this node, and clear with their cause.

use etcd_wire::messages::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use kv_state::access::Need;
use kv_types::{AccessChange, AlarmKind, ClusterAlarm, calls};

use crate::{
    caller::Caller,
    errors::{self, GrpcResult},
};

impl Caller {
    pub(crate) async fn alarms(&self, request: AlarmRequest) -> GrpcResult<AlarmResponse> {
        self.authorize(Need::Something)?;
        let (Ok(action), Ok(kind)) =
            (AlarmAction::try_from(request.action), AlarmType::try_from(request.alarm))
        else {
            return Err(errors::invalid("unknown alarm action or type"));
        };
        let kind = match kind {
            AlarmType::None => None,
            AlarmType::NoSpace => Some(AlarmKind::NoSpace),
            AlarmType::Corrupt => Some(AlarmKind::Corrupt),
        };
        let named = kind.map(|kind| ClusterAlarm { member: request.member_id, kind });
        let is_latched = self.view().settings().policies().latches_alarms;
        if is_latched {
            if action != AlarmAction::Get {
                self.authorize(Need::Admin)?;
            }
            self.refresh().await?;
        }
        let alarms: Vec<_> = match (action, named) {
            // In either mode, since the cluster may have run in the other one.
            (AlarmAction::Deactivate, Some(alarm)) if self.service().is_raised(alarm) => {
                vec![self.set_alarm(alarm, false).await?]
            }
            _ if !is_latched => self.service().alarms().await.into_iter().collect(),
            (AlarmAction::Activate, Some(alarm)) => vec![self.set_alarm(alarm, true).await?],
            (AlarmAction::Get, _) => {
                let all = self.service().alarms().await.into_iter();
                all.filter(|alarm| kind.is_none_or(|kind| kind == alarm.kind)).collect()
            }
            (AlarmAction::Activate | AlarmAction::Deactivate, _) => Vec::new(),
        };
        Ok(AlarmResponse {
            header: self.current_header(),
            alarms: alarms.into_iter().map(member).collect(),
        })
    }

    async fn set_alarm(&self, alarm: ClusterAlarm, is_active: bool) -> GrpcResult<ClusterAlarm> {
        self.call(calls::change_access(AccessChange::SetAlarm { alarm, is_active })).await?;
        Ok(alarm)
    }
}

fn member(alarm: ClusterAlarm) -> AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::NoSpace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: alarm.member, alarm: kind.into() }
}
