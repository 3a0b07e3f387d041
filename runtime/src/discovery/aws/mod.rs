//! Finds EC2 instances by tag, for `retry_join = ["provider=aws ..."]`.
//!
//! A lookup keeps nothing for the next one. Lookups are rare, so each obtains current credentials.
//!
//! Errors never quote a response body. The metadata services respond with credentials, and AWS repeats the session
//! token in its message about a wrong signature.

mod credentials;
mod endpoints;
mod metadata;
mod response;
mod retry;
mod signature;

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use lictor_core::discovery::{CloudEntry, MAX_ADDRESSES, TIMEOUT};
use lictor_core::log_text::redact;
use tokio::time::{Instant, timeout_at};
use url::{Url, form_urlencoded};

use crate::check_runner::HttpClient;
use credentials::Credentials;
use endpoints::Environment;
pub use endpoints::check_ec2_location;
use metadata::Metadata;
use response::Page;
use retry::{Backoff, Failure};
use signature::Scope;

/// The timeout of one request to EC2.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a page. An instance takes about 10 KiB.
const MAX_PAGE_BYTES: usize = 16 << 20;
/// The maximum number of pages in one lookup.
const MAX_PAGES: usize = 200;

/// Returns the addresses of the running instances that an entry selects. Fails if there are none.
pub(super) async fn addresses(client: &HttpClient, entry: &CloudEntry) -> Result<Vec<IpAddr>, String> {
    let environment = Environment::from_process();
    let metadata = Metadata::new(client, &environment);
    let mut lookup = Lookup { client, entry, environment: &environment, metadata, region: None, credentials: None };
    let deadline = Instant::now() + TIMEOUT;

    let mut found = Vec::new();
    let mut token = None;
    for _ in 0..MAX_PAGES {
        let page = lookup.page_with_retries(token.as_deref(), deadline).await?;
        found.extend(page.addresses);

        // Only a missing token ends the list. A filter can leave any page empty.
        if page.next_token.is_none() || found.len() >= MAX_ADDRESSES {
            if found.is_empty() {
                let region = lookup.region.unwrap_or_default();
                return Err(format!("no running instance in {region} has the tag and an address of the wanted type"));
            }
            return Ok(found);
        }
        if page.next_token == token {
            return Err("EC2 returned the same page twice".to_owned());
        }
        token = page.next_token;
    }
    Err(format!("EC2 returned more than {MAX_PAGES} pages"))
}

/// The state that the requests of one lookup share.
struct Lookup<'a> {
    client: &'a HttpClient,
    entry: &'a CloudEntry,
    environment: &'a Environment,
    metadata: Metadata<'a>,
    region: Option<String>,
    credentials: Option<Credentials>,
}

impl Lookup<'_> {
    /// Requests a page until it arrives, or until another attempt is pointless.
    async fn page_with_retries(&mut self, token: Option<&str>, deadline: Instant) -> Result<Page, String> {
        let mut backoff = Backoff::default();
        let mut was_renewed = false;
        let mut last_failure = String::new();
        loop {
            let Ok(result) = timeout_at(deadline, self.page(token)).await else {
                return Err(format!("timed out after {TIMEOUT:?}{last_failure}"));
            };
            let failure = match result {
                Ok(page) => return Ok(page),
                Err(failure) => failure,
            };

            let secrets = self.credentials.as_ref().map(Credentials::secrets).unwrap_or_default();
            let reason = redact(failure.reason(), &secrets).into_owned();
            let is_renewable = self.credentials.as_ref().is_some_and(|credentials| credentials.is_renewable);
            match failure {
                Failure::Transient(_) => {}
                Failure::Rejected(_) if is_renewable && !was_renewed => {
                    self.credentials = None;
                    was_renewed = true;
                }
                Failure::Rejected(_) | Failure::Permanent(_) => return Err(reason),
            }

            match backoff.next_delay().filter(|delay| Instant::now() + *delay < deadline) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(reason),
            }
            last_failure = format!(": {reason}");
        }
    }

    /// Requests a page once. First obtains the region and the credentials, if they are not known.
    async fn page(&mut self, token: Option<&str>) -> Result<Page, Failure> {
        let region = match self.region.take() {
            Some(region) => region,
            None => self.find_region().await?,
        };
        let region = self.region.insert(region);
        let url = endpoints::ec2(self.entry, self.environment, region).map_err(Failure::Permanent)?;
        let credentials = match self.credentials.take() {
            Some(credentials) => credentials,
            None => credentials::find(self.entry, self.environment, &mut self.metadata).await?,
        };
        let credentials = self.credentials.insert(credentials);

        let form = describe_instances(self.entry, token);
        let scope = Scope { region, service: "ec2", time: SystemTime::now() };
        let headers = signature::signed_headers(&url, &form, credentials, &scope);
        let sent = self.client.request("POST", url.as_str(), &headers, form, MAX_PAGE_BYTES);
        let (status, body) = retry::within(REQUEST_TIMEOUT, sent).await.map_err(|why| transport_failure(&url, &why))?;

        // Parsing a large page would stall the other tasks of this thread.
        let address_type = self.entry.get("addr_type").unwrap_or_default().to_owned();
        let parsed = tokio::task::spawn_blocking(move || response::parse(status, &body, &address_type)).await;
        parsed.unwrap_or_else(|_| Err(Failure::Permanent("parsing EC2's response was interrupted".to_owned())))
    }

    async fn find_region(&mut self) -> Result<String, Failure> {
        let from_environment = || self.environment.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        match self.entry.get("region").or_else(from_environment) {
            Some(region) => Ok(region.to_owned()),
            None => self.metadata.region().await.map_err(|failure| failure.after("the entry has no region")),
        }
    }
}

fn transport_failure(url: &Url, why: &str) -> Failure {
    Failure::Transient(format!("the request to EC2 at {} failed: {why}", url.authority()))
}

/// Returns the body of a `DescribeInstances` request.
fn describe_instances(entry: &CloudEntry, token: Option<&str>) -> String {
    form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", "DescribeInstances")
        .append_pair("Version", "2016-11-15")
        .append_pair("Filter.1.Name", &format!("tag:{}", entry.get("tag_key").unwrap_or_default()))
        .append_pair("Filter.1.Value.1", entry.get("tag_value").unwrap_or_default())
        .append_pair("Filter.2.Name", "instance-state-name")
        .append_pair("Filter.2.Value.1", "running")
        .append_pair("MaxResults", &MAX_ADDRESSES.to_string())
        .extend_pairs(token.map(|token| ("NextToken", token)))
        .finish()
}
