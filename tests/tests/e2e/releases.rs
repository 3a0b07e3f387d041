//! The binaries of earlier releases, which are in `../shared`, next to the checkout.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use lictor_tests::until;
use tempfile::NamedTempFile;

/// A released commit and its protocol version.
#[derive(Clone, Copy)]
pub(super) struct Release {
    commit: &'static str,
    pub(super) protocol: &'static str,
}

pub(super) const FIRST: Release = Release { commit: "89cece7", protocol: "7" };
pub(super) const SECOND: Release = Release { commit: "78c5138", protocol: "9" };
pub(super) const THIRD: Release = Release { commit: "2ccb76f", protocol: "10" };
pub(super) const FOURTH: Release = Release { commit: "19c16d0", protocol: "11" };
pub(super) const FIFTH: Release = Release { commit: "1a691fb", protocol: "12" };
pub(super) const SIXTH: Release = Release { commit: "34a9400", protocol: "13" };
/// Release 0.7.0, the only one from which a rolling upgrade works. The rollbacks in `docs/guide/upgrading.md` return to it.
pub(super) const LATEST: Release = Release { commit: "023cfe0", protocol: "14" };

/// The newest protocol version of the current build.
pub(super) const PROTOCOL: &str = "15";

/// Unpacks the released binary into the target directory, where all tests share it, and returns its path. The error
/// explains why the binary is unavailable.
pub(super) fn unpack(release: Release) -> Result<PathBuf, String> {
    let relative = format!("../shared/released/{}/lictor.xz", release.commit);
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&relative);
    if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        return Err("the released binary is for Linux on x86-64".to_owned());
    }
    if !packed.exists() {
        return Err(format!("there is no {relative} beside the checkout"));
    }
    let binary = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("released-{}/lictor", release.commit));
    if !binary.exists() {
        decompress(&packed, &binary)?;
    }
    // A process that another test is spawning right now may have inherited the file's write descriptor.
    let started = until("the released binary is no longer written", || {
        match Command::new(&binary).arg("version").stdout(Stdio::null()).stderr(Stdio::null()).status() {
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => None,
            other => Some(other),
        }
    });
    match started {
        Ok(status) if status.success() => Ok(binary),
        other => Err(format!("the released binary cannot run here: {other:?}")),
    }
}

/// Decompresses `packed` into the executable `binary`. The file appears atomically, because tests run concurrently.
fn decompress(packed: &Path, binary: &Path) -> Result<(), String> {
    let folder = binary.parent().expect("the binary is in a folder");
    fs::create_dir_all(folder).expect("a folder can be made");
    let partial = NamedTempFile::new_in(folder).expect("a file can be made").into_temp_path();
    let python = "import lzma, shutil, sys; shutil.copyfileobj(lzma.open(sys.argv[1]), sys.stdout.buffer)";
    let programs: [&[&str]; 2] = [&["xz", "--decompress", "--stdout"], &["python3", "-c", python]];
    let unpacked = programs.iter().any(|program| {
        let output = File::create(&partial).expect("a file can be made");
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).arg(packed).stdout(output).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    });
    if !unpacked {
        return Err("neither xz nor python3 has unpacked the released binary".to_owned());
    }
    fs::set_permissions(&partial, fs::Permissions::from_mode(0o755)).expect("it is ours");
    // Another test may have finished first, and may already run its copy.
    let persisted = partial.persist_noclobber(binary);
    assert!(binary.exists(), "{persisted:?}");
    Ok(())
}
