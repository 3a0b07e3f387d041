//! `lictor init`: prepares the first server of a secure cluster.
//!
//! The cluster's first state goes into a [bootstrap file](lictor_core::recovery::bootstrap), which the server uses once.
//! The configuration has no bootstrap setting, so an emptied server cannot found a second cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::builder::NonEmptyStringValueParser;
use lictor_core::api::enrollment::{Authority, Grant, Role, Secret};
use lictor_core::api::snapshot::Origin;
use lictor_core::enrollment::CaKey;
use lictor_core::gossip::Key;
use lictor_core::id::Index;
use lictor_core::recovery::bootstrap;
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::store::{Founding, Store};
use lictor_runtime::DirectoryLock;
use lictor_runtime::identity::{Credentials, Folder};
use lictor_runtime::tls::{self, ClusterAuthority, Holder};

use super::config_file::{Configuration, Existing, Membership};
use super::instructions;
use super::options::{Options, absolute};
use super::transaction::Transaction;
use crate::client::go_file_reason;
use crate::error::{self, CommandError};
use crate::snapshot;

/// The name of the management token's file, in the current directory.
const TOKEN_FILE: &str = "management.token";

/// The entries of a data directory that hold no state.
const HARMLESS_ENTRIES: [&str; 3] = ["lost+found", "lock", "node-id"];

/// Prepares the first server of a secure cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prepares the first server of a cluster with encrypted gossip, mutual TLS and default deny. The\n\
                  command writes cluster.hcl and the data directory, and saves management.token in the current\n\
                  directory. It overwrites nothing. Run it on one machine, and add the others with `lictor enroll`.\n\n    \
                  $ lictor init\n    \
                  $ lictor init -config-dir=s1/config -data-dir=s1/data -node=s1 -bind=127.0.0.11 -client=127.0.0.11\n    \
                  $ lictor init -snapshot=backup.snap"
)]
pub(crate) struct Args {
    #[command(flatten)]
    machine: Options,
    /// Name of the datacenter. [default: dc1, or that of the snapshot]
    #[arg(long, value_name = "name", value_parser = NonEmptyStringValueParser::new())]
    datacenter: Option<String>,
    /// Domain for DNS and for the names in certificates. [default: consul]
    #[arg(long, value_name = "name", value_parser = NonEmptyStringValueParser::new())]
    domain: Option<String>,
    /// Certificate of your own CA, in PEM format. It needs -ca-key-file. [default: a new CA]
    #[arg(long, value_name = "path")]
    ca_file: Option<PathBuf>,
    /// Private key of your own CA, in PEM format. Every server gets a copy.
    #[arg(long, value_name = "path")]
    ca_key_file: Option<PathBuf>,
    /// Snapshot that the cluster starts with, or - for standard input. Use it after the loss of all servers. All other
    /// machines must then enroll again.
    #[arg(long, value_name = "path")]
    snapshot: Option<OsString>,
    /// Number of indexes to skip after the snapshot, as for `lictor snapshot bootstrap`.
    #[arg(long, value_name = "count")]
    bump_index: Option<u64>,
}

pub(crate) fn run(args: &Args) -> ExitCode {
    error::status(init(args).map_err(|why| CommandError(format!("Error founding the cluster: {why}"))))
}

