//! Typed access to the endpoints of the HTTP API, one module for each group.

/// Declares the handle type for a group of endpoints. Also declares the [`Client`](crate::Client) method that returns
/// the handle.
macro_rules! group {
    ($(#[$doc:meta])* $name:ident, $method:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub struct $name<'a>(&'a crate::client::Client);

        impl crate::client::Client {
            #[doc = concat!("Returns the [`", stringify!($name), "`] endpoints.")]
            #[must_use]
            pub const fn $method(&self) -> $name<'_> {
                $name(self)
            }
        }
    };
}

pub mod acl;
pub mod agent;
pub mod catalog;
pub mod enrollment;
pub mod event;
pub mod health;
pub mod history;
pub mod kv;
pub mod operator;
pub mod session;
pub mod txn;
