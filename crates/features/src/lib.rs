//! An empty package that unifies Cargo features across the workspace.
//!
//! Cargo rebuilds a crate for each set of enabled features, and that set depends on which packages
//! are built together. Testing one crate alone would therefore rebuild most of the others. Select
//! this package together with that crate (`-p holdfast-member -p holdfast-features`) to enable the
//! same features as a build of the whole workspace. The package has no tests, so it adds nothing to
//! build. No binary depends on it, so installed binaries have only their own features.
