//! The consequences of a configuration change, and the rule that says which need consent. The
//! findings of `holdfast config check` have codes of their own, which docs/codes.md also lists.

use crate::{ChangeSettings, Consent, Failure, FailureCode, Finding, SettingsPlan, Severity};
use std::collections::BTreeSet;

/// The maximum number of subjects that one finding lists. Further subjects are only counted.
pub const SUBJECTS_MAX: usize = 200;

/// Declares an enumeration of finding codes, whose doc comments become the reference page.
#[doc(hidden)]
#[macro_export]
macro_rules! finding_codes {
    ($(#[$meta:meta])* $codes:ident { $($(#[doc = $description:literal])+ $variant:ident = $name:literal;)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum $codes {
            $($(#[doc = $description])+ $variant,)*
        }

        impl $codes {
            /// Every code of this release.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the code as it appears in JSON and after `--accept`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the explanation for the reference page.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => concat!($($description),+).trim_ascii_start(),)* }
            }
        }
    };
}

finding_codes! {
    /// A consequence of a configuration change. A released code never changes its meaning.
    FindingCode {
        /// Users or partners get another connection at their next login.
        LoginMoves = "login_moves";
        /// Users or partners who can log in today are refused at their next login.
        LoginLost = "login_lost";
        /// Users or partners get more access, because a restriction no longer applies to them, or
        /// because a default that means all services, CAs or targets covers more.
        AccessWidened = "access_widened";
        /// A connection takes addresses that belong to another connection.
        AddressesTaken = "addresses_taken";
        /// Addresses that a connection gives up go to another connection. This is a hazard if that
        /// connection belongs to another partner.
        AddressesMove = "addresses_move";
        /// Addresses of the inside network go to a tunnel instead.
        InsideAddressesTaken = "inside_addresses_taken";
        /// Peers are told to use a private server or a service that they can no longer reach. This is a
        /// hazard if a partner's network takes the address of their DNS server.
        ServerUnreachable = "server_unreachable";
        /// Targets leave the default service, because a named service lists them.
        DefaultServiceChanged = "default_service_changed";
        /// A named service takes the last targets out of the default service.
        DefaultServiceEmptied = "default_service_emptied";
        /// A drain takes the last healthy target out of a service.
        ServiceEmptied = "service_emptied";
        /// Clients outside any tunnel reach a service. Access rules do not apply to them.
        DirectAccess = "direct_access";
        /// Clients outside any tunnel no longer reach a service, or some of its addresses or ports.
        DirectAccessLost = "direct_access_lost";
        /// A service's `direct_from` has addresses of a pool or a remote network, from which no clear
        /// packet is admitted.
        DirectOverlap = "direct_overlap";
        /// A pool or a remote network takes addresses from which a service has admitted direct clients.
        DirectClientsDisplaced = "direct_clients_displaced";
        /// A service's `direct_from` has addresses of a remote network that is wider than a /8, of a BGP
        /// filter or of a connection in transport mode. They are admitted whenever no peer uses them.
        DirectSourcesAmbiguous = "direct_sources_ambiguous";
        /// A removed user, or a replaced password or key, works again.
        CredentialRevived = "credential_revived";
        /// A file or a replaced entry omits an option which restricted access.
        RestrictionOmitted = "restriction_omitted";
        /// A user does not get the connection that the command names.
        WrongConnection = "wrong_connection";
        /// A user is put into a group that nothing uses.
        GroupUnused = "group_unused";
        /// A file from `holdfast config show` undoes changes that were made after it was written.
        FileOutdated = "file_outdated";
        /// A file without a revision line deletes entries that a command or the API has created.
        EntriesDeleted = "entries_deleted";
        /// A file deletes all local users.
        UsersDeleted = "users_deleted";
        /// `holdfast connection add` gives an existing partner's connection to another partner.
        PartnerReplaced = "partner_replaced";
        /// A further tunnel to a partner lacks the access rules of that partner's other tunnel.
        TunnelUnrestricted = "tunnel_unrestricted";
        /// The gateway keeps its address or a newer certificate instead of the requested one.
        PresentKept = "present_kept";
        /// A new password can be guessed.
        PasswordWeak = "password_weak";
        /// A new pre-shared key is short enough to be guessed.
        PskShort = "psk_short";
        /// Some VPN clients cannot log in with a new user's name.
        UserNameUnusable = "user_name_unusable";
        /// Devices need a new profile after the change.
        ProfilesOutdated = "profiles_outdated";
        /// The change does not fit on the owner's disk, and is refused whatever the consent.
        DiskFull = "disk_full";
    }
}

impl Finding {
    /// Creates a certain finding without subjects.
    #[must_use]
    pub fn new(code: FindingCode, severity: Severity, what: String, remedy: &str) -> Self {
        let (code, remedy) = (code.name().to_owned(), remedy.to_owned());
        Self { code, severity: severity.into(), what, remedy, ..Self::default() }
    }

    /// Adds subjects, and counts those beyond [`SUBJECTS_MAX`].
    #[must_use]
    pub fn about(mut self, subjects: impl IntoIterator<Item = String>) -> Self {
        let mut subjects = subjects.into_iter();
        let room = SUBJECTS_MAX.saturating_sub(self.subjects.len());

        self.subjects.extend(subjects.by_ref().take(room));
        self.more_subjects += subjects.count() as u64;
        self
    }

    /// Returns whether a change needs consent for this finding.
    #[must_use]
    pub const fn is_hazard(&self) -> bool {
        self.severity >= Severity::Hazard as i32
    }
}

impl Consent {
    /// Creates the consent to the hazards with these codes.
    #[must_use]
    pub const fn to(accept: Vec<String>) -> Self {
        Self { strict: true, accept }
    }

    /// Returns whether a change with this finding is refused.
    #[must_use]
    pub fn refuses(&self, finding: &Finding) -> bool {
        finding.is_hazard() && !self.accept.contains(&finding.code)
    }

    /// Returns the refusal of a change whose plan has a hazard without consent.
    #[must_use]
    pub fn refusal(&self, plan: &SettingsPlan) -> Option<Failure> {
        let first = plan.findings.iter().find(|it| self.refuses(it))?;
        let message = format!("nothing has changed: {}", first.what);
        let fix = format!("correct the change, or repeat it with --accept {}", plan.hazard_codes());

        // The lists of a large plan would take the controller too long to encode.
        let summary = SettingsPlan {
            revision: plan.revision,
            base_revision: plan.base_revision,
            findings: plan.findings.clone(),
            is_judged: true,
            ..SettingsPlan::default()
        };
        let failure = Failure::of(FailureCode::ConsentNeeded, &message, &fix);
        Some(Failure { plan: Some(Box::new(summary)), ..failure })
    }
}

impl SettingsPlan {
    /// Returns the codes of the hazards, separated by commas.
    #[must_use]
    pub fn hazard_codes(&self) -> String {
        let hazards = self.findings.iter().filter(|it| it.is_hazard());
        let codes: BTreeSet<_> = hazards.map(|it| it.code.as_str()).collect();
        Vec::from_iter(codes).join(",")
    }
}

impl ChangeSettings {
    /// Returns whether the request changes nothing on a member of this release.
    #[must_use]
    pub const fn is_dry_run(&self) -> bool {
        self.plan && !self.applies_plan
    }

    /// Returns whether the settings replace whole sections, and not only the entries that they name.
    #[must_use]
    pub fn replaces_sections(&self) -> bool {
        self.whole || self.intent.as_ref().is_some_and(|it| !it.sections.is_empty())
    }
}
