//! The type for the ports that can be turned off.

use serde_json::Value;

use super::PartialConfig;
use super::kinds::{Argument, Kind, Scalar};

/// The port of a listener that can be turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum Port {
    /// A 0 in a configuration file or in `-hcl`, which turns the listener off, as in Consul.
    ZeroInFile,
    /// A port number. A negative number turns the listener off, and 0 lets the operating system choose.
    Number(i32),
}

impl Port {
    pub(super) const MAX: Self = Self::Number(65_535);

    /// Returns the number to bind, which is negative if the listener is off.
    pub(crate) const fn number(self) -> i32 {
        match self {
            Self::ZeroInFile => -1,
            Self::Number(number) => number,
        }
    }
}

impl Kind for Port {
    const NAME: &'static str = "number";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        i32::read(key, value, remarks).map(|number| if number == 0 { Self::ZeroInFile } else { Self::Number(number) })
    }
}

impl Argument for Port {
    fn parse(text: &str) -> Result<Self, String> {
        i32::parse(text).map(Self::Number)
    }
}

impl Scalar for Port {
    fn written(&self) -> String {
        self.number().to_string()
    }
}

impl PartialConfig {
    /// Returns the keys of the ports that a 0 in a file turns off.
    pub(crate) fn zero_ports(&self) -> Vec<&'static str> {
        let ports = [
            ("ports.http", self.http_port),
            ("ports.https", self.https_port),
            ("ports.dns", self.dns_port),
            ("ports.serf_wan", self.serf_wan_port),
        ];
        ports.into_iter().filter(|(_, port)| *port == Some(Port::ZeroInFile)).map(|(key, _)| key).collect()
    }

    /// Returns whether an empty `client_addr` turns off the listeners that have no address of their own.
    pub(crate) fn has_empty_client_addr(&self) -> bool {
        self.client_addr.as_deref() == Some("")
    }
}
