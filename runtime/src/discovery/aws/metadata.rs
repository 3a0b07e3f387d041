//! Reads from the instance metadata service (IMDS), and from its counterparts for containers.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use url::Url;

use super::endpoints::{self, Environment};
use super::retry::{self, Failure};
use crate::check_runner::HttpClient;
use crate::error::describe;

/// The timeout of one request. The services run on the same machine.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of a response or of a token file.
const MAX_BYTES: usize = 1 << 20;
/// The lifetime of a session token, which must exceed that of a lookup.
const SESSION_SECONDS: &str = "300";

const INSTANCE: &str = "the instance metadata service";
const CONTAINER: &str = "the container's metadata service";

/// Request headers, as names and values.
type Headers = Vec<(&'static str, String)>;

/// A client of the metadata services.
pub(super) struct Metadata<'a> {
    client: HttpClient,
    environment: &'a Environment,
    /// The headers of the current IMDS session. They are empty for IMDSv1.
    session: Option<Headers>,
}

impl<'a> Metadata<'a> {
    pub(super) fn new(client: &HttpClient, environment: &'a Environment) -> Self {
        // A proxy would see the credentials, or return those of its own machine.
        Self { client: client.without_proxies(), environment, session: None }
    }

    /// Returns the region of this ECS task or EC2 instance.
    pub(super) async fn region(&mut self) -> Result<String, Failure> {
        let Some(url) = endpoints::task_metadata(self.environment).map_err(Failure::Permanent)? else {
            return self.read_instance("placement/region").await;
        };
        let text = self.send(CONTAINER, "GET", &url, &[]).await?.into_text()?;
        let task: Value = serde_json::from_str(&text).unwrap_or_default();
        let region = task["TaskARN"].as_str().and_then(|arn| arn.split(':').nth(3));
        region.map(str::to_owned).ok_or_else(|| Failure::Permanent(format!("{CONTAINER} returned no task ARN")))
    }

    /// Returns the credentials of the container's role as JSON, or `None` if there is no such role.
    pub(super) async fn container_role(&self) -> Result<Option<String>, Failure> {
        let Some(url) = endpoints::container_credentials(self.environment).map_err(Failure::Permanent)? else {
            return Ok(None);
        };
        let headers = Headers::from_iter(self.container_token().await?.map(|token| ("Authorization", token)));
        let response = self.send(CONTAINER, "GET", &url, &headers).await?;
        if response.status == 404 { Ok(None) } else { response.into_text().map(Some) }
    }

    /// Returns the credentials of the instance's role as JSON.
    pub(super) async fn instance_role(&mut self) -> Result<String, Failure> {
        let roles = self.read_instance("iam/security-credentials/").await?;
        let role = roles.lines().next().ok_or_else(|| Failure::Permanent("the instance has no IAM role".to_owned()))?;
        self.read_instance(&format!("iam/security-credentials/{role}")).await
    }

    /// Returns the container's authorization token. The file is read each time, because EKS rotates the token.
    async fn container_token(&self) -> Result<Option<String>, Failure> {
        const VARIABLE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
        let Some(path) = self.environment.get(VARIABLE).map(PathBuf::from) else {
            return Ok(self.environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned));
        };
        let read = tokio::task::spawn_blocking(move || lictor_tls::read_file(&path, MAX_BYTES as u64)).await;
        match read.unwrap_or_else(|error| Err(error.into())) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
            Err(error) => Err(Failure::Permanent(format!("{VARIABLE} cannot be read: {}", describe(&error)))),
        }
    }

    /// Reads a path below `meta-data/`. A failure ends the session, so that a retry obtains a new token.
    async fn read_instance(&mut self, path: &str) -> Result<String, Failure> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.open_session().await?,
        };
        let url = self.instance_url(&format!("meta-data/{path}"))?;
        let response = self.send(INSTANCE, "GET", &url, &session).await?;
        if response.status == 401 {
            let reason =
                format!("{INSTANCE} requires a valid token: for a container, set the instance's hop limit to 2");
            return Err(Failure::Transient(reason));
        }

        let text = response.into_text()?;
        self.session = Some(session);
        Ok(text)
    }

    /// Obtains an IMDSv2 token, and returns the headers that present the token.
    async fn open_session(&self) -> Result<Headers, Failure> {
        let lifetime = [("X-aws-ec2-metadata-token-ttl-seconds", SESSION_SECONDS.to_owned())];
        let url = self.instance_url("api/token")?;
        let response = self.send(INSTANCE, "PUT", &url, &lifetime).await;

        // With a hop limit of 1, the token never reaches a container. AWS's SDKs then use IMDSv1 too.
        let is_unavailable = matches!(response, Err(_) | Ok(Response { status: 403..=405, .. }));
        if is_unavailable && !self.environment.is("AWS_EC2_METADATA_V1_DISABLED", "true") {
            return Ok(Headers::new());
        }
        Ok(vec![("X-aws-ec2-metadata-token", response?.into_text()?)])
    }

    fn instance_url(&self, path: &str) -> Result<Url, Failure> {
        endpoints::instance_metadata(self.environment, path).map_err(Failure::Permanent)
    }

    async fn send(
        &self,
        service: &'static str,
        method: &str,
        url: &Url,
        headers: &[(&'static str, String)],
    ) -> Result<Response, Failure> {
        let sent = self.client.request(method, url.as_str(), headers, String::new(), MAX_BYTES);
        let failed = |why| Failure::Transient(format!("the request to {service} failed: {why}"));
        let (status, body) = retry::within(TIMEOUT, sent).await.map_err(failed)?;
        Ok(Response { service, status, text: String::from_utf8_lossy(&body).trim().to_owned() })
    }
}

struct Response {
    service: &'static str,
    status: u16,
    text: String,
}

impl Response {
    /// Returns the body. Fails unless the status is 200.
    fn into_text(self) -> Result<String, Failure> {
        match self.status {
            200 => Ok(self.text),
            status => Err(Failure::from_status(status, format!("{} responded with status {status}", self.service))),
        }
    }
}
