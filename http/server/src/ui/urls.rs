//! Parses and formats the URLs of UI pages. The paths match those of Consul's UI, so that existing bookmarks and links
//! in runbooks keep working.

use std::fmt;

use lictor_core::api::kv::Key;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use uuid::Uuid;

use lictor_api::UiPath;
use lictor_api::params::Params;
use lictor_api::path;
use lictor_api::text;

/// The maximum number of characters in a search.
const SEARCH_CHARS: usize = 256;

/// The maximum length of an object name in a link, in bytes. A longer name might not fit in a URL after
/// percent-encoding.
const NAME_BYTES: usize = 16 << 10;

/// The maximum length in bytes of the `?state=` and `?sort=` values.
const WORD_BYTES: usize = 16;

/// The maximum length of a datacenter's name in bytes.
const DATACENTER_BYTES: usize = 255;

/// The page that a URL refers to. In the variants that hold an `Option`, `None` selects the list and `Some` selects a
/// single item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Page {
    Overview,
    Activity,
    Services(Option<String>),
    Nodes(Option<String>),
    /// The keys under a prefix, which is either empty or ends with a slash.
    Folder(Key),
    Key(Key),
    /// An operation on a folder or a key, such as an import or an export.
    KeyTool(KeyTool, Key),
    /// Sessions and their locks.
    Locks(Option<Uuid>),
    Servers,
    Access(Records, Option<Uuid>),
    /// The form that edits an ACL record, or creates a record if the ID is `None`.
    AccessForm(Records, Option<Uuid>),
    /// The results of the combined search over services, nodes and keys.
    Find,
    Unknown,
}

/// A page under `keys/` that operates on the folder or key given by `?name=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyTool {
    New,
    History,
    Import,
    Export,
    Delete,
    /// The list of deleted keys that have a history.
    Deleted,
}

impl KeyTool {
    const ALL: [Self; 6] = [Self::New, Self::History, Self::Import, Self::Export, Self::Delete, Self::Deleted];

    const fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::History => "history",
            Self::Import => "import",
            Self::Export => "export",
            Self::Delete => "delete",
            Self::Deleted => "deleted",
        }
    }
}

/// A kind of ACL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Records {
    Tokens,
    Policies,
    Roles,
}

impl Records {
    pub(super) const ALL: [Self; 3] = [Self::Tokens, Self::Policies, Self::Roles];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Tokens => "tokens",
            Self::Policies => "policies",
            Self::Roles => "roles",
        }
    }
}

/// A parsed page URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// The path below which the client reaches the UI.
    pub(super) root: UiPath,
    pub(super) datacenter: String,
    pub(super) page: Page,
    /// `?q=`: the text by which the list is filtered.
    pub(super) search: String,
    /// `?state=`: the state or subject by which the list is filtered, or an empty string for no filter.
    pub(super) state: String,
    /// `?sort=`: the sort column, prefixed with `-` for descending order, or an empty string for the default order.
    pub(super) sort: String,
    /// `?page=`: the page number of the list. This field is zero-based, unlike the URL parameter.
    pub(super) list_page: usize,
    /// `?part=`: the page number of the detail pane. This field is zero-based, unlike the URL parameter.
    pub(super) detail_page: usize,
}

impl Place {
    pub(super) fn new(root: &UiPath, datacenter: &str, page: Page) -> Self {
        let (search, state, sort) = Default::default();
        Self {
            root: root.clone(),
            datacenter: datacenter.to_owned(),
            page,
            search,
            state,
            sort,
            list_page: 0,
            detail_page: 0,
        }
    }

