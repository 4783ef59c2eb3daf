//! Cipher sharing: a worker that falls behind lets workers with spare time encrypt and decrypt for
//! it, so that one tunnel can use many cores.
//!
//! ```text
//!   home worker:  number, or check for replay --> batch --> lane --oldest first--> send, or accept
//!                                                            | ^
//!   any worker of the group, the home worker too:     take, run the cipher, return
//! ```
//!
//! Everything that the invariants depend on stays with the SA's *home* worker: the sequence
//! numbers, the anti-replay window, the gate, the lease check and the order of the packets. A
//! *helper* sees only buffers and keys.
//!
//! Batches are taken, not assigned, so a helper that sleeps or has its own traffic delays nothing.
//! Only a helper that stops in the middle of a batch does, and the home worker then gives that batch
//! up. Its sequence numbers are never used again.
//!
//! `group` holds what the workers share, `lane` keeps the order, `batch` runs the cipher, `demand`
//! decides when to share, and `nodes` connects all this to the packet path.
//!
//! While batches are out, a peer can exceed its inbound burst limit by about 800 packets, and
//! adding or removing an SA briefly pauses reception on the home worker.

mod batch;
mod demand;
mod group;
mod lane;
mod nodes;

pub use group::{CipherGroup, CipherJob};
pub(crate) use nodes::Sharing;
