//! Creates the table of enrollment for a new cluster, and carries it across restores.

use std::sync::Arc;

use uuid::Uuid;

use super::command::TokenChanges;
use super::{Stamp, Table};
use crate::api::Error;
use crate::api::acl::{Change, GLOBAL_MANAGEMENT, Grants, TokenSpec};
use crate::api::enrollment::{
    Authorities, Authority, Grant, Machine, Report, Role, Secret, check_authority, check_machine,
};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::rng::Rng;
use crate::state::store::acl::{self, Tokens};
use crate::state::store::{Command, Store};
use crate::time::Duration;

/// The inputs for the first store of a cluster that uses enrollment.
#[derive(Debug)]
pub struct Founding {
    /// The datacenter's name.
    pub datacenter: String,
    /// The cluster's certificate authority.
    pub authority: Authority,
    /// The first server's node name.
    pub name: String,
    /// The first server's public key: an uncompressed point on the curve P-256.
    pub public_key: Vec<u8>,
    /// Whether the first server may run named commands.
    pub exec: bool,
    /// The secret of the management token, which must be a UUID.
    pub management_token: Secret<String>,
    /// The wall-clock time, since the start of 1970.
    pub wall_clock: Duration,
    /// The store of a lost cluster, whose data the new cluster takes over. Its authorities, join tokens and machines
    /// are dropped, together with the machines' ACL tokens.
    pub saved: Option<Store>,
}

impl Store {
    /// Builds the first store of a cluster that uses enrollment, and returns it with the first server's grant. `rng`
    /// supplies the secrets of that server's ACL tokens.
    ///
    /// # Errors
    /// Fails if the name, the key, the certificate or the management token is invalid, or if the saved store trusts the
    /// certificate.
    pub fn founded(founding: Founding, rng: &mut Rng) -> Result<(Self, Grant), Error> {
        let Founding { datacenter, authority, name, public_key, exec, management_token, wall_clock, saved } = founding;
        check_machine(&name, &public_key)?;
        check_authority(&authority)?;
        if Uuid::try_parse(&management_token.0).is_err() {
            return Err(Error::Invalid("the management token must be a UUID".to_owned()));
        }

        // Only a new CA tells the lost cluster's servers that they must set their logs aside.
        let lost = saved.as_ref().and_then(Self::enrollment);
        if lost.is_some_and(|lost| lost.authorities.trusted().any(|trusted| *trusted == authority)) {
            return Err(Error::Invalid(
                "the snapshot's cluster already trusts this CA, so its servers could form a second cluster from their \
                 logs: use a new CA"
                    .to_owned(),
            ));
        }

        let mut store = saved.unwrap_or_else(|| Self { applied: Index(1), protocol: Protocol::V15, ..Self::default() });
        store.apply(store.applied.next(), Command::Upgrade { to: Protocol::V15 });
        let spec = TokenSpec {
            secret: management_token.0,
            description: "Management token from lictor init".to_owned(),
            grants: Grants { policies: vec![GLOBAL_MANAGEMENT.into()], ..Grants::default() },
            ..TokenSpec::default()
        };
        let change = Box::new(Change::CreateToken(spec));
        let stamp = acl::Stamp::new(rng.uuid(), Some(wall_clock));
        store.apply(store.applied.next(), Command::Acl(acl::Command::Change { change, stamp })).response?;

        let lost = store.enrollment.take();
        let generation = lost.as_ref().map_or(0, |lost| lost.authorities.generation).saturating_add(1);
        let keys = vec![authority.fingerprint()];
        let authorities = Authorities { generation, current: authority, next: None, previous: None };
        let mut table = Table::new(authorities, Duration::ZERO, Uuid::nil());

        let report = Report { keys, ..table.first_report() };
        let server = Machine { name, role: Role::Server, public_key, exec, report, ..Machine::default() };
        let deleted = lost.iter().flat_map(|lost| lost.accessors()).collect();
        let mut changes = TokenChanges { deleted, created: Vec::new() };
        table.record_renewal(&store, server, &Stamp::new(rng, wall_clock, datacenter), &mut changes);
        store.note_applied(store.applied.next());
        store.replace_tokens(store.visible_index(), &changes.deleted, changes.created);

        let grant = table.grant(&store, table.machines().next().expect("the first server is recorded"));
        store.enrollment = Some(Arc::new(table));
        Ok((store, grant))
    }
}

impl Table {
    /// Returns the table without its join tokens, whose uses a restore or a bootstrap could otherwise reset.
    pub(in crate::state::store) fn without_join_tokens(&self) -> Self {
        Self { tokens: imbl::OrdMap::new(), ..self.clone() }
    }

    /// Replaces the tokens of the `saved` machines in `restored` with those that this table's machines have in
    /// `running`. A restore therefore neither lets a removed machine back in nor locks a newer one out.
    pub(in crate::state::store) fn keep_tokens(&self, running: &Tokens, saved: Option<&Self>, restored: &mut Tokens) {
        for accessor in saved.into_iter().flat_map(Self::accessors).chain(self.accessors()) {
            restored.discard(accessor);
        }
        for accessor in self.accessors() {
            restored.copy_from(running, accessor);
        }
    }
}