fn init(args: &Args) -> Result<(), String> {
    let existing = Existing::read(&args.machine.config_dir)?;
    let token_file = absolute(Path::new(TOKEN_FILE))?;
    check_first_run(args, &existing, &token_file)?;
    let ca = authority(args)?;
    let loaded = args.snapshot.as_deref().map(snapshot::read_store_and_origin).transpose().map_err(|error| error.0)?;
    let (saved, origin) = loaded.unzip();
    let origin = origin.flatten();

    let datacenter = datacenter(args, &existing, origin.as_ref())?;
    let domain = args.domain.as_deref().or(existing.settings.domain()).unwrap_or("consul");
    let domain = domain.trim_matches('.').to_ascii_lowercase();
    let membership = Membership { role: Role::Server, datacenter: &datacenter, domain: &domain };
    let configuration = existing.configure(&args.machine, membership)?;
    let config = &configuration.placement.config;
    if let Some(primary) = config.acl.datacenter.as_ref().filter(|primary| **primary != datacenter) {
        return Err(format!(
            "the configuration names {primary} as the primary datacenter, but this command founds a primary datacenter: \
             remove primary_datacenter"
        ));
    }

    let mut transaction = Transaction::begin(&configuration)?;
    check_empty(&configuration.data_dir)?;
    let mut rng = Rng::from_entropy(lictor_runtime::random_bytes());
    let management_token = rng.uuid().to_string();
    transaction.draft_secret(&token_file, &format!("{management_token}\n"))?;
    transaction.expect_folder(Folder::new(&configuration.data_dir).path().to_owned());
    transaction.expect_folder(configuration.data_dir.join(state_file::FOLDER.trim_end_matches('/')));
    let options = bootstrap_options(args, &datacenter, saved.as_ref(), origin.as_ref());
    let founder = Founder { configuration: &configuration, membership, ca, management_token, rng };
    let lock = transaction.take_lock();
    transaction.as_agent(|| founder.write(lock, saved, options))?;
    transaction.commit()?;

    say!("Prepared {} as the first server of datacenter {datacenter}, at {}.", config.name, config.address.ip());
    instructions::print_files(&configuration);
    say!("==> Saved {}. Keep it secret: it allows everything", token_file.display());
    if args.snapshot.is_some() {
        say!("\nThe cluster starts with the snapshot's data and ACL tokens. Every other machine must enroll again.");
    }
    instructions::print_start(&configuration);
    instructions::print_next_machines(&configuration, &token_file);
    Ok(())
}

/// Checks that the machine has no files of an earlier run. A snapshot shows that the operator means to rebuild a cluster.
fn check_first_run(args: &Args, existing: &Existing, token_file: &Path) -> Result<(), String> {
    if args.snapshot.is_none() && args.bump_index.is_some() {
        return Err("-bump-index needs -snapshot".to_owned());
    }
    if args.snapshot.is_none() && existing.settings.enables_enrollment() {
        return Err(format!(
            "a configuration for an enrolled agent already exists in {}. To return this machine to its cluster, use \
             `lictor enroll`. If all servers are lost, add -snapshot. To found another cluster, remove cluster.hcl",
            existing.directory.display()
        ));
    }
    if token_file.symlink_metadata().is_ok() {
        return Err(format!(
            "{} already exists: move it away, or run the command in another directory",
            token_file.display()
        ));
    }
    Ok(())
}

fn check_empty(data_dir: &Path) -> Result<(), String> {
    let directory = data_dir.display();
    let unreadable = |error| format!("cannot read {directory}: {}", go_file_reason(&error));
    for entry in data_dir.read_dir().map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name();
        // The configuration directory may be the same one, and then has the draft of cluster.hcl.
        let is_draft = name.as_encoded_bytes().starts_with(b".lictor-");
        if !is_draft && !HARMLESS_ENTRIES.iter().any(|harmless| name == *harmless) {
            return Err(format!(
                "the data directory {directory} is not empty, because {} already exists: move its contents away, or \
                 choose another -data-dir",
                name.display()
            ));
        }
    }
    Ok(())
}

/// Loads the operator's CA, or generates one.
fn authority(args: &Args) -> Result<CaKey, String> {
    let (ca_file, key_file) = match (&args.ca_file, &args.ca_key_file) {
        (None, None) => return tls::generate_authority(),
        (Some(ca_file), Some(key_file)) => (ca_file, key_file),
        _ => return Err("-ca-file and -ca-key-file need each other: pass both, or neither".to_owned()),
    };
    let certificates = tls::certificates(ca_file).map_err(|error| error.to_string())?;
    let key = tls::private_key(key_file).map_err(|error| error.to_string())?;
    let ca = CaKey { certificate: certificates[0].to_vec(), key: key.secret_der().to_vec() };
    ClusterAuthority::new(&ca).map_err(|why| format!("{} and {}: {why}", ca_file.display(), key_file.display()))?;
    Ok(ca)
}

