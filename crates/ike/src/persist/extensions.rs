//! Optional fields at the end of an IKE SA record. Each field has its own tag, so that adding a
//! field does not need a new format version. Tags are never reused.

use std::sync::Arc;

use crate::addressing::nat_rebinding::Candidate;
use crate::codec::Malformed;
use crate::failover::stale_records::{MessageIdState, Recovery};
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::sa::IkeSa;
use crate::sa::accounting::AccountingSession;
use crate::sa::half_open::Fingerprint;

/// The tag of the optional IKE SA record field that stores the progress of the search for the
/// peer's expected Message ID.
const SEARCH: u16 = 1;
/// The tag of the optional IKE SA record field that stores the peer's pool addresses.
const LEASE: u16 = 2;
/// The tag of the optional IKE SA record field that marks MOBIKE as negotiated. The field has no
/// data.
const MOBIKE: u16 = 3;
/// The tag of the optional IKE SA record field that stores the session of a RADIUS-authenticated
/// user.
const ACCOUNT: u16 = 4;
/// The tag of the optional IKE SA record field that stores our address, if that is not the first
/// cluster VIP.
const OWN_ADDRESS: u16 = 5;
/// The tag of the optional IKE SA record field that stores how the peer authenticated. Logins under
/// early releases lack the field.
const LOGIN: u16 = 6;
/// The tag of the optional IKE SA record field that follows [`LOGIN`] and stores the peer's address
/// at its login, its RADIUS groups and whether its certificate has expired. Logins under early
/// releases lack the field.
const ADMISSION: u16 = 7;
/// The tag of the optional IKE SA record field that stores the fingerprint of the PPK in its keys.
const PPK: u16 = 8;
/// The tag of the optional IKE SA record field that stores an announced move until its path is tested.
const MOVE: u16 = 9;
/// The tag of the optional IKE SA record field that stores the fingerprint of the peer's device.
const DEVICE: u16 = 10;
/// The tag of the optional IKE SA record field that stores the plan behind an outstanding request that
/// adapts a Child SA to a changed connection.
const REPLACEMENT: u16 = 11;

impl RecordWriter {
    pub(crate) fn extras(&mut self, sa: &IkeSa) {
        self.writer.u8(match sa.recovery.state() {
            MessageIdState::Known => 0,
            MessageIdState::Unknown => 1,
            MessageIdState::Recovered => 2,
        });
        if sa.recovery.must_be_recorded() {
            self.writer.u16(SEARCH);
            sa.recovery.write(self);
        }
        if !sa.lease.is_empty() {
            self.writer.u16(LEASE).u8(u8::try_from(sa.lease.len()).unwrap_or(u8::MAX));
            sa.lease.iter().for_each(|address| self.host(*address));
        }
        if sa.mobike {
            self.writer.u16(MOBIKE);
        }
        if let Some(account) = &sa.account {
            self.writer.u16(ACCOUNT);
            account.write(self);
        }
        if let Some(own) = sa.path.local {
            self.writer.u16(OWN_ADDRESS);
            self.host(own);
        }
        if let Some(login) = &sa.authenticated.login {
            self.writer.u16(LOGIN);
            self.login(login);
            if let Some(from) = login.from {
                self.writer.u16(ADMISSION);
                self.admission(from, login);
            }
        }
        if let Some(fingerprint) = &sa.authenticated.ppk_fingerprint {
            self.writer.u16(PPK);
            self.bytes(fingerprint.as_bytes());
        }
        if let Some(candidate) = &sa.candidate {
            candidate.write(MOVE, self);
        }
        if let Some(device) = sa.device {
            self.writer.u16(DEVICE).bytes(&device.0);
        }
        if let Some(plan) = sa.requested_replacement() {
            self.writer.u16(REPLACEMENT);
            plan.write(self);
        }
        self.writer.u16(0);
    }
}

impl RecordReader<'_> {
    pub(crate) fn extras(&mut self, sa: &mut IkeSa) -> Read<()> {
        sa.recovery = Recovery::new(match self.cursor.u8()? {
            0 => MessageIdState::Known,
            1 => MessageIdState::Unknown,
            2 => MessageIdState::Recovered,
            _ => return Err(Malformed::Value),
        });
        loop {
            match self.cursor.u16()? {
                0 => return Ok(()),
                SEARCH => sa.recovery.read(self)?,
                LEASE => {
                    let count = self.cursor.u8()?;
                    sa.lease = (0..count).map(|_| self.host()).collect::<Read<_>>()?;
                }
                MOBIKE => sa.mobike = true,
                MOVE => sa.candidate = Some(Candidate::read(self)?),
                DEVICE => sa.device = Some(Fingerprint(self.cursor.array()?)),
                REPLACEMENT => sa.read_replacement(self)?,
                OWN_ADDRESS => sa.path.local = Some(self.host()?),
                LOGIN => {
                    sa.authenticated.login = Some(self.login()?.into());
                    sa.authenticated.restore_domain();
                }
                ADMISSION => {
                    let login = sa.authenticated.login.as_mut().ok_or(Malformed::Value)?;
                    self.admission(Arc::make_mut(login))?;
                }
                PPK => sa.authenticated.ppk_fingerprint = Some(self.bytes()?.into()),
                ACCOUNT => sa.account = Some(Box::new(AccountingSession::read(self)?)),
                _ => return Err(Malformed::Value),
            }
        }
    }
}
