//! Gives the stand-in for `rustls-native-certs` a crate of its own, which a copy's manifest can rename.

pub use lictor_machine::stand_ins::rustls_native_certs::*;
