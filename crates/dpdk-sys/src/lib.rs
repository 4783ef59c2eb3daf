//! Raw DPDK bindings, generated from the installed headers.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! The bindings cover only what Holdfast uses. Do *not* use them directly: `holdfast-dpdk-wrap`,
//! their only user, wraps them in safe, owning types.
//!
//! ```text
//!   pkg-config libdpdk ─> flags ─┬─> bindgen(wrapper.h) ─> bindings.rs ─> this crate
//!                                └─> cc(static inline functions) ──────────┘ links librte_*
//! ```
//!
//! Nothing here depends on a particular DPDK release. Structures that differ between releases are
//! opaque, mbuf fields are accessed through the `HOLDFAST_MBUF_*` offsets from the installed
//! headers, and configuration goes through the `holdfast_*` functions in `wrapper.h`. Every
//! function is `unsafe` and has the preconditions given in DPDK's documentation.
//!
//! # Example
//!
//! Read the version of the installed DPDK:
//!
//! ```no_run
//! // SAFETY: `rte_version` has no preconditions.
//! let version = unsafe { holdfast_dpdk_sys::rte_version() };
//! // SAFETY: `rte_version` returns a static, NUL-terminated string.
//! let version = unsafe { std::ffi::CStr::from_ptr(version) };
//! assert!(version.to_string_lossy().contains("DPDK"));
//! ```

#[allow(
    dead_code,
    missing_docs,
    non_camel_case_types,
    non_snake_case,
    non_upper_case_globals,
    unnecessary_transmutes,
    unused_qualifications,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::multiple_unsafe_ops_per_block,
    clippy::undocumented_unsafe_blocks,
    clippy::use_self,
    missing_debug_implementations,
    reason = "generated code follows C's names and bindgen's conventions"
)]
mod bindings {
    include!(concat!(env!("OUT_DIR"), "/bindings.rs"));
}

pub use bindings::*;

// An mbuf takes two cache lines in every release, and these fields are in the first.
const _: () = assert!(size_of::<rte_mbuf>() == 128);
const _: () = assert!(HOLDFAST_MBUF_BUF_ADDR < 64 && HOLDFAST_MBUF_PKT_LEN < 64);
