//! Parses EC2's responses to `DescribeInstances`.

use std::net::IpAddr;

use roxmltree::{Document, Node};

use super::retry::Failure;

/// One page of instances.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) next_token: Option<String>,
}

/// Parses a response. `address_type` is the entry's `addr_type`. Instances without such an address are skipped.
pub(super) fn parse(status: u16, body: &[u8], address_type: &str) -> Result<Page, Failure> {
    let text = String::from_utf8_lossy(body);
    let document = Document::parse(text.trim_start()).ok();
    let root = document.as_ref().map(Document::root_element);
    if status != 200 {
        let code = root.and_then(|root| root.descendants().find(|node| node.tag_name().name() == "Code")?.text());
        return Err(classify(status, code.unwrap_or_default().trim()));
    }
    let Some(root) = root.filter(|root| root.tag_name().name() == "DescribeInstancesResponse") else {
        return Err(Failure::Transient("EC2's response is not a list of instances: check the endpoint".to_owned()));
    };

    // The path must be exact, because an instance's interfaces also have elements named `privateIpAddress`.
    let path = match address_type {
        "public_v4" => "ipAddress",
        "public_v6" => "networkInterfaceSet/item/ipv6AddressesSet/item/ipv6Address",
        _ => "privateIpAddress",
    };
    let addresses = texts_at(root, &format!("reservationSet/item/instancesSet/item/{path}"));
    Ok(Page {
        addresses: addresses.into_iter().filter_map(|text| text.parse().ok()).collect(),
        next_token: texts_at(root, "nextToken").pop().map(str::to_owned),
    })
}

/// Returns the nonempty texts of all elements at a path below `root`.
fn texts_at<'a>(root: Node<'a, '_>, path: &str) -> Vec<&'a str> {
    let mut nodes = vec![root];
    for name in path.split('/') {
        nodes = nodes.iter().flat_map(Node::children).filter(|node| node.tag_name().name() == name).collect();
    }
    nodes.iter().filter_map(Node::text).map(str::trim).filter(|text| !text.is_empty()).collect()
}

/// Classifies an error response by its status and its error code.
fn classify(status: u16, code: &str) -> Failure {
    let mut reason = format!("EC2 responded with status {status}");
    if (1..=64).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphanumeric() || c == '.') {
        reason = format!("{reason} ({code})");
    }

    match code {
        "RequestLimitExceeded" | "RequestTimeout" => Failure::Transient(reason),
        _ if code.contains("Throttl") => Failure::Transient(reason),
        // EC2 reports both an expired session token and a wrong clock as `RequestExpired`.
        "AuthFailure"
        | "ExpiredToken"
        | "ExpiredTokenException"
        | "InvalidClientTokenId"
        | "RequestExpired"
        | "SignatureDoesNotMatch" => Failure::Rejected(format!("{reason}: check the credentials and the clock")),
        "UnauthorizedOperation" | "AccessDenied" => {
            Failure::Permanent(format!("{reason}: allow ec2:DescribeInstances in the IAM policy"))
        }
        _ => Failure::from_status(status, reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_type_has_its_own_element() {
        let body = br#"<?xml version="1.0"?><DescribeInstancesResponse xmlns="urn:ec2"><nextToken/>
            <reservationSet><item><instancesSet><item/><item>
              <networkInterfaceSet><item><privateIpAddress>10.0.0.2</privateIpAddress>
                <ipv6AddressesSet><item><ipv6Address>2001:db8::1</ipv6Address></item></ipv6AddressesSet>
              </item></networkInterfaceSet>
              <privateIpAddress>10.0.0.1</privateIpAddress><ipAddress>192.0.2.1</ipAddress>
            </item></instancesSet></item></reservationSet></DescribeInstancesResponse>"#;
        for (address_type, ip) in [("", "10.0.0.1"), ("public_v4", "192.0.2.1"), ("public_v6", "2001:db8::1")] {
            let page = Page { addresses: vec![ip.parse().unwrap()], next_token: None };
            assert_eq!(parse(200, body, address_type), Ok(page));
        }
    }

    #[test]
    fn other_documents_are_errors_and_not_empty_lists() {
        let deep = "<a>".repeat(100_000) + &"</a>".repeat(100_000);
        for body in [deep.as_str(), "", "<html/>", "<DescribeInstancesResponse>"] {
            assert!(parse(200, body.as_bytes(), "").is_err());
        }
    }
}
