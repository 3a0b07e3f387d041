//! Builds the import graph of a crate's top-level modules, for the check in `cycles.rs`.
//!
//! The scanner follows the `mod` declarations from the crate root. It collects every path that leads through the root:
//! `crate::`, `$crate::`, or enough `super::` segments. Using a name that the root re-exports counts as an import of
//! the module that defines the name. The same applies to a `#[macro_export]` macro. Items under `#[cfg(test)]` are
//! skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::tokens::{Token, tokenize};

/// The import graph. It maps each top-level module to the top-level modules that it imports. Each edge lists the
/// `file:line` of every such import.
pub(crate) type Graph = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Scans the crate whose root file is `root`. `read` returns the text of a file, or `None` if the file does not exist.
/// The submodules of the modules in `groups` count as top-level modules.
pub(crate) fn graph(root: &Path, groups: &[&str], read: &dyn Fn(&Path) -> Option<String>) -> Graph {
    let mut scanner = Scanner { read, groups, names: BTreeMap::new(), paths: Vec::new(), declared: BTreeSet::new() };
    scanner.scan_file(root, root.parent().expect("a file is in a directory"), &[]);
    let mut graph = Graph::new();
    for path in &scanner.paths {
        let Some(importer) = path.module.first() else { continue };
        if let Some(imported) = scanner.resolve(path).filter(|imported| imported != importer) {
            graph.entry(importer.clone()).or_default().entry(imported).or_default().push(path.place.clone());
        }
    }
    graph
}

/// One occurrence of a path. A `use` tree yields one `UsedPath` for each leaf.
struct UsedPath {
    /// The module in which the path occurs. Empty for the crate root.
    module: Vec<String>,
    segments: Vec<String>,
    place: String,
}

impl UsedPath {
    /// Returns the first path segment below the crate root, such as `a` in `crate::a::b`. Returns `None` if the path
    /// does not explicitly go through the root.
    fn name_in_root(&self) -> Option<&String> {
        let supers = self.segments.iter().take_while(|segment| *segment == "super").count();
        match self.segments[0].as_str() {
            "crate" => self.segments.get(1),
            "self" if self.module.is_empty() => self.segments.get(1),
            _ if supers == self.module.len() => self.segments.get(supers),
            _ => None,
        }
    }
}

/// The module or import that a name in the crate root refers to.
enum Binding {
    /// A top-level module, or a macro that this module exports.
    Module(String),
    /// A name bound by a `use`. The field is the first segment of the imported path.
    Alias(String),
}

struct Scanner<'a> {
    read: &'a dyn Fn(&Path) -> Option<String>,
    groups: &'a [&'a str],
    names: BTreeMap<String, Binding>,
    paths: Vec<UsedPath>,
    /// The declared items, as pairs of a top-level module and an item name. They are used to resolve glob re-exports.
    declared: BTreeSet<(String, String)>,
}

