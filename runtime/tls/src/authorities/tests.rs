use std::fs;
use std::os::unix::fs::symlink;

use super::tree::{MAX_DEPTH, MAX_ENTRIES};
use super::*;

const CORRUPT: &str = "-----BEGIN CERTIFICATE-----\n";

/// A temporary directory with the file `own.pem`, the empty directory `cas`, and three CAs to put there.
struct Site {
    directory: tempfile::TempDir,
    cas: [rcgen::Certificate; 3],
}

impl Site {
    fn new() -> Self {
        let cas = [(); 3].map(|()| rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert);
        let site = Self { directory: tempfile::tempdir().unwrap(), cas };
        site.put("own.pem", 0);
        fs::create_dir(site.path("cas")).unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn put(&self, name: &str, ca: usize) {
        self.write(name, &self.cas[ca].pem());
    }

    fn link(&self, name: &str, target: &str) {
        symlink(target, self.path(name)).unwrap();
    }

    /// Returns the numbers of the trusted CAs, and the warning.
    fn load(&self, ca_file: Option<&str>, ca_path: &str) -> Result<(Vec<usize>, Option<CaPathWarning>), String> {
        let ca_file = ca_file.map(|name| self.path(name));
        let files = Files { ca_file, ca_path: Some(self.path(ca_path)), ..Files::default() };
        let loaded = Authorities::load(&files).map_err(|error| error.to_string())?.unwrap();
        assert_eq!(loaded.roots.len(), loaded.certificates.len());
        let is_trusted = |ca: &usize| !has_untrusted(std::slice::from_ref(self.cas[*ca].der()), &loaded.roots);
        let warning = loaded.flat_ca_path.as_ref().and_then(|ca_path| skipped_warning(ca_path, &loaded.roots));
        Ok(((0..3).filter(is_trusted).collect(), warning))
    }

    /// Returns the numbers of the CAs that `ca_path` alone makes trusted. Panics if there is a warning.
    fn quietly_trusted(&self, ca_path: &str) -> Vec<usize> {
        let (trusted, warning) = self.load(None, ca_path).unwrap();
        assert!(warning.is_none(), "{warning:?}");
        trusted
    }
}

#[test]
fn ca_path_alone_may_be_a_file_or_a_tree_with_stray_files() {
    let site = Site::new();
    assert_eq!(site.quietly_trusted("own.pem"), [0]);
    site.write("cas/README", "the authorities that we trust");
    site.write("cas/a/README", "some of them");
    site.link("cas/a/dangling.pem", "nowhere");
    assert!(site.load(None, "cas").unwrap_err().contains("no certificate"));
    assert!(site.load(None, "cas/README").unwrap_err().contains("no certificate"));
    assert!(site.load(None, "absent").unwrap_err().contains("no such file"));

    site.put("cas/a/1.pem", 1);
    site.put("cas/b/c/2.crt", 2);
    assert_eq!(site.quietly_trusted("cas"), [1, 2]);
    assert!(nested_ca_files(&site.path("cas")).contains(&site.path("cas/b/c/2.crt")));

    site.write("cas/b/cut.pem", CORRUPT);
    assert!(site.load(None, "cas").unwrap_err().contains("cut.pem: the file is incomplete"));
}

#[test]
fn certificate_at_the_top_level_hides_the_subdirectories() {
    let site = Site::new();
    site.put("cas/0.pem", 0);
    site.put("cas/copy/0.pem", 0);
    site.write("cas/old/cut.pem", CORRUPT);
    assert_eq!(site.quietly_trusted("cas"), [0]);

    site.put("cas/old/retired.pem", 1);
    let (trusted, warning) = site.load(None, "cas").unwrap();
    let warning = warning.unwrap();
    assert_eq!(trusted, [0]);
    assert!(warning.to_string().contains("old/retired.pem"), "{warning}");
    assert!(nested_ca_files(&site.path("cas")).is_empty());
}

#[test]
fn links_to_directories_neither_loop_nor_lead_outside() {
    let site = Site::new();
    site.put("cas/a/1.pem", 1);
    site.link("cas/a/again", "..");
    site.link("cas/a/itself", "itself");
    site.link("cas/parent", "..");
    site.link("cas/..data", ".");
    site.link("linked", "cas");
    assert_eq!(site.quietly_trusted("linked"), [1]);
}

#[test]
fn only_the_current_content_of_a_kubernetes_volume_counts() {
    for (item, top) in [("ca.pem", "ca.pem"), ("root/ca.pem", "root")] {
        let site = Site::new();
        site.put(&format!("cas/..2026_01/{item}"), 1);
        site.put(&format!("cas/..2026_02/{item}"), 2);
        site.link("cas/..data", "..2026_02");
        site.link(&format!("cas/{top}"), &format!("..data/{top}"));
        assert_eq!(site.quietly_trusted("cas"), [2], "{item}");
    }
}

#[test]
fn ca_path_is_ignored_beside_ca_file() {
    let site = Site::new();
    let adds = |ca_path: &str| {
        assert!(matches!(site.load(Some("own.pem"), ca_path), Ok((trusted, None)) if trusted == [0]), "{ca_path}");
        adds_to_ca_file(&site.path(ca_path), &site.path("own.pem"))
    };
    site.put("cas/nested/2.pem", 2);
    for ca_path in ["absent", "cas", "cas/nested/2.pem"] {
        assert!(!adds(ca_path), "{ca_path}");
    }

    site.put("cas/0.pem", 0);
    assert!(!adds("cas"));

    site.put("cas/1.pem", 1);
    assert!(adds("cas"));
    assert!(site.load(Some("absent.pem"), "cas").unwrap_err().contains("absent.pem: no such file"));

    for text in [CORRUPT, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        site.write("cas/z.pem", text);
        assert!(!adds("cas"), "{text}");
    }
}

#[test]
fn limits_stop_only_a_configuration_that_needs_the_subdirectories() {
    let check = |site: &Site, limit: &str| {
        assert!(site.load(None, "cas").unwrap_err().contains(limit), "{limit}");
        site.put("cas/0.pem", 0);
        let (trusted, warning) = site.load(None, "cas").unwrap();
        assert!(trusted == [0] && warning.unwrap().to_string().contains(limit), "{limit}");
    };

    let site = Site::new();
    let deepest = format!("cas/{}", "d/".repeat(MAX_DEPTH));
    site.put(&format!("{deepest}1.pem"), 1);
    assert_eq!(site.quietly_trusted("cas"), [1]);
    fs::create_dir(site.path(&format!("{deepest}d"))).unwrap();
    check(&site, "more than 16 levels");

    let site = Site::new();
    site.put("cas/a/1.pem", 1);
    site.write("empty", "");
    let add = |number: usize| fs::hard_link(site.path("empty"), site.path(&format!("cas/a/{number}"))).unwrap();
    (1..MAX_ENTRIES).for_each(add);
    assert_eq!(site.quietly_trusted("cas"), [1]);
    add(0);
    check(&site, "more than 10000 entries");

    let site = Site::new();
    fs::create_dir(site.path("cas/a")).unwrap();
    fs::File::create(site.path("cas/a/sparse")).unwrap().set_len(MAX_BYTES + 1).unwrap();
    check(&site, "more than 64 MiB");
}
