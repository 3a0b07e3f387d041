//! The house inspects itself: what the compiler cannot check about its structure.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package lies in the workspace").to_owned()
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    files(folder, "rs")
}

/// The files of a kind in a folder and those below it, but for what is built or hidden.
fn files(folder: &Path, kind: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
        let path = entry.expect("a readable folder").path();
        let name = path.file_name().expect("an entry has a name").to_string_lossy();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(files(&path, kind));
        } else if path.extension().is_some_and(|extension| extension == kind) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// All packages that a package is built from, tests and benches apart.
fn built_from(package: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--package", package, "--edges", "normal", "--prefix", "none", "--format", "{p}", "--locked"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).expect("cargo prints text");
    let names = tree.lines().filter_map(|line| line.split_whitespace().next());
    names.filter(|name| *name != package).map(str::to_owned).collect()
}

#[test]
fn the_core_is_built_from_nothing_that_touches_the_machine() {
    let core = built_from("lictor-core");
    for banned in ["tokio", "madsim", "mio", "rustix", "nix", "getrandom", "fastrand", "socket2", "ahash"] {
        assert!(!core.contains(banned), "lictor-core is built from {banned}: {core:?}");
    }
    let ours: Vec<&String> = core.iter().filter(|name| name.starts_with("lictor")).collect();
    assert_eq!(ours, ["lictor-base", "lictor-gossip", "lictor-raft"], "the engine stands on its own machines alone");
}

#[test]
fn raft_and_gossip_are_usable_alone() {
    for package in ["lictor-raft", "lictor-gossip"] {
        let built = built_from(package);
        for banned in ["lictor-core", "lictor-raft", "lictor-gossip", "serde_json", "regex", "imbl", "base64"] {
            assert!(!built.contains(banned), "{package} is built from {banned}: {built:?}");
        }
    }
}

#[test]
fn the_agent_is_built_without_the_simulator() {
    let agent = built_from("lictor");
    assert!(agent.contains("tokio") && agent.contains("lictor-core"), "{agent:?}");
    for banned in ["madsim", "lictor-sim"] {
        assert!(!agent.contains(banned), "the binary is built from {banned}, which overrides libc's clock and dice");
    }
}

/// The folders that group the modules of the engine.
const GROUPS: [&str; 5] = ["disk", "peers", "rules", "services", "state"];

/// Which modules of the engine each of them may use. `agent` alone knows all.
const ARROWS: &[(&str, &[&str])] = &[
    ("hcl", &[]),
    ("acl", &["hcl"]),
    ("error", &[]),
    ("file", &[]),
    ("check_run", &[]),
    ("state_file", &["wire"]),
    ("keyring", &[]),
    ("api", &["error"]),
    ("event", &["api", "wire"]),
    ("rpc", &["api"]),
    ("layout", &["api", "error", "rpc"]),
    ("store", &["acl", "api", "layout"]),
    ("snapshot", &["api", "file", "store", "wire"]),
    ("dns", &["api"]),
    ("prepared", &["api", "event", "store"]),
    ("watch", &["api", "store"]),
    ("pool_view", &["api"]),
    ("server_info", &[]),
    ("registrations", &["api", "config", "error", "file", "state_file", "check_run", "wire"]),
    ("exec", &["api", "config", "error", "event", "rpc"]),
    ("wire", &["layout", "rpc"]),
    ("wal", &["file", "wire"]),
    ("recovery", &["file", "keyring", "state_file", "snapshot", "store", "wal", "wire"]),
    ("config", &["acl", "api", "wal"]),
    ("authorize", &["acl", "api", "config", "exec", "prepared", "store"]),
    ("view", &["acl", "api", "authorize", "config", "prepared", "registrations", "pool_view", "snapshot", "store"]),
    ("notice", &["exec", "file", "registrations", "wire"]),
    ("io", &["api", "check_run", "exec", "file", "notice", "rpc", "store", "view", "wire"]),
    (
        "agent",
        &[
            "acl",
            "api",
            "authorize",
            "config",
            "error",
            "event",
            "exec",
            "file",
            "io",
            "keyring",
            "layout",
            "state_file",
            "registrations",
            "rpc",
            "prepared",
            "recovery",
            "server_info",
            "pool_view",
            "snapshot",
            "store",
            "view",
            "wal",
            "watch",
            "wire",
        ],
    ),
];