    /// Parses a decoded path below `/ui/` and its query parameters, for a client that reaches the UI at `root`. Returns
    /// `None` if there is no such page.
    pub(super) fn parse(root: &UiPath, path: &[u8], params: &Params<'_>) -> Option<Self> {
        let (datacenter, rest) = split(path.strip_prefix(b"/ui/")?);
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        if datacenter.len() > DATACENTER_BYTES || !datacenter.iter().all(is_plain) {
            return None;
        }
        let (section, rest) = split(rest);
        let query_name = params.first("name").filter(|name| !name.is_empty());
        // A segment after the name selects a tab in Consul's UI, and is ignored.
        let name = query_name.or(Some(split(rest).0)).filter(|name| !name.is_empty()).map(text);
        let id = |id: &[u8]| if id.is_empty() { Some(None) } else { Uuid::try_parse_ascii(id).ok().map(Some) };
        let page = match section {
            b"" | b"overview" => Page::Overview,
            b"activity" => Page::Activity,
            b"services" => Page::Services(name),
            b"nodes" => Page::Nodes(name),
            b"kv" => match (query_name, rest.strip_suffix(b"/edit")) {
                (Some(key), _) if rest == b"edit" => Page::Key(Key::copy_from_slice(key)),
                (None, Some(key)) => Page::Key(Key::copy_from_slice(key)),
                (None, None) if rest == b"create" || rest.ends_with(b"/create") => {
                    Page::KeyTool(KeyTool::New, Key::copy_from_slice(rest.strip_suffix(b"create")?))
                }
                _ => match query_name.unwrap_or(rest) {
                    folder @ ([] | [.., b'/']) => Page::Folder(Key::copy_from_slice(folder)),
                    key => Page::Key(Key::copy_from_slice(key)),
                },
            },
            b"keys" => {
                let tool = KeyTool::ALL.into_iter().find(|tool| tool.name().as_bytes() == rest)?;
                Page::KeyTool(tool, Key::copy_from_slice(query_name.unwrap_or_default()))
            }
            b"locks" => Page::Locks(id(rest)?),
            b"servers" => Page::Servers,
            b"acls" => {
                let (kind, rest) = split(rest);
                let records =
                    Records::ALL.into_iter().find(|records| kind.is_empty() || records.name().as_bytes() == kind);
                match split(rest) {
                    (b"create", b"") => Page::AccessForm(records?, None),
                    (record, b"edit") => Page::AccessForm(records?, id(record)?),
                    _ => Page::Access(records?, id(rest)?),
                }
            }
            b"find" => Page::Find,
            _ => return None,
        };
        let number = |name| params.text(name).and_then(|number| number.parse::<usize>().ok()).unwrap_or(1).max(1) - 1;
        let word =
            |name| params.first(name).filter(|word| word.len() <= WORD_BYTES && word.iter().all(is_plain)).map(text);
        Some(Self {
            root: root.clone(),
            state: word("state").unwrap_or_default(),
            sort: word("sort").unwrap_or_default(),
            datacenter: text(datacenter).to_ascii_lowercase(),
            page,
            search: params.text("q").unwrap_or_default().trim().chars().take(SEARCH_CHARS).collect(),
            list_page: number("page"),
            detail_page: number("part"),
        })
    }

    /// Corrects a service or node name that contains an encoded slash, as in `services/a%2Fb`. Once the path is
    /// decoded, that slash looks like a path separator. This method therefore takes the name from the undecoded
    /// `raw_path`.
    pub(super) fn with_escaped_name(mut self, raw_path: &str) -> Self {
        // The name follows the datacenter and the section.
        let position = self.root.as_str().matches('/').count() + 2;
        let escaped = raw_path.split('/').nth(position).and_then(path::decode).filter(|name| name.contains(&b'/'));
        if let (Page::Services(Some(name)) | Page::Nodes(Some(name)), Some(escaped)) = (&mut self.page, escaped) {
            *name = text(&escaped);
        }
        self
    }

    /// Returns the URL of another page in the same datacenter.
    pub(super) fn to(&self, page: Page) -> Self {
        let name_bytes = match &page {
            Page::Services(Some(name)) | Page::Nodes(Some(name)) => name.len(),
            Page::Folder(key) | Page::Key(key) | Page::KeyTool(_, key) => key.len(),
            _ => 0,
        };
        self.in_datacenter(&self.datacenter, if name_bytes > NAME_BYTES { Page::Unknown } else { page })
    }

    /// Returns the URL of a page in any datacenter.
    pub(super) fn in_datacenter(&self, datacenter: &str, page: Page) -> Self {
        Self::new(&self.root, datacenter, page)
    }

    /// Returns the URL of another page. The new URL keeps the current search text and the list's page number.
    pub(super) fn beside(&self, page: Page) -> Self {
        Self { search: self.search.clone(), list_page: self.list_page, ..self.to(page) }
    }

    /// Returns the URL of a service's page.
    pub(super) fn service(&self, name: &str) -> Self {
        self.to(Page::Services(Some(name.to_owned())))
    }

    /// Returns the URL of a node's page.
    pub(super) fn node(&self, name: &str) -> Self {
        self.to(Page::Nodes(Some(name.to_owned())))
    }

