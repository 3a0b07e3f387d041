//! The JSON objects for prepared queries.

objects! {
    /// A prepared query to create or replace.
    schema QueryDefinition {
        "Service" service: QueryService = "The instances to select.",
        "Name"? name: String = "A unique name.",
        "Session"? session: String = "A session whose end deletes the query.",
        "Token"? token: String = "The token for executing the query (the caller's).",
        "DNS"? dns: Option<QueryDns> = "An object with the `TTL` of DNS answers.",
        "Template"? template: Option<QueryTemplate> =
            "Makes the query a template, which expands `${name.full}`, `${name.prefix}`, `${name.suffix}` and \
             `${match(N)}`.",
        example = r#"{"Name": "web", "Service": {"Service": "web", "OnlyPassing": true}}"#
    }

    /// The instances that a prepared query selects.
    schema QueryService / QueryServiceJson<'a> {
        "Service" service: String => &'a str = "The name of the service.",
        "Failover" failover: QueryFailover as "?" => QueryFailoverJson<'a> =
            "The other datacenters to try. If none has instances and one is unreachable, the empty result has the \
             header `X-Lictor-Warning`, and DNS answers `SERVFAIL`.",
        "OnlyPassing" only_passing: bool as "?" = "Excludes instances with warnings.",
        "Near" near: String as "?" => &'a str = "Sorts by distance from a node, `_agent` or `_ip`.",
        "Tags" tags: Option<Vec<String>> as "?" => Option<&'a [String]> = "The required tags. `!tag` excludes a tag.",
        "NodeMeta" node_meta: BTreeMap<String, String> as "?" => &'a BTreeMap<String, String> =
            "The required node metadata.",
        "ServiceMeta" service_meta: BTreeMap<String, String> as "?" => &'a BTreeMap<String, String> =
            "The required service metadata.",
        "IgnoreCheckIDs" ignored_checks: Vec<String> as "string[] | null?" => Option<&'a [String]> =
            "The checks to ignore.",
        "Connect" connect: bool as "?" = "Matches nothing, because Lictor has no service mesh.",
    }

    /// The datacenters that a prepared query tries if it finds no instances.
    schema QueryFailover / QueryFailoverJson<'a> {
        "NearestN" nearest_n: i64 as "?" = "The number of nearest datacenters to try first.",
        "Datacenters" datacenters: Option<Vec<String>> as "?" => Option<&'a [String]> = "The datacenters to try next.",
    }

    /// The settings of a query template.
    schema QueryTemplate / QueryTemplateJson<'a> {
        "Type" kind: String as "?" => &'a str = "`name_prefix_match`, or an empty string for a plain query.",
        "Regexp" regexp: String as "?" => &'a str = "The regular expression for `${match(N)}`.",
        "RemoveEmptyTags" remove_empty_tags: bool as "?" = "Removes tags that are empty after expansion.",
    }

    /// The DNS settings of a prepared query.
    schema QueryDns / QueryDnsJson<'a> {
        "TTL" ttl: String as "?" => &'a str = "The TTL of DNS answers as a duration, or an empty string.",
    }

    /// A prepared query.
    schema Query {
        ..definition: QueryDefinition,
        "ID" id: String = "The UUID.",
        "CreateIndex" create_index: u64 = "The index of the write that created the query.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the query.",
    }

    /// The metadata of a read that never blocks.
    schema ReadMetadata {
        "Index" index: u64 = "Always 0.",
        "LastContact" last_contact: u64 = "The nanoseconds since the last contact with the leader.",
        "KnownLeader" known_leader: bool = "Whether the answering server knows a leader.",
    }

    /// The result of a prepared query.
    schema QueryResult {
        ..metadata: ReadMetadata,
        "Service" service: String = "The name of the service.",
        "Nodes" nodes: Vec<ServiceHealth> = "The matching instances.",
        "DNS" dns: QueryDns = "The DNS settings.",
        "Datacenter" datacenter: String = "The datacenter of the instances.",
        "Failovers" failovers: u64 = "The number of other datacenters that were tried.",
    }

    /// The prepared query that matches a name.
    schema QueryExplanation {
        ..metadata: ReadMetadata,
        "Query" query: Query = "The query, with its variables filled in.",
    }
}