#[test]
fn the_engines_modules_use_each_other_one_way() {
    let allowed: BTreeMap<&str, &[&str]> = ARROWS.iter().copied().collect();
    let source = root().join("core/engine/src");
    let mut used: BTreeSet<(String, String)> = BTreeSet::new();
    // Tests may use what they like.
    let is_test = |file: &PathBuf| file.file_stem().is_some_and(|name| name.to_string_lossy().ends_with("tests"));
    for file in rust_files(&source).into_iter().filter(|file| !is_test(file)) {
        let place = file.strip_prefix(&source).expect("below core/engine/src").with_extension("");
        let mut names = place.iter().map(|name| name.to_string_lossy().into_owned());
        let module = names.find(|name| !GROUPS.contains(&name.as_str())).expect("a name");
        let text = fs::read_to_string(&file).expect("a source file");
        let code = text.lines().take_while(|line| *line != "#[cfg(test)]");
        for line in code.filter(|line| !line.trim_start().starts_with("//")) {
            for (at, _) in line.match_indices("crate::") {
                let rest = &line[at + "crate::".len()..];
                let target: String = rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
                if allowed.contains_key(target.as_str()) && target != module {
                    used.insert((module.clone(), target));
                }
            }
        }
    }
    for (module, target) in &used {
        if module == "lib" {
            continue;
        }
        let may = allowed.get(module.as_str()).unwrap_or_else(|| panic!("where does core/engine/src/{module} stand?"));
        assert!(may.contains(&target.as_str()), "core/engine/src/{module} must not use {target}");
    }
    assert!(used.contains(&("agent".to_owned(), "store".to_owned())), "the check sees nothing: {used:?}");
}

/// The module that a file of the agent is, from `agent` on.
fn module_of(file: &Path, agent: &Path) -> Vec<String> {
    let below = file.strip_prefix(agent).expect("a file of the agent").with_extension("");
    let names = below.components().map(|name| name.as_os_str().to_string_lossy().into_owned());
    std::iter::once("agent".to_owned()).chain(names.filter(|name| name != "mod")).collect()
}

