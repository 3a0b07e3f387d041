//! Settings of the WAN pool, which connects the servers of all datacenters.

use std::net::SocketAddr;

use lictor_core::config::{Retry, Wan};

use super::addresses::{PeerAddresses, ip, joinable, retry_joinable};
use crate::plan::gossip;
use crate::settings::PartialConfig;

/// The validated WAN settings of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) bind: SocketAddr,
    /// Whether the server must fail to start if it cannot bind the WAN port. This is true if the configuration sets the
    /// port or lists WAN servers to join. If this is false and the port is in use, the server starts without the WAN
    /// pool.
    pub(crate) is_required: bool,
    /// Servers to join at startup. At least one must answer.
    pub(crate) start_join: Vec<String>,
    /// The advertised address and the gossip options. The port is filled in after binding.
    pub(crate) pool: Wan,
}

/// Validates the WAN settings. Returns `None` if the pool is disabled.
pub(crate) fn plan(config: &PartialConfig, addresses: &PeerAddresses) -> Result<Option<Plan>, String> {
    let (start_join, join) = (joinable(&config.start_join_wan)?, retry_joinable(&config.retry_join_wan)?);
    let has_others = !start_join.is_empty() || !join.is_empty();
    let Ok(port) = u16::try_from(config.serf_wan_port()?.number()) else {
        return match has_others {
            true => Err("cannot join remote datacenters, because 'ports.serf_wan' is disabled: set it to a \
                         port, or remove start_join_wan and retry_join_wan"
                .to_owned()),
            false => Ok(None),
        };
    };
    let own = ip("serf_wan bind address", config.serf_wan_bind.as_deref())?;
    let default = Wan::new(SocketAddr::new(addresses.advertise_wan.unwrap_or(addresses.advertise), port));
    Ok(Some(Plan {
        bind: SocketAddr::new(own.unwrap_or(addresses.bind), port),
        is_required: config.serf_wan_port.is_some() || has_others,
        start_join,
        pool: Wan {
            options: gossip::wan(config, default.options)?,
            retry: Retry {
                join,
                interval: config.retry_interval_wan()?,
                max: config.retry_max_wan()?.saturating_u32(),
            },
            ..default
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Port;

    #[test]
    fn wan_pool_can_bind_and_advertise_separate_addresses() {
        let text = |text: &str| Some(text.into());
        let plan = |config: &PartialConfig, advertise_addr_wan| {
            let advertise_addr = text("10.0.0.1");
            let config = PartialConfig { advertise_addr, advertise_addr_wan, ..config.clone() };
            super::plan(&config, &PeerAddresses::of(&config, &Default::default()).unwrap())
        };
        let default = plan(&PartialConfig::default(), None).unwrap().unwrap();
        assert_eq!((default.bind, default.is_required), ("0.0.0.0:8302".parse().unwrap(), false));
        assert_eq!(default.pool.address, "10.0.0.1:8302".parse().unwrap());
        let config = PartialConfig {
            serf_wan_bind: text("10.0.0.2"),
            serf_wan_port: Some(Port::Number(9)),
            ..PartialConfig::default()
        };
        let plan_there = plan(&config, text("192.0.2.1")).unwrap().unwrap();
        assert_eq!((plan_there.bind, plan_there.is_required), ("10.0.0.2:9".parse().unwrap(), true));
        assert_eq!(plan_there.pool.address, "192.0.2.1:9".parse().unwrap());
        let off = PartialConfig { serf_wan_port: Some(Port::Number(-1)), ..PartialConfig::default() };
        assert_eq!(plan(&off, None), Ok(None));
        for wrong in [
            PartialConfig { start_join_wan: Some(vec!["a".into()]), ..off },
            PartialConfig { serf_wan_port: Some(Port::Number(70_000)), ..PartialConfig::default() },
            PartialConfig { serf_wan_bind: text("here"), ..PartialConfig::default() },
        ] {
            assert!(plan(&wrong, None).is_err(), "{wrong:?}");
        }
    }
}
