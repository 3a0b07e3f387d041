//! The JSON objects for remote execution. Consul does not have these objects.

use bytes::Bytes;

objects! {
    /// A job. It needs one of `Command`, `Args`, `Script` and `Name`.
    schema Job {
        "Command"? command: String = "A shell command.",
        "Args"? args: Vec<String> = "A program and its arguments.",
        "Script"? script: String as "base64" = "A script.",
        "Name"? name: String = "A named command.",
        "Params"? params: BTreeMap<String, String> = "The parameters of the named command.",
        "Node"? node: String = "A regular expression for the targets' node names.",
        "Service"? service: String = "A regular expression for the ID of a target's service.",
        "Tag"? tag: String = "A regular expression for a tag of that service.",
        "ServiceName"? service_name: String = "The name of a service that the targets run.",
        "NodeMeta"? node_meta: BTreeMap<String, String> = "The metadata that the targets have.",
        "Filter"? filter: String = "An expression that selects the targets.",
        "DryRun"? dry_run: bool = "Lists the targets, and runs nothing.",
        "MaxParallel"? max_parallel: i64 as "unsigned" =
            "The number of nodes that run at once (all, or 1 with `WaitHealthy`).",
        "Canary"? canary: String = "The number or share of nodes that run first, such as `10%`.",
        "MaxFailures"? max_failures: i64 as "unsigned" = "The number of failed nodes that a rollout tolerates (0).",
        "WaitHealthy"? wait_healthy: bool = "Waits for each node's checks to pass.",
        "HealthTimeout"? health_timeout: Option<Nanos> = "The limit for that wait (`2m`).",
        "MinHealthyTime"? min_healthy_time: Nanos = "How long the checks must keep passing (`0s`).",
        "Timeout"? timeout: Nanos = "The limit for the command on one node.",
        "Wait"? wait: Option<Nanos> = "How long a node may stay silent (`2s`).",
        "WaitRepl"? wait_repl: Option<Nanos> = "The wait for replication before the job is announced (`200ms`).",
        "Prefix"? prefix: Option<String> = "The key prefix of jobs (`_rexec`).",
        example = r#"{"Command": "uptime", "Node": "^web"}"#
    }

    /// The results of a job, without output.
    schema JobSummary {
        "Acknowledged"? acknowledged: u64 = "The number of nodes that started.",
        "Completed"? completed: u64 = "The number of nodes that ended.",
        "Succeeded"? succeeded: u64 = "The number of nodes that succeeded.",
        "Failed"? failed: u64 = "The number of nodes that failed.",
        "Unfinished"? unfinished: Vec<String> = "The nodes that started, but did not end.",
        "Silent"? silent: Vec<String> = "The nodes that never answered.",
        "Disabled"? disabled: Vec<String> = "The nodes on which remote execution is disabled.",
        "NotStarted"? not_started: Vec<String> = "The nodes that a stopped rollout did not reach.",
        "Seconds"? seconds: Option<f64> as "number | null" =
            "The duration of the job, or in `ended` of the node's command.",
        "Results"? results: Vec<NodeResult> = "The [result](commands.md#exec) of each node.",
        "Skipped"? skipped: Vec<SkippedNode> = "The nodes that were skipped.",
    }

    /// The result of a job on one node.
    schema NodeResult {
        "Node" node: String = "The name of the node.",
        "Status" status: String = "The outcome, such as `succeeded`, `failed` or `timed out`.",
        "Code" code: Option<i64> = "The exit status, or -1 if the command was killed.",
        "Seconds" seconds: Option<f64> = "The duration of the command.",
        "Reason" reason: Option<String> = "The cause of a failure.",
    }

    /// A node that a job skipped.
    schema SkippedNode {
        "Node" node: String = "The name of the node.",
        "Reason" reason: String = "The cause, such as `down` or `disabled`.",
        "Detail" detail: String = "The cause in full.",
    }

    /// One line of a job's progress. Only `finished` has the counts and lists of a summary.
    schema JobEvent {
        ..summary: JobSummary,
        "Event" event: String as "'expected' | 'skipped' | 'bound' | 'session' | 'job' | 'fired' | 'acknowledged' | \
            'heartbeat' | 'line' | 'ended' | 'stopped' | 'finished' | 'failed' | 'left behind' | 'over'" =
            "The kind of event.",
        "Node"? node: String = "The node that the event concerns.",
        "Nodes"? nodes: Option<Vec<String>> as "string[] | null" =
            "In `expected`, the targets. In `fired`, a rollout's next nodes.",
        "Certain"? certain: bool = "In `expected`: whether the list is complete.",
        "Datacenter"? datacenter: String = "In `bound`: the datacenter of the node that owns a remote job's session.",
        "ID"? id: String = "In `session`, the session. In `fired`, the user event.",
        "Text"? text: String = "In `line`: the output, split after 16 KiB.",
        "Code"? code: Option<i64> as "integer | null" = "In `ended`: the exit status, or -1 if the command was killed.",
        "Status"? status: String = "In `ended`: the outcome on the node.",
        "Reason"? reason: Option<String> as "string | null" = "In `skipped` and `ended`: the cause.",
        "Detail"? detail: String = "In `skipped`: the cause in full.",
        "Error"? error: String = "In `failed` and `left behind`: the error.",
        "Outcome"? outcome: String as "'success' | 'unsuccessful' | 'failed' | 'interrupted'" =
            "In `over`: the outcome of the job.",
        example = r#"{"Event": "line", "Node": "web1", "Text": "up 3 days"}"#
    }

    /// A job that has ended.
    schema FinishedJob {
        "ID"? id: String = "The job's session, if one was created.",
        "Began" began: String as "time" = "The start.",
        "Datacenter" datacenter: Option<String> = "The requested datacenter.",
        "Outcome" outcome: String as "'success' | 'unsuccessful' | 'failed' | 'interrupted'" = "The outcome.",
        "Command"? command: String = "The command or arguments.",
        "Name"? name: String = "The named command.",
        "ScriptBytes"? script_bytes: u64 = "The size of the script.",
        "Node" node: String = "The filter for node names.",
        "Service" service: String = "The filter for service IDs.",
        "Tag" tag: String = "The filter for tags.",
        "ServiceName" service_name: String = "The required service.",
        "Filter" filter: String = "The filter expression.",
        "DryRun" dry_run: bool = "Whether the job only listed its targets.",
        "Summary"? summary: Option<JobSummary> = "The `finished` event, if the job ran.",
        "Error"? error: String = "The error, if the job could not run.",
        example = r#"{"ID": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "Began": "2026-01-02T15:04:05Z",
            "Datacenter": null, "Outcome": "success", "Command": "uptime", "Node": "^web", "Service": "", "Tag": "",
            "ServiceName": "", "Filter": "", "DryRun": false, "Summary": {"Acknowledged": 1, "Completed": 1,
            "Succeeded": 1, "Failed": 0}}"#
    }

    /// The destination to which nodes send a job's output.
    struct ExecInbox as "OutputInbox" / ExecInboxJson {
        /// The UUID of the inbox.
        "ID" id: String,
        /// The UUID of the agent that hosts the inbox.
        "Peer" peer: String,
        /// The address of that agent.
        "Address" address: String,
        example = r#"{"ID": "b54fe110-7af5-cafc-d1fb-afc8ba432b1c", "Peer": "fe4b46b9-e338-484c-b8f0-05793e10c5b5",
            "Address": "192.0.2.1:8301"}"#
    }

    /// The output that the caller has received.
    schema OutputProgress {
        "Nodes"? nodes: Vec<NodeProgress> = "The progress for each node.",
        example = r#"{"Nodes": [{"Node": "web1", "Taken": 20, "Have": 25}]}"#
    }

    /// The output that the caller has received from one node.
    schema NodeProgress {
        "Node" node: String = "The name of the node.",
        "Taken"? taken: u64 = "The number of the first chunk that the caller has not processed.",
        "Have"? have: u64 = "The number of the first chunk that the caller has not received.",
    }

    /// A chunk of a node's output.
    struct ExecChunk as "OutputChunk" / ExecChunkJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The position of the chunk in the node's output.
        "Number" number: u32,
        /// The output.
        "Output" output: Bytes as "base64" => Base64<'a>,
        example = r#"{"Node": "web1", "Number": 25, "Output": "dXAgMyBkYXlzCg=="}"#
    }
}