    /// Returns the page's URL path and an optional value for the `?name=` parameter. An object's name normally goes in
    /// the path. A name such as `..` goes in the parameter instead, because browsers or the API would normalize it in a
    /// path.
    pub(super) fn path(&self) -> (String, Option<&[u8]>) {
        fn named<'n>(section: &str, name: Option<&'n str>) -> (String, Option<&'n [u8]>) {
            match name {
                Some(name) if name.contains('/') || matches!(name, "." | "..") => {
                    (section.to_owned(), Some(name.as_bytes()))
                }
                Some(name) => (format!("{section}/{}", path::encode(name.as_bytes())), None),
                None => (section.to_owned(), None),
            }
        }
        fn of_key<'k>(key: &'k [u8], suffix: &str) -> (String, Option<&'k [u8]>) {
            let path = [b"/", key, suffix.as_bytes()].concat();
            match path::clean(&path) {
                None => (format!("kv{}", path::encode(&path)), None),
                Some(_) => (format!("kv/{}", suffix.trim_start_matches('/')), Some(key)),
            }
        }
        let with_id = |section: &str, id: &Option<Uuid>| match id {
            Some(id) => (format!("{section}/{id}"), None),
            None => (section.to_owned(), None),
        };
        let (below, query_name) = match &self.page {
            Page::Services(name) => named("services", name.as_deref()),
            Page::Nodes(name) => named("nodes", name.as_deref()),
            Page::Folder(prefix) => of_key(prefix, ""),
            Page::Key(key) => of_key(key, "/edit"),
            Page::KeyTool(tool, key) => (format!("keys/{}", tool.name()), (!key.is_empty()).then_some(&key[..])),
            Page::AccessForm(records, None) => (format!("acls/{}/create", records.name()), None),
            Page::AccessForm(records, Some(id)) => (format!("acls/{}/{id}/edit", records.name()), None),
            Page::Locks(id) => with_id("locks", id),
            Page::Overview => named("overview", None),
            Page::Activity => named("activity", None),
            Page::Servers => named("servers", None),
            Page::Access(records, id) => with_id(&format!("acls/{}", records.name()), id),
            Page::Find => named("find", None),
            Page::Unknown => named("unknown", None),
        };
        (format!("{}{}/{below}", self.root, path::encode(self.datacenter.as_bytes())), query_name)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, query_name) = self.path();
        let number = |name: &str, page: usize| (page > 0).then(|| format!("{name}={}", page.saturating_add(1)));
        let query = [
            query_name.map(|name| format!("name={}", percent_encode(name, NON_ALPHANUMERIC))),
            (!self.search.is_empty()).then(|| format!("q={}", utf8_percent_encode(&self.search, NON_ALPHANUMERIC))),
            (!self.state.is_empty()).then(|| format!("state={}", self.state)),
            (!self.sort.is_empty()).then(|| format!("sort={}", self.sort)),
            number("page", self.list_page),
            number("part", self.detail_page),
        ];
        f.write_str(&path)?;
        let mut pairs = query.into_iter().flatten().enumerate();
        pairs.try_for_each(|(position, pair)| write!(f, "{}{pair}", if position == 0 { '?' } else { '&' }))
    }
}

impl maud::ToHtml for Place {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(maud::display(self));
    }
}

/// Splits a path at its first slash.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().position(|byte| *byte == b'/').map_or((path, &[]), |slash| (&path[..slash], &path[slash + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses a URL. Asserts that the path is already normalized, so that neither browsers nor the handler would
    /// rewrite the path.
    fn parsed(root: &UiPath, url: &str) -> Option<Place> {
        let (raw, query) = url.split_once('?').unwrap_or((url, ""));
        let path = path::decode(raw).unwrap();
        assert_eq!(path::clean(&path), None, "{url}");
        Place::parse(root, &root.to_standard(&path)?, &Params::parse(query)).map(|place| place.with_escaped_name(raw))
    }

    #[test]
    fn consul_ui_urls_map_to_the_equivalent_pages() {
        for (url, page) in [
            ("/ui/dc1", Page::Overview),
            ("/ui/dc1/services", Page::Services(None)),
            ("/ui/dc1/services/web/instances", Page::Services(Some("web".into()))),
            ("/ui/DC1/nodes/n1/health-checks", Page::Nodes(Some("n1".into()))),
            ("/ui/dc1/services/a%2Fb/instances", Page::Services(Some("a/b".into()))),
            ("/ui/dc1/kv", Page::Folder("".into())),
            ("/ui/dc1/kv/a/b/", Page::Folder("a/b/".into())),
            ("/ui/dc1/kv/a/b/edit", Page::Key("a/b".into())),
            ("/ui/dc1/kv/create", Page::KeyTool(KeyTool::New, "".into())),
            ("/ui/dc1/kv/a/create", Page::KeyTool(KeyTool::New, "a/".into())),
            ("/ui/dc1/kv/create/edit", Page::Key("create".into())),
            ("/ui/dc1/kv/recreate", Page::Key("recreate".into())),
            ("/ui/dc1/acls", Page::Access(Records::Tokens, None)),
        ] {
            for root in [UiPath::default(), UiPath::parse("/tools/consul/ui/").unwrap()] {
                let url = url.replacen("/ui/", root.as_str(), 1);
                assert_eq!(parsed(&root, &url), Some(Place::new(&root, "dc1", page.clone())), "{url}");
            }
        }
        for url in ["/ui/dc1/intentions", "/ui/%3Cb%3E/services", "/ui/dc1/locks/x", "/ui/dc1/acls/other"] {
            assert_eq!(parsed(&UiPath::default(), url), None, "{url}");
        }
    }

    proptest! {
        #[test]
        fn every_name_round_trips_through_its_url(name in "(/|\\.|edit|create|[a?#%&+\\\\ é<]){1,8}", byte: u8, list_page in 0..3_usize, root in "(ui|kv/a)") {
            let root = UiPath::parse(&root).unwrap();
            let key = Key::from([name.as_bytes(), &[byte]].concat());
            let folder = Key::from(format!("{name}/"));
            let named = [Page::Services(Some(name.clone())), Page::Key(name.clone().into())];
            for page in named.into_iter().chain([Page::Key(key), Page::Folder(folder)]) {
                let place = Place { search: name.trim().to_owned(), list_page, ..Place::new(&root, "dc1", page) };
                prop_assert_eq!(parsed(&root, &place.to_string()), Some(place));
            }
        }
    }
}
