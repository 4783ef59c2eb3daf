//! Public-key operations, packaged as jobs that another thread can run.
//!
//! ```text
//!   request --> needs a result --> FairQueue --poll_job--> Job::run --job_done--> handled again
//! ```
//!
//! A job is a pure function of its inputs. A half-open IKE SA has at most one job at a time, and
//! ignores retransmissions until the result arrives. Nothing is sent or recorded before that, so a
//! job can be lost without harm. IKE_AUTH is handled again from its start, under the configuration
//! that is then in force: a result counts only for the same request and the same CAs or
//! certificate.

use std::sync::Arc;

use holdfast_crypto::{Group, Kem, PrivateKey, Random, SecretBytes};
use holdfast_pki::{AuthData, CertificatePath, Credential, Hashes, Name, Presented, Trust};

use crate::codec::PayloadType;
use crate::exchanges::responder::Responder;
use crate::overload::rekey_job::RekeyWork;
use crate::sa::half_open::Request;
use crate::{Datagram, IkeSpi, Refusal};

/// The estimated CPU cost of a signature, and of checking one certificate, in the unit of
/// [`cost_of`].
const SIGNATURE_COST: u32 = 10;

/// Returns the estimated CPU cost of a key exchange. One unit is about 100 µs.
pub(crate) const fn cost_of(group: Group) -> u32 {
    match group {
        Group::Curve25519 => 1,
        Group::Ecp256 | Group::Modp1024 => 3,
        Group::Ecp384 | Group::Modp2048 => 12,
        Group::Ecp521 | Group::Modp3072 => 25,
        Group::Modp4096 => 50,
    }
}

/// A public-key operation with all its inputs. See [`Ike::offload_jobs`](crate::Ike::offload_jobs).
#[derive(Debug)]
pub struct Job {
    pub(crate) ike: IkeSpi,
    /// If we initiated the IKE SA, the number that links this public-key operation to the peer's
    /// response that waits for its result; see [`crate::exchanges::initiate_jobs`].
    pub(crate) ticket: Option<u64>,
    pub(crate) work: Box<Work>,
}

/// The result of a public-key operation ([`Job`]), for [`Ike::job_done`](crate::Ike::job_done).
#[derive(Debug)]
pub struct JobResult {
    pub(crate) ike: IkeSpi,
    pub(crate) ticket: Option<u64>,
    pub(crate) output: Box<Output>,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// The Diffie-Hellman computation of IKE_SA_INIT.
    Agree { private: Arc<PrivateKey>, public: Vec<u8> },
    /// The key encapsulation for the additional key exchange of IKE_INTERMEDIATE.
    Encapsulate { kem: Kem, public: Vec<u8>, random: Random },
    /// A public-key job that checks an IKE peer's certificate path, revocation status and
    /// signature.
    Verify {
        trust: Arc<Trust>,
        unix_s: u64,
        certificates: Vec<Vec<u8>>,
        name: Option<Name>,
        auth: AuthData,
        signed: Vec<u8>,
        p: SecretBytes,
    },
    /// The computation of the signature for the gateway's AUTH payload.
    Sign { credential: Arc<Credential>, hashes: Hashes, signed: Vec<u8> },
    /// The Diffie-Hellman computation of CREATE_CHILD_SA.
    Rekey(RekeyWork),
}

/// Our KE payload's data and the shared secret; `None` if the peer's public value is invalid.
pub(crate) type Exchanged = Option<(Vec<u8>, SecretBytes)>;

#[derive(Debug)]
pub(crate) enum Output {
    Agreed(Exchanged),
    Encapsulated(Exchanged),
    Verified(Checked),
    Signed(Signature),
    Rekey(RekeyWork),
}

/// The result of checking a peer's certificate and signature, and the inputs that it is valid for.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    pub(crate) trust: Arc<Trust>,
    /// The peer's key SK_p, which changes if its PPK is reconfigured during the login.
    pub(crate) p: SecretBytes,
    pub(crate) verdict: Result<CertificatePath, Refusal>,
}

/// The signature for our AUTH payload, and the inputs that it is valid for.
#[derive(Debug)]
pub(crate) struct Signature {
    pub(crate) credential: Arc<Credential>,
    pub(crate) signed: Vec<u8>,
    pub(crate) auth: Option<AuthData>,
}

