//! Checks that the top-level modules of every crate import each other in one direction only, and that the
//! simulator's layers keep their order.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::imports::{Graph, graph};
use crate::{cargo, root};

/// Returns the root file of each crate in the workspace, except for test crates. The paths are relative to the
/// workspace.
fn crate_roots() -> Vec<PathBuf> {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version", "1", "--offline"]);
    let string_after = |text: &str, key: &str| Some(text.split_once(key)?.1.split('"').next()?.to_owned());
    let workspace = string_after(&metadata, r#""workspace_root":""#).expect("cargo names the workspace");
    let targets = metadata.split(r#""kind":[""#).skip(1).filter(|target| !target.starts_with("test"));
    let files = targets.map(|target| string_after(target, r#""src_path":""#).expect("a target has a root file"));
    files.map(|file| Path::new(&file).strip_prefix(&workspace).expect("a file of the workspace").to_owned()).collect()
}

/// The library's folders in `sim/src`. Each imports only from those before it. `commands` is a crate of its own, so the
/// library cannot import it.
const SIMULATOR_LAYERS: [&str; 6] = ["world", "check", "traffic", "plans", "runs", "harness"];

const SIMULATOR: &str = "sim/src/lib.rs";

fn read_file(file: &Path) -> Option<String> {
    fs::read_to_string(root().join(file)).ok()
}

/// Returns the modules that `module` imports, directly or through other modules.
fn reachable<'a>(graph: &'a Graph, module: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![module]);
    while let Some(importer) = open.pop() {
        let imported = graph.get(importer).into_iter().flat_map(|edges| edges.keys());
        open.extend(imported.map(String::as_str).filter(|module| found.insert(*module)));
    }
    found
}

/// Describes each group of modules that import each other, with one line for every edge within the group.
fn cycles(graph: &Graph) -> Vec<String> {
    let group_of = |module| {
        let others = reachable(graph, module).into_iter();
        others.filter(|other| reachable(graph, other).contains(module)).collect::<Vec<&str>>()
    };
    let groups: BTreeSet<Vec<&str>> = graph.keys().map(|module| group_of(module)).collect();
    let describe = |group: &Vec<&str>| {
        let mut lines = vec![format!("cycle between {}", group.join(", "))];
        for importer in group {
            for (imported, places) in graph[*importer].iter().filter(|(name, _)| group.contains(&name.as_str())) {
                let mut places = places.clone();
                places.dedup();
                let more = if places.len() > 3 { format!(" and {} more", places.len() - 3) } else { String::new() };
                places.truncate(3);
                lines.push(format!("  {importer} -> {imported}: {}{more}", places.join(", ")));
            }
        }
        lines.join("\n")
    };
    groups.iter().filter(|group| !group.is_empty()).map(describe).collect()
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let (mut found, mut edges) = (Vec::new(), 0);
    for file in crate_roots() {
        // `check` is one module, whose checkers use each other.
        let groups = SIMULATOR_LAYERS.into_iter().filter(|layer| file == Path::new(SIMULATOR) && *layer != "check");
        let graph = graph(&file, &groups.collect::<Vec<_>>(), &read_file);
        edges += graph.values().map(|imported| imported.len()).sum::<usize>();
        found.extend(cycles(&graph).iter().map(|cycle| format!("{}: {cycle}", file.display())));
    }
    assert!(found.is_empty(), "move the shared items into a module of their own:\n\n{}\n", found.join("\n\n"));
    assert!(edges > 200, "the check sees only {edges} imports");
}

#[test]
fn simulator_layers_import_only_earlier_layers() {
    for entry in fs::read_dir(root().join("sim/src")).expect("the simulator's source") {
        let name = entry.expect("a readable folder").file_name();
        let is_known = SIMULATOR_LAYERS.iter().chain(&["commands", "lib.rs"]).any(|known| name == *known);
        assert!(is_known, "move sim/src/{} into one of {SIMULATOR_LAYERS:?}", name.display());
    }

    let graph = graph(Path::new(SIMULATOR), &[], &read_file);
    for (at, layer) in SIMULATOR_LAYERS.iter().enumerate() {
        for (imported, places) in graph.get(*layer).into_iter().flatten() {
            let is_earlier = SIMULATOR_LAYERS[..at].contains(&imported.as_str());
            assert!(is_earlier, "sim/src/{layer} must not import {imported}: {places:#?}");
        }
    }
    assert_eq!(graph.len(), SIMULATOR_LAYERS.len() - 1, "all layers but the first import another one");
}

#[test]
fn cycle_within_a_group_is_reported() {
    let files = [
        ("src/lib.rs", "mod group; pub use group::b::B;"),
        ("src/group/mod.rs", "pub mod a; pub mod b;"),
        ("src/group/a.rs", "use crate::B;"),
        ("src/group/b.rs", "use crate::group::a::A;"),
    ];
    let read = |file: &Path| files.iter().find(|(name, _)| file == Path::new(name)).map(|(_, text)| (*text).to_owned());
    let report = "cycle between a, b\n  a -> b: src/group/a.rs:1\n  b -> a: src/group/b.rs:1";
    assert_eq!(cycles(&graph(Path::new("src/lib.rs"), &["group"], &read)), [report]);
}

/// Builds a small example crate and returns its import cycles. `code` is the source of module `a`, and `inner` is the
/// source of `a::inner`. Module `b` always imports `a`.
fn cycles_with(code: &str, inner: &str) -> Vec<String> {
    let files = [
        ("src/lib.rs", "mod a; mod b; mod c; pub use b::{B, Other as Renamed}; pub use self::b::all::*; struct Root;"),
        ("src/a.rs", &format!("mod inner;\n{code}")),
        ("src/a/inner.rs", inner),
        ("src/b/mod.rs", "use crate::a::A; pub mod all { pub fn any() {} } #[macro_export] macro_rules! say {}"),
        ("src/c.rs", ""),
    ];
    let read = |file: &Path| files.iter().find(|(name, _)| file == Path::new(name)).map(|(_, text)| (*text).to_owned());
    cycles(&graph(Path::new("src/lib.rs"), &[], &read))
}

#[test]
fn cycle_is_reported_with_the_location_of_each_edge() {
    let report = "cycle between a, b\n  a -> b: src/a.rs:4\n  b -> a: src/b/mod.rs:1";
    assert_eq!(cycles_with("use crate::{\n    c::C,\n    b::B,\n};", ""), [report]);
}

#[test]
fn every_form_of_import_counts() {
    for code in [
        "use crate::b;",
        "use crate::{c, b::{self, B}};",
        "use {std::fmt, crate::b::B};",
        "use super::b::*;",
        "fn f() { let quote = '\"'; crate::b::g::<u8>(quote) }",
        "macro_rules! m { () => { $crate::b::g() } }",
        "use crate::B;",
        "fn f<'a>(_: &'a super::Renamed) {}",
        "use crate::any;",
        "fn f() { crate::say!() }",
        "mod deep { use super::super::b; }",
        "#[cfg(test)] mod tests; use crate::b;",
        "struct S { #[cfg(test)] x: u8, y: crate::B }",
    ] {
        assert_eq!(cycles_with(code, "").len(), 1, "{code}");
    }
    for inner in ["use crate::b;", "use super::super::B;"] {
        assert_eq!(cycles_with("", inner).len(), 1, "{inner}");
    }
}

#[test]
fn comments_literals_and_tests_do_not_count() {
    for code in [
        "/// See [`crate::b`].\n/* /* nested */ crate::b */",
        r###"const TEXTS: [&str; 2] = ["\" crate::b", r#"" crate::b "#];"###,
        "#[cfg(test)] mod tests { use crate::b; }",
        "#[cfg(test)] #[path = \"missing.rs\"] mod tests;",
        "#[cfg(test)] use crate::{b, c};",
        "#[cfg(test)] fn f<T, U>() -> crate::B {}",
        "use crate::{c::b, Root}; use other::b;",
    ] {
        assert_eq!(cycles_with(code, "use super::b;"), [""; 0], "{code}");
    }
}
