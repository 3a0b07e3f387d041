//! The `lictor` binary, which contains the agent and the client commands.

#[macro_use]
mod out;

mod acl;
mod agent;
mod allocator;
mod aside;
mod catalog;
mod completion;
mod configtest;
mod dev;
mod error;
mod event;
mod exec;
mod explain;
mod flags;
mod force_leave;
mod format;
mod health;
mod help;
mod hint;
mod info;
mod join;
mod join_token;
mod keygen;
mod keyring;
mod kv;
mod lifecycle;
mod lock;
mod locks;
mod login;
mod maint;
mod man;
mod members;
mod migrate;
mod missing;
mod monitor;
mod operator;
mod ready;
mod rtt;
mod services;
mod setup;
mod snapshot;
mod status;
mod table;
mod text;
mod tls;
mod version;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use lictor::{client, line};
use lictor_agent::support::{child, regexp, signals};
use lictor_runtime::guard;
#[cfg(test)]
use lictor_test_signals as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A cluster engine that implements the Consul HTTP API.
#[derive(Debug, Parser)]
#[command(name = "lictor", disable_help_flag = true, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
enum Commands {
    Acl(Box<acl::Args>),
    Agent(Box<agent::Args>),
    Catalog(catalog::Args),
    Completion(completion::Args),
    Configtest(configtest::Args),
    Dev(dev::Args),
    Enroll(Box<setup::enroll::Args>),
    Event(event::Args),
    Exec(exec::Args),
    ForceLeave(force_leave::Args),
    Health(health::Args),
    Info(info::Args),
    Init(Box<setup::init::Args>),
    Join(join::Args),
    JoinToken(join_token::Args),
    Keygen(keygen::Args),
    Keyring(keyring::Args),
    Kv(kv::Args),
    Leave(lifecycle::LeaveArgs),
    Lock(lock::Args),
    Locks(locks::Args),
    Login(login::LoginArgs),
    Logout(login::LogoutArgs),
    Maint(maint::Args),
    Man(man::Args),
    Members(members::Args),
    Migrate(migrate::Args),
    Monitor(monitor::Args),
    Operator(operator::Args),
    Ready(ready::Args),
    Reload(lifecycle::ReloadArgs),
    Rtt(rtt::Args),
    Services(Box<services::Args>),
    Snapshot(snapshot::Args),
    Status(status::Args),
    Tls(tls::Args),
    Validate(configtest::Validate),
    Version(version::Args),
    Watch(watch::Args),
}

fn main() -> ExitCode {
    out::status(run(std::env::args_os().skip(1).collect()))
}

fn run(args: Vec<OsString>) -> ExitCode {
    if let Some((first, others)) = args.split_first()
        && *first == *guard::COMMAND
    {
        // This internal command runs the guard process. See the `guard` module.
        return guard::run(others);
    }
    if let [first, program, arguments @ ..] = &args[..]
        && *first == *lock::foreground::COMMAND
    {
        return lock::foreground::run(program, arguments);
    }
    if args == [lock::sentinel::COMMAND] {
        return lock::sentinel::run();
    }
    if let [only] = &args[..]
        && ["-v", "-version", "--version"].iter().any(|version| *only == **version)
    {
        return version::run();
    }
    let definition = definition();
    if let Some((first, path)) = args.split_first()
        && *first == *"help"
    {
        if path == [help::CONNECTION_TOPIC] {
            return help::connection(&definition);
        }
        return match flags::read(&definition, path.to_vec()) {
            Ok(parsed) => help::on_request(&definition, &parsed.path),
            Err(message) => refuse(&message, ExitCode::FAILURE),
        };
    }
    let usage_status = usage_status(&args);
    let parsed = match flags::read(&definition, args) {
        Ok(parsed) => parsed,
        Err(message) => return refuse(&message, usage_status),
    };
    if parsed.help {
        agent::release_kept_sockets();
        return help::on_request(&definition, &parsed.path);
    }
    if !parsed.complete {
        agent::release_kept_sockets();
        return help::show(&definition, &parsed.path);
    }
    let status =
        execute(definition, &parsed.path, parsed.args).unwrap_or_else(|message| refuse(&message, usage_status));
    if let Some(option) = parsed.misplaced {
        hint::hint(format_args!(
            "{option} was treated as a positional argument, not as an option. Options go before the first argument."
        ));
    }
    status
}

