//! Converts gossip members to JSON for `/v1/agent/members` and `/v1/agent/self`.

use lictor_core::api::agent::Member;
use lictor_core::config::{BUILD_TAG, DATACENTER_ID_TAG, EXEC_TAG, IN_MEMORY_TAG};

use crate::types::MemberJson;

/// The memberlist protocol versions that members report, as (minimum, maximum, current). Serf clients read these
/// values.
pub(super) const PROTOCOL: (u8, u8, u8) = (1, 5, 2);
/// The Serf protocol versions that members report, as (minimum, maximum, current). Serf is memberlist's "delegate".
const DELEGATE: (u8, u8, u8) = (2, 4, 4);

/// Returns `true` if a tag also exists in Consul, and `false` if it is specific to Lictor. Lictor's tags for datacenter
/// IDs and builds are recognized by their prefixes.
fn is_consul_tag(tag: &str) -> bool {
    ![EXEC_TAG, IN_MEMORY_TAG, lictor_core::backup::TAG].contains(&tag)
        && !tag.starts_with(DATACENTER_ID_TAG)
        && !tag.starts_with(lictor_core::identity::LOG_ID_TAG)
        && !tag.starts_with(BUILD_TAG)
}

impl<'m> MemberJson<'m> {
    /// Converts a member. Tags specific to Lictor are omitted unless `all_tags` is set.
    pub(super) fn new(member: &'m Member, all_tags: bool) -> Self {
        let tags = member.tags.iter().filter(|(name, _)| all_tags || is_consul_tag(name));
        Self {
            name: &member.name,
            addr: member.address,
            port: member.port,
            // Nomad reads the tag `segment`. All members are in the default segment.
            tags: tags.map(|(name, value)| (name.as_str(), value.as_str())).chain([("segment", "")]).collect(),
            status: member.status as u8,
            protocol_min: PROTOCOL.0,
            protocol_max: PROTOCOL.1,
            protocol_cur: PROTOCOL.2,
            delegate_min: DELEGATE.0,
            delegate_max: DELEGATE.1,
            delegate_cur: DELEGATE.2,
        }
    }
}

/// Converts members to JSON. Tags specific to Lictor are omitted unless `all_tags` is set.
pub(crate) fn members(members: &[Member], all_tags: bool) -> Vec<MemberJson<'_>> {
    members.iter().map(|member| MemberJson::new(member, all_tags)).collect()
}
