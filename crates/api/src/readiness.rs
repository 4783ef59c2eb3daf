//! The readiness check that external load balancers use, and that the appliance uses after an
//! upgrade.

use crate::{Role, Status};

impl Status {
    /// Returns whether this member is the owner, or a standby that could take over immediately.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        let own = members.into_iter().find(|member| member.this);
        self.role == i32::from(Role::Owner)
            || self.role == i32::from(Role::Standby)
                && self.child_sas_ready == self.child_sas_total
                && own.is_some_and(|own| own.fitness == "fit")
    }
}
