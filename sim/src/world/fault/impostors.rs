//! A fault in which a fake agent uses the name or ID of an existing member.

use std::net::SocketAddr;
use std::sync::Arc;

use lictor_core::described::described_enum;
use lictor_core::gossip::member::Profile;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::packet::{self, Packer};
use lictor_core::gossip::{ID_TAG, Name};
use lictor_core::id::{Incarnation, PeerId};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::wire::cluster_tag;
use serde::{Deserialize, Serialize};

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::fault::{COPY_PREFIX, IMPOSTOR};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

described_enum! {
    /// The attribute that an impostor shares with a member.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Likeness {
        /// The impostor has the member's node ID under a different name.
        /// It acts as if it ran on a copy of the member's data.
        Id,
        /// The impostor has the member's name in uppercase, with a different node ID.
        Name,
    }
}

fault! {
    /// A fake agent announces itself to all agents by gossip and then never responds. The fake agent copies either the
    /// node ID or the name of an existing member. A copied ID simulates a cloned data directory. A copied name is
    /// written in uppercase, so it differs from the member's name only in case. Skipped if the cluster could not
    /// tolerate losing that member.
    Impostor("impostor", "impostor", Pool, Schedule) {
        /// Member to impersonate.
        target: Target = Target::Leader,
        /// Attribute that the impostor copies.
        likeness: Likeness = Likeness::Name,
        /// Amount by which the impostor's incarnation number exceeds the member's. The incarnation number is the
        /// version of an agent's announcement, and gossip treats a higher number as newer.
        newer_by: u64 = 1,
    }
}

impl Impostor {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        let likeness = *rng.pick(&[Likeness::Id, Likeness::Name]);
        Self { target, likeness, newer_by: *rng.pick(&[0, 1, 1_000_000]) }
    }
}

impl Fault for Impostor {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::PROCESS) else { return Ok(()) };
        let Some(agent) = &world.hosts[host].agent else {
            world.skip_fault(Self::KIND.key, "its target is down");
            return Ok(());
        };
        let name = &world.hosts[host].config.name;
        let Some(member) = agent.gossip().member(name).filter(|_| world.can_do_without(host)) else {
            world.skip_fault(Self::KIND.key, "the cluster cannot spare its target now");
            return Ok(());
        };
        let mut tags = member.tags.clone();
        if self.likeness == Likeness::Name {
            // With the same ID, the impostor would look like the member itself at a new address.
            Arc::make_mut(&mut tags).insert(ID_TAG.to_owned(), PeerId::numbered(u64::MAX).0.to_string());
        }
        let claim = Message::Alive {
            name: Name::from(&*match self.likeness {
                Likeness::Id => format!("{COPY_PREFIX}{name}"),
                Likeness::Name => name.to_uppercase(),
            }),
            incarnation: Incarnation(member.incarnation.0 + self.newer_by),
            profile: Profile { address: SocketAddr::from(IMPOSTOR), tags },
        };
        let mut packer = Packer::new(cluster_tag("lan:dc1"), packet::MAX_STREAM_BYTES);
        packer.push(&packet::encode(&claim));
        let bytes = packer.finish();
        let what = if self.likeness == Likeness::Id { "ID" } else { "name" };
        log_fault!(
            world,
            [host],
            0,
            "an impostor announces itself to the gossip pool with the {what} of {}",
            world.title(host)
        );
        for to in 0..world.host_count() {
            if world.hosts[to].agent.is_some() {
                world.feed(to, Input::Datagram { from: SocketAddr::from(IMPOSTOR), bytes: bytes.clone() });
            }
        }
        Ok(())
    }
}
