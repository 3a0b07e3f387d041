//! The values that a run passes to the user's commands, as placeholders and as environment variables.

use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use super::text::shell_word;

/// A list of placeholders, each with its environment variable and its value.
#[derive(Debug)]
pub(super) struct Placeholders(Vec<(&'static str, Option<&'static str>, OsString)>);

impl Placeholders {
    /// The placeholders that only the commands of a copy have.
    pub(super) const OF_COPY: [&str; 3] = ["{copy}", "{ip}", "{home}"];

    pub(super) fn new(http: SocketAddr, dns: SocketAddr, folder: &Path) -> Self {
        Self(vec![
            ("{addr}", Some("CONSUL_HTTP_ADDR"), http.to_string().into()),
            ("{host}", None, http.ip().to_string().into()),
            ("{port}", None, http.port().to_string().into()),
            ("{dns}", Some("LICTOR_DNS"), dns.to_string().into()),
            ("{dns-port}", None, dns.port().to_string().into()),
            ("{dir}", Some("LICTOR_RUN_DIR"), folder.into()),
        ])
    }

    pub(super) fn with_copy(mut self, copy: usize, ip: Ipv4Addr, home: &Path) -> Self {
        self.0.extend([
            ("{copy}", Some("LICTOR_COPY"), (copy + 1).to_string().into()),
            ("{ip}", Some("LICTOR_IP"), ip.to_string().into()),
            ("{home}", Some("LICTOR_HOME"), home.into()),
        ]);
        self
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        self.0.iter().filter_map(|(_, variable, value)| Some(((*variable)?, value.clone())))
    }

    /// Replaces the placeholders in an argument or a file.
    pub(super) fn fill(&self, text: &OsStr) -> OsString {
        self.replace(text, OsStr::to_owned)
    }

    /// Replaces the placeholders in a shell command, and quotes values that the shell would interpret.
    pub(super) fn fill_script(&self, script: &str) -> OsString {
        self.replace(script.as_ref(), |value| shell_word(&value.to_string_lossy()).into())
    }

    fn replace(&self, text: &OsStr, format: fn(&OsStr) -> OsString) -> OsString {
        let (mut rest, mut filled) = (text.as_bytes(), Vec::new());
        while let Some((first, others)) = rest.split_first() {
            let found = self.0.iter().find_map(|(name, _, value)| Some((rest.strip_prefix(name.as_bytes())?, value)));
            // `${ip}` is a variable of the shell or of a configuration language.
            match found.filter(|_| filled.last() != Some(&b'$')) {
                Some((after, value)) => {
                    filled.extend(format(value).as_bytes());
                    rest = after;
                }
                None => {
                    filled.push(*first);
                    rest = others;
                }
            }
        }
        OsString::from_vec(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_text_and_shell_variables_are_kept() {
        let address = (Ipv4Addr::LOCALHOST, 1).into();
        let values = Placeholders::new(address, address, Path::new("/a {port};b"));
        assert_eq!(values.fill("{dir}/{dns-port} {other}".as_ref()), "/a {port};b/1 {other}");
        assert_eq!(values.fill_script("cat {dir}/x ${port}"), "cat '/a {port};b'/x ${port}");
    }
}