impl Scanner<'_> {
    /// Scans the file of `module`, whose submodules are in `directory`.
    fn scan_file(&mut self, file: &Path, directory: &Path, module: &[String]) {
        let source = (self.read)(file).unwrap_or_else(|| panic!("cannot read {}", file.display()));
        self.scan(&tokenize(&source), file, directory, module);
    }

    fn scan(&mut self, mut tokens: &[Token<'_>], file: &Path, directory: &Path, module: &[String]) {
        let (mut explicit_file, mut exported, mut in_use) = (None, false, false);
        let texts: Vec<&str> = tokens.iter().map(|token| token.text).collect();
        while let Some(token) = tokens.first() {
            let ahead = &texts[texts.len() - tokens.len()..];
            let mut length = 1;
            match *ahead {
                ["#", "!", "[", "cfg", "(", "test", ")", ..] => return,
                ["#", "[", "cfg", "(", "test", ")", "]", ..] | ["#", "[", "cfg", "(", "all", "(", "test", ..] => {
                    (length, explicit_file) = (item_length(tokens), None);
                }
                ["#", "[", "path", "=", name, ..] => explicit_file = Some(file.with_file_name(name.trim_matches('"'))),
                ["#", "[", "macro_export", ..] => exported = true,
                // A visibility is not an import.
                ["pub", "(", "in", ..] => length = 1 + group_length(&tokens[1..]),
                ["macro_rules", "!", name, ..] if exported => {
                    exported = false;
                    if let Some(top) = module.first() {
                        self.names.entry(name.to_owned()).or_insert_with(|| Binding::Module(top.clone()));
                    }
                }
                ["mod", name, ";", ..] if module.is_empty() && self.groups.contains(&name) => {
                    let below = directory.join(name);
                    self.scan_file(&self.file_of(&below), &below, module);
                }
                ["mod", name, end @ (";" | "{"), ..] => {
                    let (inner, below) = ([module, &[name.to_owned()]].concat(), directory.join(name));
                    if module.is_empty() {
                        self.names.insert(name.to_owned(), Binding::Module(name.to_owned()));
                    }
                    self.declared.insert((inner[0].clone(), name.to_owned()));
                    if end == "{" {
                        length = 2 + group_length(&tokens[2..]);
                        self.scan(&tokens[3..length - 1], file, &below, &inner);
                    } else if let Some(file) = explicit_file.take() {
                        self.scan_file(&file, file.parent().expect("a file is in a directory"), &inner);
                    } else {
                        self.scan_file(&self.file_of(&below), &below, &inner);
                    }
                }
                ["struct" | "enum" | "trait" | "type" | "fn" | "const" | "static", name, ..] => {
                    self.declared.extend(module.first().map(|top| (top.clone(), name.to_owned())));
                }
                ["use", ..] => in_use = true,
                [";", ..] => in_use = false,
                // Outside a `use`, a single word cannot lead through the crate root.
                _ if (in_use || matches!(ahead, [_, "::", ..])) && token.is_word() => {
                    let mut leaves = Vec::new();
                    length = read_tree(tokens, Vec::new(), in_use, &mut leaves);
                    for Leaf { segments, name, line } in leaves {
                        let place = format!("{}:{line}", file.display());
                        self.record(UsedPath { module: module.to_vec(), segments, place }, in_use.then_some(name));
                    }
                }
                _ => {}
            }
            tokens = &tokens[length..];
        }
    }

    /// Returns `<directory>/mod.rs` if that file exists, and `directory.rs` otherwise.
    fn file_of(&self, directory: &Path) -> PathBuf {
        let inside = directory.join("mod.rs");
        if (self.read)(&inside).is_some() { inside } else { directory.with_extension("rs") }
    }

    /// Records a path. If the path is part of a `use`, also records the name that it binds.
    fn record(&mut self, mut path: UsedPath, binds: Option<String>) {
        let group = path.name_in_root().filter(|name| self.groups.contains(&name.as_str()));
        if let Some(at) = path.segments.iter().position(|segment| Some(segment) == group) {
            path.segments.remove(at);
        }
        match (binds, path.module.first()) {
            (Some(name), Some(top)) => {
                self.declared.insert((top.clone(), name));
            }
            (Some(name), None) => {
                if let Some(first) = path.name_in_root() {
                    let name = if name == "*" { format!("*{first}") } else { name };
                    self.names.entry(name).or_insert_with(|| Binding::Alias(first.clone()));
                }
            }
            (None, _) => {}
        }
        if path.name_in_root().is_some_and(|name| name == "*") && !path.module.is_empty() {
            panic!("{}: a glob import of the crate root hides dependencies: import the items by name", path.place);
        }
        self.paths.push(path);
    }

    /// Returns the top-level module that a path refers to. Returns `None` if the path names an item of the crate root
    /// or of another crate.
    fn resolve(&self, path: &UsedPath) -> Option<String> {
        let name = path.name_in_root()?;
        self.module_of(name).or_else(|| {
            let globs = self.names.keys().filter_map(|name| self.module_of(name.strip_prefix('*')?));
            globs.into_iter().find(|module| self.declared.contains(&(module.clone(), name.clone())))
        })
    }

    fn module_of(&self, name: &str) -> Option<String> {
        match self.names.get(name)? {
            Binding::Module(module) => Some(module.clone()),
            // `use serde;` binds a name to the crate of the same name.
            Binding::Alias(other) if other == name => None,
            Binding::Alias(other) => self.module_of(other),
        }
    }
}

/// A complete Rust path found in a source file. `name` is the name under which a `use` imports the path, and `line` is
/// where the path ends.
struct Leaf {
    segments: Vec<String>,
    name: String,
    line: usize,
}

/// Reads a path or `use` tree whose prefix is `segments`, and adds its complete paths to `leaves`. Returns the number
/// of tokens read.
fn read_tree(tokens: &[Token<'_>], mut segments: Vec<String>, in_use: bool, leaves: &mut Vec<Leaf>) -> usize {
    let text = |at: usize| tokens.get(at).map_or("", |token| token.text);
    let mut at = 0;
    loop {
        if text(at) == "{" {
            at += 1;
            while text(at) != "}" {
                at += if text(at) == "," { 1 } else { read_tree(&tokens[at..], segments.clone(), in_use, leaves) };
            }
            return at + 1;
        }
        if text(at) != "self" || segments.is_empty() {
            segments.push(text(at).to_owned());
        }
        at += 1;
        let continues = tokens.get(at + 1).is_some_and(|next| next.is_word() || matches!(next.text, "{" | "*"));
        if text(at) != "::" || !continues {
            break;
        }
        at += 1;
    }
    let (line, renamed) = (tokens[at - 1].line, in_use && text(at) == "as");
    let name = if renamed { text(at + 1).to_owned() } else { segments[segments.len() - 1].clone() };
    leaves.push(Leaf { segments, name, line });
    if renamed { at + 2 } else { at }
}

/// Returns the number of tokens from an opening bracket up to and including the matching closing bracket.
fn group_length(tokens: &[Token<'_>]) -> usize {
    let mut depth = 0;
    let closes = |token: &Token<'_>| {
        depth += i32::from(matches!(token.text, "(" | "[" | "{")) - i32::from(matches!(token.text, ")" | "]" | "}"));
        depth == 0
    };
    1 + tokens.iter().position(closes).expect("brackets are balanced")
}

/// Returns the number of tokens in the item, statement or field at the start of `tokens`, including its attributes.
fn item_length(tokens: &[Token<'_>]) -> usize {
    let (mut at, mut is_item) = (0, false);
    while let Some(token) = tokens.get(at) {
        match token.text {
            "{" => return at + group_length(&tokens[at..]),
            "(" | "[" => at += group_length(&tokens[at..]) - 1,
            ";" => return at + 1,
            // A comma ends a field. It does not end an item, which may have commas between its generic parameters.
            "," if !is_item => return at + 1,
            ")" | "]" | "}" => return at,
            "fn" | "impl" | "struct" | "enum" | "trait" | "type" | "const" | "static" | "let" => is_item = true,
            _ => {}
        }
        at += 1;
    }
    at
}