/// The words of code that name things: comments and tests apart.
fn code_of(file: &Path) -> String {
    let text = fs::read_to_string(file).expect("a source file");
    let lines =
        text.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The files of the agent that each of them uses: by its imports, and by methods of a type that stand in another file than the type.
fn uses_within_the_agent() -> BTreeMap<Vec<String>, BTreeSet<Vec<String>>> {
    let agent = root().join("core/engine/src/agent");
    let is_test = |file: &PathBuf| file.to_string_lossy().contains("tests");
    let code: BTreeMap<Vec<String>, String> = rust_files(&agent)
        .into_iter()
        .filter(|file| !is_test(file))
        .map(|file| (module_of(&file, &agent), code_of(&file)))
        .collect();
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut uses: BTreeMap<Vec<String>, BTreeSet<Vec<String>>> =
        code.keys().map(|at| (at.clone(), BTreeSet::new())).collect();
    for (at, text) in &code {
        for import in text.split("use ").skip(1).filter_map(|rest| rest.split(';').next()) {
            let mut names: Vec<String> = import.split("::").map(|name| word(name.trim_start_matches('{'))).collect();
            let mut path = match names[0].as_str() {
                "crate" => Vec::new(),
                "super" => at[..at.len() - 1].to_vec(),
                _ => at.clone(),
            };
            if matches!(names[0].as_str(), "crate" | "super") {
                names.remove(0);
            }
            path.extend(names);
            while !path.is_empty() && !code.contains_key(&path) {
                path.pop();
            }
            if !path.is_empty() && path != *at {
                uses.get_mut(at).expect("each file is there").insert(path);
            }
        }
        for name in text.split("\nimpl ").skip(1).map(word) {
            let definition = format!("struct {name} ");
            let home = code.iter().find(|(_, text)| text.contains(&definition)).map(|(home, _)| home);
            if let Some(home) = home.filter(|home| *home != at) {
                uses.get_mut(at).expect("each file is there").insert(home.clone());
                uses.get_mut(home).expect("each file is there").insert(at.clone());
            }
        }
    }
    uses
}

#[test]
fn few_files_of_the_agent_call_each_other_both_ways() {
    let uses = uses_within_the_agent();
    let reachable = |from: &Vec<String>| {
        let (mut found, mut todo) = (BTreeSet::new(), vec![from.clone()]);
        while let Some(at) = todo.pop() {
            todo.extend(uses[&at].iter().filter(|next| found.insert((*next).clone())).cloned());
        }
        found
    };
    let reached: BTreeMap<&Vec<String>, BTreeSet<Vec<String>>> = uses.keys().map(|at| (at, reachable(at))).collect();
    let mut largest = 0;
    for (at, from_here) in &reached {
        let knot: Vec<String> =
            from_here.iter().filter(|other| reached[other].contains(*at)).map(|other| other.join("/")).collect();
        assert!(knot.len() <= 5, "these files of the agent call each other both ways: {knot:?}");
        largest = largest.max(knot.len());
    }
    assert_eq!(largest, 5, "the files with `impl Agent` are found");
}

#[test]
fn no_source_file_has_outgrown_its_subject() {
    for crate_folder in ["core", "sim", "runtime", "http", "cli", "tests"] {
        for file in rust_files(&root().join(crate_folder)) {
            let lines = fs::read_to_string(&file).expect("a source file").lines().count();
            assert!(lines <= 700, "{} has {lines} lines: split it by subject", file.display());
        }
    }
}

#[test]
fn the_script_that_guards_the_house_runs_what_the_readme_says() {
    let readme = fs::read_to_string(root().join("README.md")).expect("README.md");
    let script = fs::read_to_string(root().join(".ci/run")).expect(".ci/run");
    assert!(readme.contains("\ncargo test --workspace\n"), "README's test command has changed");
    assert!(script.contains("cargo test --workspace"), ".ci/run does not run README's test command");
    assert!(script.contains(".ci/readme"), ".ci/run does not run README's first command");
}

/// The text of a page without its code.
fn prose(page: &str) -> String {
    let outside = page.split("\n```").step_by(2);
    outside.flat_map(|text| text.split('`').step_by(2)).collect()
}

/// The anchors of a page's headings, as GitHub makes them.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.split("\n```").step_by(2).flat_map(str::lines).filter(|line| line.starts_with('#'));
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let name = |heading: &str| heading.trim_start_matches('#').trim().to_lowercase().chars().filter(kept).collect();
    headings.map(|heading| -> String { name(heading) }).map(|name| name.replace(' ', "-")).collect()
}

#[test]
fn links_between_pages_lead_somewhere() {
    let mut count = 0;
    for page in files(&root(), "md") {
        let text = fs::read_to_string(&page).expect("a page");
        for link in prose(&text).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            assert!(target.exists(), "{} links to {link}, which does not exist", page.display());
            if !anchor.is_empty() {
                let there = fs::read_to_string(&target).expect("a page");
                assert!(anchors(&there).contains(anchor), "{} links to {link}: no such heading", page.display());
            }
            count += 1;
        }
    }
    assert!(count > 100, "the check sees only {count} links");
}

#[test]
fn pages_that_code_names_exist() {
    for file in
        ["core", "sim", "runtime", "http", "cli", "tests"].iter().flat_map(|folder| rust_files(&root().join(folder)))
    {
        let text = fs::read_to_string(&file).expect("a source file");
        for rest in text.split("docs/").skip(1) {
            let path: String = rest.chars().take_while(|c| c.is_alphanumeric() || "/-_.".contains(*c)).collect();
            let Some((path, _)) = path.split_once(".md") else { continue };
            assert!(root().join(format!("docs/{path}.md")).exists(), "{} names docs/{path}.md", file.display());
        }
    }
}
