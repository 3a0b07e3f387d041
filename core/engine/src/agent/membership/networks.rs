//! Restricts both gossip pools to their allowed networks.

use super::Membership;
use crate::agent::context::Context;
use crate::config::AllowedNetworks;
use crate::identity::Event;

impl Membership {
    pub(in crate::agent) fn allow_networks(&mut self, networks: AllowedNetworks) {
        self.gossip.allow_networks(networks.lan);
        if let Some(wan) = &mut self.wan {
            wan.gossip.allow_networks(networks.wan);
        }
    }

    /// Warns the operator of the addresses that gossip has rejected.
    pub(super) fn report_outsiders(&mut self, cx: &mut Context) {
        while let Some(address) = self.gossip.poll_outsider() {
            cx.warn(Event::OutsideLan(address));
        }
        while let Some(address) = self.wan.as_mut().and_then(|wan| wan.gossip.poll_outsider()) {
            cx.warn(Event::OutsideWan(address));
        }
    }
}