/// Returns the datacenter's name, which must be that of the snapshot.
fn datacenter(args: &Args, existing: &Existing, origin: Option<&Origin>) -> Result<String, String> {
    let saved = origin.map(|origin| origin.datacenter.as_str());
    let name = args.datacenter.as_deref().or(existing.settings.datacenter()).or(saved).unwrap_or("dc1");
    match saved.filter(|saved| !saved.eq_ignore_ascii_case(name)) {
        Some(saved) => Err(format!(
            "the snapshot comes from datacenter {saved:?}, not {name:?}: check the file, or pass -datacenter with the \
             snapshot's name"
        )),
        None => Ok(name.to_lowercase()),
    }
}

fn bootstrap_options(
    args: &Args,
    datacenter: &str,
    saved: Option<&Store>,
    origin: Option<&Origin>,
) -> bootstrap::Options {
    let mut options = bootstrap::Options::default();
    options.founds_alone = true;
    options.datacenter = Some(datacenter.to_owned());
    // Other datacenters accept the new servers only under the former ID.
    options.datacenter_id = origin.and_then(|origin| origin.id);
    options.saved_by = options.datacenter_id;
    options.min_index = match saved {
        Some(saved) => args.bump_index.map(|count| Index(saved.visible_index().0.saturating_add(count))),
        // No client has seen an index yet, so indexes need not jump to the time of day.
        None => Some(Index(0)),
    };
    options
}

/// The first server and the new cluster's secrets.
struct Founder<'a> {
    configuration: &'a Configuration,
    membership: Membership<'a>,
    ca: CaKey,
    management_token: String,
    rng: Rng,
}

impl Founder<'_> {
    /// Writes the server's identity and the cluster's first state into the locked data directory.
    fn write(mut self, lock: DirectoryLock, saved: Option<Store>, options: bootstrap::Options) -> Result<(), String> {
        let folder = Folder::new(&self.configuration.data_dir);
        let key = folder.open_key().map_err(|error| error.to_string())?;
        let founding = Founding {
            datacenter: self.membership.datacenter.to_owned(),
            authority: Authority { certificate: self.ca.certificate.clone() },
            name: self.configuration.placement.config.name.clone(),
            public_key: key.public_key_raw().to_vec(),
            exec: false,
            management_token: Secret(self.management_token.clone()),
            wall_clock: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            saved,
        };
        let (store, grant) = Store::founded(founding, &mut self.rng).map_err(|error| error.to_string())?;
        let credentials = self.credentials(grant)?;
        folder.save_ca_key(&self.ca).and_then(|()| folder.save(&credentials)).map_err(|error| error.to_string())?;
        lock.bootstrap(store, self.rng.u64(), options).map_err(|refusal| refusal.to_string())
    }

    /// Returns what an enrollment would have given the server.
    fn credentials(&mut self, grant: Grant) -> Result<Credentials, String> {
        let Membership { role, datacenter, domain } = self.membership;
        let config = &self.configuration.placement.config;
        let holder = Holder {
            name: &grant.name,
            role,
            public_key: &grant.public_key,
            datacenter,
            domain,
            addresses: &self.configuration.addresses(),
        };
        let chain = ClusterAuthority::new(&self.ca)?.certify(&holder, grant.lifetime)?;
        let gossip_key = Key::new(&self.rng.bytes::<32>()).expect("32 bytes are a valid key");
        Ok(Credentials {
            name: grant.name,
            is_server: true,
            exec: grant.exec,
            datacenter: datacenter.to_owned(),
            primary_datacenter: datacenter.to_owned(),
            domain: domain.to_owned(),
            chain,
            authorities: vec![self.ca.certificate.clone()],
            generation: grant.authorities.generation,
            agent_token: grant.agent_token.0,
            dns_token: grant.dns_token.0,
            lan_keys: vec![gossip_key.clone()],
            wan_keys: vec![gossip_key],
            servers: vec![config.address],
            gossip_addresses: vec![config.gossip.address],
        })
    }
}
