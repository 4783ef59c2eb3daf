//! A connection as a value that is cheap to copy.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::policy::config::ConnectionOptions;

/// A connection: one entry of the Peer Authorization Database, which says who may connect, combined
/// with the policy for its Child SAs.
///
/// Every change of the configuration copies all connections into several tables, so copies share their
/// options until one is edited.
#[derive(Clone)]
pub struct Connection(Arc<ConnectionOptions>);

impl Connection {
    /// Returns whether neither connection was edited since one was copied from the other.
    #[must_use]
    pub fn is_copy_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns a copy of the options.
    #[must_use]
    pub fn options(&self) -> ConnectionOptions {
        ConnectionOptions::clone(self)
    }
}

impl From<ConnectionOptions> for Connection {
    fn from(options: ConnectionOptions) -> Self {
        Self(Arc::new(options))
    }
}

impl Deref for Connection {
    type Target = ConnectionOptions;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(&mut self.0)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
