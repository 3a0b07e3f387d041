//! The rarely used details of a service (weights and tagged addresses), and the binary encoding of services.
//!
//! Version 1 of the encoding has no fields for the details. To stay compatible, the encoding extends the boolean
//! `enable_tag_override` into an enum with four variants: `false`, `true`, `false` with details, and `true` with
//! details. A service without details is therefore encoded exactly as in version 1.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::agent::ServiceDefinition;
use super::catalog::Service;

/// The weights of a service instance in DNS SRV records. The instance's health determines which weight applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    /// The weight while all checks pass.
    pub passing: i64,
    /// The weight while a check has the status `warning`.
    pub warning: i64,
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

/// An additional address at which a service is reachable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAddress {
    /// The IP address or host name.
    pub address: String,
    /// The port.
    pub port: i64,
}

/// The rarely used fields of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDetails {
    /// The weights for DNS responses.
    pub weights: Weights,
    /// Additional addresses, keyed by type (`lan`, `wan`).
    pub tagged_addresses: BTreeMap<String, ServiceAddress>,
}

impl Service {
    /// Returns a hash of the service's contents, which changes whenever the service changes.
    #[must_use]
    pub fn content_hash(&self) -> String {
        let hash = uuid::Uuid::new_v5(&uuid::Uuid::NAMESPACE_OID, &lictor_base::codec::encode(self));
        format!("{:016x}", hash.as_u64_pair().0)
    }
}

impl ServiceDetails {
    /// Creates the details of a service. Returns `None` if all values are the defaults.
    #[must_use]
    pub fn of(weights: Weights, tagged_addresses: BTreeMap<String, ServiceAddress>) -> Option<Box<Self>> {
        let details = Self { weights, tagged_addresses };
        (details != Self::default()).then(|| Box::new(details))
    }
}

/// A service's `enable_tag_override` flag and its optional details `D`, encoded as one value. Format version 1 stored a
/// plain `bool` here, so `Off` and `On` encode exactly like `false` and `true`.
#[derive(Serialize, Deserialize)]
enum Flag<D> {
    Off,
    On,
    OffWith(D),
    OnWith(D),
}

impl<'a> Flag<&'a ServiceDetails> {
    fn of(is_on: bool, details: Option<&'a ServiceDetails>) -> Self {
        match (is_on, details) {
            (false, None) => Self::Off,
            (true, None) => Self::On,
            (false, Some(details)) => Self::OffWith(details),
            (true, Some(details)) => Self::OnWith(details),
        }
    }
}

impl Flag<Box<ServiceDetails>> {
    fn parts(self) -> (bool, Option<Box<ServiceDetails>>) {
        match self {
            Self::Off => (false, None),
            Self::On => (true, None),
            Self::OffWith(details) => (false, Some(details)),
            Self::OnWith(details) => (true, Some(details)),
        }
    }
}

/// Implements `Serialize` and `Deserialize` for a type, encoding the given fields in order.
macro_rules! encoded {
    ($type:ident { $($before:ident),+ } flag { $($after:ident),+ }) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let flag = Flag::of(self.enable_tag_override, self.details.as_deref());
                ($(&self.$before,)+ flag, $(&self.$after,)+).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let ($($before,)+ flag, $($after,)+) = Deserialize::deserialize(deserializer)?;
                let (enable_tag_override, details) = Flag::parts(flag);
                Ok(Self { $($before,)+ enable_tag_override, $($after,)+ details })
            }
        }
    };
}

encoded!(Service { node, id, name, tags, address, port } flag { meta, create_index, modify_index });
encoded!(ServiceDefinition { id, name, tags, address, port } flag { meta, checks, token });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Index;
    use crate::peers::wire;

    #[test]
    fn service_without_details_is_encoded_as_in_version_1() {
        let service = Service {
            node: "n".to_owned(),
            id: "web-1".to_owned(),
            name: "web".to_owned(),
            tags: Some(vec!["a".to_owned()]),
            port: 80,
            enable_tag_override: true,
            modify_index: Index(7),
            ..Service::default()
        };
        let first =
            ("n", "web-1", "web", Some(vec!["a"]), "", 80_i64, true, BTreeMap::<String, String>::new(), 0_u64, 7_u64);
        assert_eq!(wire::encode(&service), wire::encode(&first));
        let wan = ServiceAddress { address: "1.2.3.4".to_owned(), port: 8080 };
        let details = ServiceDetails::of(Weights { passing: 5, warning: 0 }, [("wan".to_owned(), wan)].into());
        for service in [service.clone(), Service { details, ..service }] {
            assert_eq!(wire::decode(&wire::encode(&service)), Ok(service));
        }
        assert_eq!(ServiceDetails::of(Weights::default(), BTreeMap::new()), None);
    }
}
