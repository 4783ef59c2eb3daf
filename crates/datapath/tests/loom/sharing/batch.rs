//! A batch that counts how often its cipher has run.

use holdfast_crypto::AeadBurst;
use holdfast_ipsec::SaCipher;
use std::marker::PhantomData;

pub(super) struct Batch<B> {
    pub(super) packets: usize,
    pub(super) runs: usize,
    pub(super) ciphers: Vec<(SaCipher, PhantomData<B>)>,
    pub(super) is_costly: bool,
    pub(super) has_travelled: bool,
}

impl<B> Batch<B> {
    pub(super) fn new() -> Self {
        Self { packets: 0, runs: 0, ciphers: Vec::new(), is_costly: true, has_travelled: false }
    }

    pub(super) fn len(&self) -> usize {
        self.packets
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new();
    }

    pub(super) fn run(&mut self, _: &dyn AeadBurst) {
        self.runs += 1;
    }

    pub(super) fn prefetch(&self) {}
}
