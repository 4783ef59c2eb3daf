//! The readiness of a cluster member, according to its status.

use crate::{Role, Status};

impl Status {
    /// Returns whether this member is the owner, or a standby that could take over immediately.
    /// External load balancers use this check.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        let own = members.into_iter().find(|member| member.this);
        // An earlier release does not say whether the member is a successor.
        let is_fit = |own: &crate::MemberInfo| {
            self.child_sas_ready == self.child_sas_total && own.is_healthy()
        };
        self.role == i32::from(Role::Owner)
            || self.role == i32::from(Role::Standby)
                && own.is_some_and(|own| own.successor.unwrap_or_else(|| is_fit(own)))
    }
}
