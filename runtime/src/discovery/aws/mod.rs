//! Finds EC2 instances by tag, for `retry_join = ["provider=aws ..."]`.
//!
//! A lookup keeps nothing for the next one. Lookups are rare, so each obtains current credentials.
//!
//! Errors never quote a response body. The metadata services respond with credentials, and AWS repeats the session
//! token in its message about a wrong signature.

mod credentials;
mod endpoints;
mod ignored;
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
pub use ignored::ignored_aws_settings;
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
/// The number of instances per page, which is EC2's maximum. EC2 may apply the filter after it has cut a page, so the
/// number of pages can follow the size of the account.
const PAGE_INSTANCES: usize = 1000;

/// The variables that name a region, in order of precedence.
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// Returns the addresses of the running instances that an entry selects. Fails if there are none.
pub(super) async fn addresses(client: &HttpClient, entry: &CloudEntry) -> Result<Vec<IpAddr>, String> {
    let environment = Environment::from_process();
    let mut lookup = Lookup {
        client,
        entry,
        environment: &environment,
        metadata: Metadata::new(client, &environment),
        deadline: Instant::now() + TIMEOUT,
        region: entry.get("region").or_else(|| environment.first(&REGION_VARIABLES)).map(str::to_owned),
        credentials: None,
        page_instances: PAGE_INSTANCES,
    };

    // An ignored setting may be the real cause of any failure. Another identity may even belong to another account.
    let result = lookup.search().await;
    result.map_err(|why| [vec![why], ignored::settings(entry, &environment)].concat().join(". "))
}

/// The state that the requests of one lookup share.
struct Lookup<'a> {
    client: &'a HttpClient,
    entry: &'a CloudEntry,
    environment: &'a Environment,
    metadata: Metadata<'a>,
    deadline: Instant,
    /// The region to search, or `None` until the metadata service has named it.
    region: Option<String>,
    credentials: Option<Credentials>,
    page_instances: usize,
}

