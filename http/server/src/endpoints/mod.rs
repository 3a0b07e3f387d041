//! The endpoints that need a stream, a file or the host process. [`lictor_api`] translates every other request into a single call.

pub(crate) mod changes;
mod host;
mod jobs;
mod metrics;
mod process;
mod rotation;
mod snapshot;

use lictor_api::ServerTask;

use crate::exchange::Exchange;
use crate::options::Options;
use crate::response::{self, HttpResponse};
use crate::served::MetricsFormat;

/// The state of the snapshot and remote execution endpoints.
pub(crate) struct Endpoints {
    snapshots: snapshot::Limits,
    jobs: jobs::Jobs,
}

impl Endpoints {
    pub(crate) fn new(options: &Options) -> Self {
        let snapshots = snapshot::Limits::new(options.snapshot_bytes, options.body_stall, options.spool.clone());
        Self { snapshots, jobs: jobs::Jobs::new(options.remote_exec, options.restrictions.clone()) }
    }

    /// Runs a `ServerTask` that has already been authorized.
    pub(crate) async fn serve(
        &self,
        task: ServerTask,
        mut exchange: Exchange<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        match task {
            ServerTask::DescribeHost => host::answer(exchange).await,
            ServerTask::JsonMetrics => metrics::answer(exchange, MetricsFormat::Json).await,
            ServerTask::PrometheusMetrics => metrics::answer(exchange, MetricsFormat::Prometheus).await,
            ServerTask::Reload => process::reload(exchange).await,
            ServerTask::Monitor => Ok(process::monitor(&exchange)),
            ServerTask::SaveSnapshot => snapshot::send_archive(exchange, &self.snapshots).await,
            ServerTask::RestoreSnapshot => snapshot::receive_archive(exchange, &self.snapshots).await,
            ServerTask::ListJobs => Ok(jobs::list(&exchange, &self.jobs)),
            ServerTask::StartJob => jobs::start(exchange, &self.jobs).await,
            ServerTask::BeginRotation { generation } => rotation::begin(exchange, generation).await,
            ServerTask::TranslateRules => Ok(response::of(lictor_api::translate_rules(&exchange.read_body().await?))),
        }
    }
}