/// The request of a half-open IKE SA that waits for a public-key operation, and the cached results
/// of such operations.
#[derive(Debug, Default)]
pub(crate) struct Computed {
    /// The IKE handshake request that waits for a public-key operation to finish.
    pub(crate) waiting: Option<Request>,
    /// The plaintext of the IKE_AUTH request for which the cached certificate checks and signature
    /// were computed.
    request: Option<(PayloadType, Vec<u8>)>,
    pub(crate) verdicts: Vec<Checked>,
    pub(crate) signature: Option<Signature>,
}

impl Computed {
    /// Discards the cached results of public-key operations unless they were computed for exactly
    /// this IKE_AUTH request.
    pub(crate) fn retain_for(&mut self, request: &Request) {
        let is_same = |(first, content): &(PayloadType, Vec<u8>)| {
            *first == request.first && *content == request.content
        };
        if !self.request.as_ref().is_some_and(is_same) {
            *self = Self::default();
        }
    }
}

impl Work {
    pub(crate) fn cost(&self) -> u32 {
        match self {
            Self::Agree { private, .. } => cost_of(private.group()),
            Self::Encapsulate { .. } => 1,
            Self::Verify { certificates, .. } => {
                let count = u8::try_from(certificates.len()).unwrap_or(u8::MAX);
                SIGNATURE_COST * (1 + u32::from(count))
            }
            Self::Sign { .. } => SIGNATURE_COST,
            Self::Rekey(work) => work.cost(),
        }
    }
}

impl Job {
    /// Returns the estimated processor time that [`Self::run`] takes for this public-key operation,
    /// in microseconds.
    #[must_use]
    pub fn cost_us(&self) -> u64 {
        100 * u64::from(self.work.cost())
    }

    /// Performs the public-key operation, which can take many milliseconds.
    #[must_use]
    pub fn run(self) -> JobResult {
        let output = match *self.work {
            Work::Agree { private, public } => {
                let shared = private.agree(&public).ok();
                Output::Agreed(shared.map(|shared| (private.public_bytes(), shared)))
            }
            Work::Encapsulate { kem, public, mut random } => {
                Output::Encapsulated(kem.encapsulate(&public, &mut random).ok())
            }
            Work::Verify { trust, unix_s, certificates, name, auth, signed, p } => {
                let certificates: Vec<&[u8]> = certificates.iter().map(Vec::as_slice).collect();
                let verdict = name.ok_or(Refusal::CertificateIdentity).and_then(|name| {
                    let presented = Presented {
                        certificates: &certificates,
                        name: &name,
                        method: auth.method,
                        data: &auth.data,
                        signed_bytes: &signed,
                    };
                    trust.verify_peer(unix_s, &presented).map_err(Refusal::from)
                });
                Output::Verified(Checked { trust, p, verdict })
            }
            Work::Sign { credential, hashes, signed } => {
                let auth = credential.sign(hashes, &signed).ok();
                Output::Signed(Signature { credential, signed, auth })
            }
            Work::Rekey(work) => Output::Rekey(work.run()),
        };
        JobResult { ike: self.ike, ticket: self.ticket, output: Box::new(output) }
    }
}

impl JobResult {
    /// Returns whether the result continues an exchange on an established IKE SA, instead of a login.
    #[must_use]
    pub fn is_for_rekey(&self) -> bool {
        matches!(*self.output, Output::Rekey(_))
    }

    /// Returns the datagram of the rekey that waits for the result, unless the rekey is ours to begin.
    #[must_use]
    pub fn datagram(&self) -> Option<&Datagram> {
        if let Output::Rekey(work) = &*self.output { work.datagram() } else { None }
    }
}

impl Responder {
    /// Queues a public-key operation for a half-open IKE SA, and keeps the peer's request until the
    /// result arrives.
    pub(crate) fn start_job(&mut self, request: Request, work: Box<Work>) {
        let spi = IkeSpi(request.header.spi_r);
        let Some(half_open) = self.half_open.get_mut(spi) else { return };
        half_open.computed.request = Some((request.first, request.content.clone()));
        half_open.computed.waiting = Some(request);
        self.half_open.queue_job(spi, work);
    }
}
