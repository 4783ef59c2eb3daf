//! Checks the running configuration, for `holdfast config check`, `doctor` and `user list`.

use super::{WITNESS, in_one_line, lock};
use crate::config::shared::Reader;
use crate::config::{Config, now_unix_s};
use crate::daemon::start::addresses_of;
use holdfast_api::{CheckSettings, CheckedSettings, Failure, FailureCode, UserLogin};
use holdfast_cluster::{SettingMap, Settings};
use holdfast_eap::normal_name;
use holdfast_member::user_logins;
use holdfast_plan::{finding_of, shortened};
use std::sync::{Arc, Mutex};

/// The number of findings with one code that a check lists before it summarizes the others.
const CHECKED_PER_CODE_MAX: usize = 100;

/// The running configuration, with all that another thread needs to parse it.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) settings: Arc<Settings>,
    /// The parser, or `None` on a witness.
    pub(super) reader: Option<Arc<Mutex<Reader>>>,
}

impl Running {
    pub(super) fn parse(&self) -> Result<(SettingMap, Arc<Config>), Failure> {
        let on_witness = || {
            Failure::of(FailureCode::ConfigUnavailable, WITNESS, "run the command on a full member")
        };
        // The next revision must not wait for this lock.
        let mut reader = lock(self.reader.as_ref().ok_or_else(on_witness)?).clone();

        let revision = self.settings.generation();
        let settings = match revision {
            0 => reader.document().settings().clone(),
            _ => self.settings.active().clone(),
        };
        let config = reader.config_now(&settings).map_err(|all| {
            let problems = in_one_line(all.iter().map(|it| &*it.what));
            let message = format!("this member cannot use revision {revision}: {problems}");
            Failure::of(FailureCode::ConfigRejected, &message, "see `holdfast status`")
        })?;
        Ok((settings, config))
    }
}

/// Returns the connections that the local users get, or `only` the one with that name.
pub(super) fn logins(config: &Config, only: Option<&str>) -> Vec<UserLogin> {
    let Some(traffic) = &config.traffic else { return Vec::new() };
    let wanted = only.map(normal_name);
    let is_wanted = |name: &str| wanted.as_ref().is_none_or(|it| *it == normal_name(name));
    let users = traffic.users.iter().filter(|(name, _)| is_wanted(name));
    let users = users.map(|(name, account)| (name.clone(), account.clone())).collect();

    let commons: Vec<_> = addresses_of(traffic, config.shard).commons().collect();
    user_logins(&traffic.connections, users, &traffic.groups, &commons, now_unix_s())
}

/// A request to check the running configuration.
#[derive(Debug)]
pub struct RunningCheck {
    pub(super) request: CheckSettings,
    pub(super) running: Running,
}

impl RunningCheck {
    pub(super) fn run(&self) -> Result<CheckedSettings, Failure> {
        let revision = self.running.settings.generation();
        let (_, config) = self.running.parse()?;

        let mut checked = CheckedSettings { revision, ..CheckedSettings::default() };
        if self.request.logins {
            let only = Some(self.request.user.as_str()).filter(|it| !it.is_empty());
            checked.logins = logins(&config, only);
        } else {
            let findings = config.warnings.iter().filter_map(finding_of).collect();
            checked.findings = shortened(findings, CHECKED_PER_CODE_MAX);
        }
        Ok(checked)
    }
}