/// Parses a command line in clap's syntax, and runs the command that `path` names. Fails with a message for the user if
/// the command line is invalid.
fn execute(definition: Command, path: &[String], args: Vec<OsString>) -> Result<ExitCode, String> {
    let matches = match definition.try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if path == ["agent"] => return Err(flags::sentence(&flags::without_stray_value(error))),
        Err(error) => return Err(flags::sentence(&error)),
    };
    let cli = Cli::from_arg_matches(&matches).map_err(|error| flags::sentence(&error))?;
    Ok(match cli.command {
        Commands::Acl(args) => acl::run(*args),
        Commands::Agent(args) => agent::run(*args, &matches),
        Commands::Catalog(args) => catalog::run(args),
        Commands::Completion(args) => completion::run(&args),
        Commands::Configtest(args) => configtest::run(args),
        Commands::Dev(args) => dev::run(&args),
        Commands::Enroll(args) => setup::enroll::run(&args),
        Commands::Event(args) => event::run(args),
        Commands::Exec(args) => exec::run(args),
        Commands::ForceLeave(args) => force_leave::run(args),
        Commands::Health(args) => health::run(args),
        Commands::Info(args) => info::run(args),
        Commands::Init(args) => setup::init::run(&args),
        Commands::Join(args) => join::run(args),
        Commands::JoinToken(args) => join_token::run(args),
        Commands::Keygen(_) => keygen::run(),
        Commands::Keyring(args) => keyring::run(args),
        Commands::Kv(args) => kv::run(args),
        Commands::Leave(args) => lifecycle::leave(args),
        Commands::Lock(args) => lock::run(args),
        Commands::Locks(args) => locks::run(args),
        Commands::Login(args) => login::login(args),
        Commands::Logout(args) => login::logout(args),
        Commands::Maint(args) => maint::run(args),
        Commands::Man(args) => man::run(args),
        Commands::Members(args) => members::run(args),
        Commands::Migrate(args) => migrate::run(args),
        Commands::Monitor(args) => monitor::run(args),
        Commands::Operator(args) => operator::run(args),
        Commands::Ready(args) => ready::run(args),
        Commands::Reload(args) => lifecycle::reload(args),
        Commands::Rtt(args) => rtt::run(args),
        Commands::Services(args) => services::run(*args),
        Commands::Snapshot(args) => snapshot::run(args),
        Commands::Status(args) => status::run(args),
        Commands::Tls(args) => tls::run(args),
        Commands::Validate(args) => configtest::validate(args),
        Commands::Version(args) => version::run_with(&args),
        Commands::Watch(args) => watch::run(args),
    })
}

/// Returns the definition of all commands and options.
fn definition() -> Command {
    let mut command = last_wins(Cli::command().mut_subcommand("agent", agent::with_ignored_options));
    command.build();
    command
}

/// Configures a command so that the last occurrence of a repeated option wins, as in Consul.
fn last_wins(command: Command) -> Command {
    command.args_override_self(true).mut_subcommands(last_wins)
}

/// Returns the exit status for a command line if that line is invalid. A script must not take a mistyped option for the
/// verdict "degraded" or "denied".
fn usage_status(args: &[OsString]) -> ExitCode {
    match args {
        [command, ..] if command == "health" => ExitCode::from(health::UNKNOWN),
        [group, command, ..] if group == "acl" && command == "check" => ExitCode::from(acl::check::UNKNOWN),
        _ => ExitCode::FAILURE,
    }
}

/// Reports an invalid command line, and returns `status`.
fn refuse(message: &str, status: ExitCode) -> ExitCode {
    agent::release_kept_sockets();
    complain!("{message}");
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_options_are_well_defined() {
        definition().debug_assert();
    }
}