impl Lookup<'_> {
    /// Searches the first region. If the environment has named that region and it has no match, also searches this
    /// machine's own region, because the variable may be meant for another service.
    async fn search(&mut self) -> Result<Vec<IpAddr>, String> {
        let variable = REGION_VARIABLES.into_iter().find(|name| self.environment.get(name).is_some());
        let variable = variable.filter(|_| self.entry.get("region").is_none());
        let found = self.list().await.map_err(|why| match variable {
            Some(variable) => format!("{why} (the region comes from {variable})"),
            None => why,
        })?;
        if !found.is_empty() {
            return Ok(found);
        }

        let first = self.region.take().unwrap_or_default();
        let none_in_first = no_instance(&first);
        if variable.is_none() {
            return Err(none_in_first);
        }

        // The request is not retried, because it always fails outside AWS.
        let own = match timeout_at(self.deadline, self.metadata.region()).await {
            Ok(Ok(own)) if own == first => return Err(none_in_first),
            Ok(Ok(own)) => own,
            Ok(Err(failure)) => {
                return Err(format!("{none_in_first}, and this machine's region is unknown: {}", failure.reason()));
            }
            Err(_) => return Err(format!("{none_in_first}, and no time was left for this machine's region")),
        };
        self.region = Some(own.clone());
        match self.list().await {
            Ok(found) if found.is_empty() => Err(no_instance(&format!("{first} or {own}"))),
            Ok(found) => Ok(found),
            Err(why) => Err(format!("{none_in_first}, and the search of this machine's region failed: {why}")),
        }
    }

    /// Returns the matching addresses in the current region. The result is empty only if the list was read to its end.
    ///
    /// One server is enough to join, so a failure does not discard the addresses of earlier pages.
    async fn list(&mut self) -> Result<Vec<IpAddr>, String> {
        let mut found = Vec::new();
        match self.read_pages(&mut found).await {
            Ok(()) => {}
            Err(why) if found.is_empty() => return Err(why),
            Err(why) => tracing::warn!("the discovery for provider=aws uses an incomplete list of instances: {why}"),
        }
        Ok(found)
    }

    /// Adds the addresses of each page to `found`.
    async fn read_pages(&mut self, found: &mut Vec<IpAddr>) -> Result<(), String> {
        let mut token = None;
        for _ in 0..MAX_PAGES {
            let page = self.page_with_retries(token.as_deref()).await?;
            found.extend(page.addresses);

            // Only a missing token ends the list. A filter can leave any page empty.
            if page.next_token.is_none() || found.len() >= MAX_ADDRESSES {
                return Ok(());
            }
            if page.next_token == token {
                return Err("EC2 returned the same page twice".to_owned());
            }
            token = page.next_token;
        }
        Err(format!("EC2 returned more than {MAX_PAGES} pages"))
    }

    /// Requests a page until it arrives, or until another attempt is pointless.
    async fn page_with_retries(&mut self, token: Option<&str>) -> Result<Page, String> {
        let mut backoff = Backoff::default();
        let mut was_renewed = false;
        let mut last_failure = String::new();
        loop {
            let Ok(result) = timeout_at(self.deadline, self.page(token)).await else {
                return Err(format!("timed out after {TIMEOUT:?}{last_failure}"));
            };
            let failure = match result {
                Ok(page) => return Ok(page),
                Err(failure) => failure,
            };

            let secrets = self.credentials.as_ref().map_or_default(Credentials::secrets);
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

            match backoff.next_delay().filter(|delay| Instant::now() + *delay < self.deadline) {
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
            None => self.metadata.region().await.map_err(|failure| failure.after("the entry has no region"))?,
        };
        let region = self.region.insert(region);
        let url = endpoints::ec2(self.entry, self.environment, region).map_err(Failure::Permanent)?;
        let credentials = match self.credentials.take() {
            Some(credentials) => credentials,
            None => credentials::find(self.entry, self.environment, &mut self.metadata).await?,
        };
        let credentials = self.credentials.insert(credentials);

        let form = describe_instances(self.entry, self.page_instances, token);
        let scope = Scope { region, service: "ec2", time: SystemTime::now() };
        let headers = signature::signed_headers(&url, &form, credentials, &scope);
        let sent = self.client.request("POST", url.as_str(), &headers, form, MAX_PAGE_BYTES);
        let (status, body) = retry::within(REQUEST_TIMEOUT, sent).await.map_err(|why| {
            // The page may have been too large for the limits on bytes or time.
            self.page_instances = MAX_ADDRESSES;
            transport_failure(&url, &why)
        })?;

        // Parsing a large page would stall the other tasks of this thread.
        let address_type = self.entry.get("addr_type").unwrap_or_default().to_owned();
        let parsed = tokio::task::spawn_blocking(move || response::parse(status, &body, &address_type)).await;
        parsed.unwrap_or_else(|_| Err(Failure::Permanent("parsing EC2's response was interrupted".to_owned())))
    }
}

fn no_instance(regions: &str) -> String {
    format!("no running instance in {regions} has the tag and an address of the wanted type")
}

fn transport_failure(url: &Url, why: &str) -> Failure {
    Failure::Transient(format!("the request to EC2 at {} failed: {why}", url.authority()))
}

/// Returns the body of a `DescribeInstances` request.
fn describe_instances(entry: &CloudEntry, page_instances: usize, token: Option<&str>) -> String {
    form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", "DescribeInstances")
        .append_pair("Version", "2016-11-15")
        .append_pair("Filter.1.Name", &format!("tag:{}", entry.get("tag_key").unwrap_or_default()))
        .append_pair("Filter.1.Value.1", entry.get("tag_value").unwrap_or_default())
        .append_pair("Filter.2.Name", "instance-state-name")
        .append_pair("Filter.2.Value.1", "running")
        .append_pair("MaxResults", &page_instances.to_string())
        .extend_pairs(token.map(|token| ("NextToken", token)))
        .finish()
}
