//! The parts of an endpoint's description, and the macro that declares the route table.

use http::Method;

/// The description of an endpoint.
///
/// `body` and `reply` use the notation of `http/api/openapi/README.md`, and name the objects that it describes.
#[derive(Debug)]
pub struct Route {
    /// The name of the constant. Generated clients use it in camel case, followed by the method if there are several.
    pub id: &'static str,
    /// The HTTP methods, separated by `, `.
    pub methods: &'static str,
    /// The fixed part of the path, relative to `/v1/`. A trailing slash means that a variable part follows, such as a key
    /// or a service name.
    pub path: &'static str,
    /// The placeholder for the variable part of the path. Includes any fixed suffix, as in `<name>/execute`.
    pub name: &'static str,
    /// The query parameters other than `token` and `pretty`, separated by spaces. `reads` stands for
    /// `dc stale consistent index wait`.
    pub params: &'static str,
    /// The parameters that every request must have.
    pub required: &'static [&'static str],
    /// The content of the request. A trailing `?` makes it optional.
    pub body: &'static str,
    /// The content of a response with status 200. Empty if the route always fails.
    pub reply: &'static str,
    /// The responses that need a description or a content of their own.
    pub also: &'static [Outcome],
    /// The error statuses, besides those that follow from the path, the parameters and the body.
    pub errors: &'static [u16],
    /// The response headers, besides those that follow from the parameters.
    pub headers: &'static [&'static str],
    /// The methods whose body or reply differs from that of the route's other methods.
    pub variants: &'static [Variant],
    /// The permissions that the token needs, in Markdown.
    pub needs: &'static str,
    /// The heading under which the reference lists the route.
    pub subject: &'static str,
    /// The documentation page that explains the route, relative to `docs/`. The default is the page of the subject.
    pub page: &'static str,
    /// The constant's documentation, in Markdown. Links are relative to `docs/reference/http.md`.
    pub summary: &'static str,
}

/// A response that is not a plain success or error.
#[derive(Debug)]
pub struct Outcome {
    /// The status code.
    pub status: u16,
    /// The content.
    pub reply: &'static str,
    /// The meaning of the status, in Markdown.
    pub about: &'static str,
}

/// The parts of a description that differ for one method of a route.
#[derive(Debug)]
pub struct Variant {
    /// The HTTP method.
    pub method: &'static str,
    /// The replacement for [`Route::id`].
    pub id: &'static str,
    /// The replacement for [`Route::body`].
    pub body: &'static str,
    /// The replacement for [`Route::reply`].
    pub reply: &'static str,
    /// The replacement for [`Route::errors`].
    pub errors: &'static [u16],
}

impl Route {
    /// Creates a route that has only a path. `template` may end with a placeholder in angle brackets and a suffix.
    pub(super) const fn from_template(template: &'static str) -> Self {
        let mut end = 0;
        while end < template.len() && template.as_bytes()[end] != b'<' {
            end += 1;
        }
        let (path, name) = template.split_at(end);
        Self {
            id: "",
            methods: "",
            path,
            name,
            params: "",
            required: &[],
            body: "",
            reply: "",
            also: &[],
            errors: &[],
            headers: &[],
            variants: &[],
            needs: "",
            subject: "",
            page: "",
            summary: "",
        }
    }

    /// Returns the path for the object `name`, relative to `/v1/`. Panics if the route's path has no placeholder.
    #[must_use]
    pub fn path_to(&self, name: &str) -> String {
        // The name would otherwise extend the last segment, and could select another route.
        assert!(!self.name.is_empty(), "the path of {} has no placeholder", self.id);
        [self.path, name, self.name_suffix()].concat()
    }

    /// Returns the variable part at the end of `path`, such as a key. Returns `None` if `path` does not match this
    /// route.
    #[must_use]
    #[inline]
    pub fn name_in<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        path.strip_prefix(self.path.as_bytes()).filter(|name| name.is_empty() || self.path.ends_with('/'))
    }

    /// Returns the fixed text after the placeholder in the route's path, such as `/execute`.
    #[must_use]
    #[inline]
    pub fn name_suffix(&self) -> &'static str {
        if self.name.ends_with('>') {
            return "";
        }
        self.name.split_once('>').map_or("", |(_, end)| end)
    }

    /// Returns the method that clients use, which is the first one listed.
    #[must_use]
    pub fn method(&self) -> Method {
        let first = self.methods.split_once(", ").map_or(self.methods, |(first, _)| first);
        first.parse().expect("an identifier is a valid method")
    }

    /// Returns whether this route lists `method`.
    #[must_use]
    #[inline]
    pub fn has(&self, method: &Method) -> bool {
        // Avoid splitting if possible: most routes have one method, and this runs for every request.
        let has_several = self.methods.len() > "DELETE".len();
        if has_several {
            self.methods.split(", ").any(|own| own == method.as_str())
        } else {
            self.methods == method.as_str()
        }
    }

    /// Returns whether this route lists the query parameter `name`.
    #[must_use]
    #[inline]
    pub fn takes(&self, name: &str) -> bool {
        let is_read_option = matches!(name, "dc" | "stale" | "consistent" | "index" | "wait");
        self.params.split(' ').any(|param| param == name || is_read_option && param == "reads")
    }
}

/// Declares a constant for each route, and the list `ALL`.
///
/// The parsers depend on the engine, so this crate only exports their names as the macro `parsers!`, which `routes.rs` in
/// `lictor-api` expands. A route whose parser does not exist fails to compile there.
macro_rules! routes {
    ($(
        $subject:literal, page: $page:literal {$(
            $(#[doc = $summary:literal])+
            $id:ident = $method:ident $(| $other:ident)* $template:literal => $parser:path $(, $field:ident: $value:expr)*;
        )+}
    )+) => {
        $($(
            $(#[doc = $summary])+
            pub const $id: Route = Route {
                $($field: $value,)*
                ..Route {
                    id: stringify!($id),
                    methods: concat!(stringify!($method) $(, ", ", stringify!($other))*),
                    subject: $subject,
                    page: $page,
                    summary: concat!($($summary),+).trim_ascii_start(),
                    ..Route::from_template($template)
                }
            };
        )+)+

        /// All routes, in the order of their declaration.
        pub static ALL: &[Route] = &[$($($id,)+)+];

        /// Expands to a slice with the parser of each route in `ALL`.
        #[doc(hidden)]
        #[macro_export]
        macro_rules! parsers {
            () => { &[$($($parser,)+)+] };
        }
    };
}
