//! Checks structural rules of the workspace that the compiler cannot enforce.
//!
//! These tests use only the standard library, so they also run without building the workspace:
//!
//! ```text
//! rustc --edition 2024 --test tests/tests/tidy.rs -o target/tidy && target/tidy
//! ```

#[path = "tidy/cycles.rs"]
mod cycles;
#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/tokens.rs"]
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the root of the workspace. If these tests were built without cargo, the root is the working directory.
fn root() -> PathBuf {
    match option_env!("CARGO_MANIFEST_DIR") {
        Some(package) => Path::new(package).parent().expect("the package is in the workspace").to_owned(),
        None => std::env::current_dir().expect("a working directory"),
    }
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    files(folder, "rs")
}

/// Returns the files with the extension `kind` below `folder`, except in `target` and in hidden folders.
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

/// Runs cargo in the workspace and returns its output.
fn cargo(args: &[&str]) -> String {
    let mut cargo = Command::new(option_env!("CARGO").unwrap_or("cargo"));
    let output = cargo.args(args).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints text")
}

/// Returns the direct and indirect dependencies of a package, excluding dev-dependencies.
fn built_from(package: &str) -> BTreeSet<String> {
    dependency_tree(package, &[])
}

/// Works like `built_from`, but omits the `ring` crate and its dependencies. The engine uses `ring` only to verify
/// JWTs, which needs no randomness. `core/clippy.toml` bans the random source of `ring`.
fn built_from_besides_ring(package: &str) -> BTreeSet<String> {
    dependency_tree(package, &["--prune", "ring"])
}

fn dependency_tree(package: &str, options: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "-p", package, "--edges", "normal", "--prefix", "none", "--format", "{p}", "--locked"];
    let tree = cargo(&[&tree[..], options].concat());
    let names = tree.lines().filter_map(|line| line.split_whitespace().next());
    names.filter(|name| *name != package).map(str::to_owned).collect()
}

/// Returns each package that `cargo tree` lists with these options, with its enabled features.
fn features(options: &[&str]) -> BTreeSet<(String, String)> {
    let tree = cargo(&[&["tree", "--prefix=none", "--format={p}|{f}", "--locked"], options].concat());
    let rows = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once('|'));
    rows.map(|(package, features)| (package.to_owned(), features.to_owned())).collect()
}

/// Packages that perform I/O or read the machine's clock or random source.
const IMPURE: [&str; 9] = ["tokio", "madsim", "mio", "rustix", "nix", "getrandom", "fastrand", "socket2", "ahash"];

#[test]
fn core_has_no_impure_dependencies() {
    let core = built_from_besides_ring("lictor-core");
    for banned in IMPURE {
        assert!(!core.contains(banned), "lictor-core is built from {banned}: {core:?}");
    }
    let ours: Vec<&String> = core.iter().filter(|name| name.starts_with("lictor")).collect();
    assert_eq!(ours, ["lictor-base", "lictor-gossip", "lictor-raft"], "the engine stands on its own machines alone");
}

#[test]
fn http_translation_has_no_impure_dependencies() {
    let api = built_from_besides_ring("lictor-api");
    for banned in IMPURE {
        assert!(!api.contains(banned), "lictor-api is built from {banned}: {api:?}");
    }
}

/// Cargo compiles a crate again if the features of any of its dependencies differ.
#[test]
fn both_programs_and_the_tests_share_one_build_of_the_engine() {
    let engine = features(&["-p", "lictor-api", "--edges=no-dev"]);
    let workspace = features(&["--workspace"]);
    for program in ["lictor", "lictor-sim"] {
        let alone = features(&["-p", program, "--edges=no-dev"]);
        let differing: Vec<_> = workspace
            .difference(&alone)
            .filter(|(package, _)| engine.iter().any(|(used, _)| used == package))
            .collect();
        assert!(differing.is_empty(), "the manifest of {program} must enable these features: {differing:?}");
    }
}

#[test]
fn tests_reuse_the_build_of_readmes_first_command() {
    let agent = features(&["-p", "lictor", "--edges=no-dev"]);
    let without_tests = features(&["--workspace", "--edges=no-dev"]);
    let with_tests = features(&["--workspace"]);

    let is_in_agent = |package: &String| agent.iter().any(|(used, _)| used == package);
    let differing: Vec<_> = with_tests.difference(&without_tests).filter(|(package, _)| is_in_agent(package)).collect();
    assert!(differing.is_empty(), "[dependencies] in tests/Cargo.toml must enable these features: {differing:?}");
}

#[test]
fn tests_of_one_crate_reuse_the_build_of_all_tests() {
    let selected = features(&["-p", "lictor-test-features"]);
    let workspace = features(&["--workspace"]);
    let differing: Vec<_> = workspace.difference(&selected).collect();
    assert!(differing.is_empty(), "tests/features/Cargo.toml must enable these packages and features: {differing:?}");
}

#[test]
fn the_client_is_built_without_the_engine() {
    let client = built_from("lictor-client");
    for banned in ["lictor-core", "lictor-raft", "lictor-gossip"] {
        assert!(!client.contains(banned), "lictor-client is built from {banned}: {client:?}");
    }
}

#[test]
fn the_simulator_links_the_http_translation_and_the_client() {
    let simulator = built_from("lictor-sim");
    for package in ["lictor-api", "lictor-client"] {
        assert!(simulator.contains(package), "lictor-sim does not link {package}: {simulator:?}");
    }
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

/// For each module of the engine, the modules that it may import. Only `agent` ties all of them together.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("hcl", &[]),
    ("jwt", &[]),
    ("pattern", &[]),
    ("spelling", &[]),
    ("acl", &["hcl", "spelling"]),
    ("error", &[]),
    ("file", &[]),
    ("check_run", &[]),
    ("log_text", &[]),
    ("discovery", &["log_text"]),
    ("auto_encrypt", &["api", "config", "log_text", "server_info"]),
    ("enrollment", &["api", "auto_encrypt", "log_text"]),
    (
        "renewal",
        &["api", "auto_encrypt", "config", "discovery", "enrollment", "identity", "io", "keyring", "pool_view"],
    ),
    ("state_file", &["wire"]),
    ("keyring", &[]),
    ("api", &["acl", "hcl", "error", "jwt", "pattern", "spelling", "trust"]),
    ("event", &["api", "pattern", "wire"]),
    ("rpc", &["api"]),
    ("layout", &["acl", "api", "error", "rpc"]),
    ("store", &["acl", "api", "layout"]),
    ("snapshot", &["api", "file", "store", "wire"]),
    ("dns", &["api"]),
    ("prepared", &["api", "pattern", "store"]),
    ("watch", &["api", "store"]),
    ("trust", &[]),
    ("identity", &["trust"]),
    ("packet", &["api", "identity", "rpc"]),
    ("server_info", &[]),
    ("floor", &["server_info"]),
    ("pool_view", &["api", "floor", "identity", "trust"]),
    (
        "registrations",
        &["acl", "api", "config", "error", "file", "state_file", "check_run", "log_text", "spelling", "wire"],
    ),
    ("exec", &["acl", "api", "config", "error", "event", "floor", "rpc"]),
    ("wire", &["layout", "packet", "rpc", "trust"]),
    ("wal", &["file", "wire"]),
    ("recovery", &["file", "identity", "keyring", "state_file", "snapshot", "store", "wal", "wire"]),
    (
        "migration",
        &[
            "agent",
            "api",
            "check_run",
            "config",
            "file",
            "keyring",
            "recovery",
            "registrations",
            "snapshot",
            "state_file",
            "trust",
            "wal",
        ],
    ),
    ("config", &["acl", "api", "identity", "trust", "wal", "wire"]),
    ("authorize", &["acl", "api", "config", "exec", "prepared", "store"]),
    (
        "view",
        &[
            "acl",
            "api",
            "authorize",
            "config",
            "identity",
            "prepared",
            "registrations",
            "pool_view",
            "snapshot",
            "store",
            "trust",
        ],
    ),
    ("changes", &["acl", "api", "authorize", "store", "wire"]),
    ("causes", &["api"]),
    ("instances", &["api", "causes"]),
    ("notice", &["error", "exec", "file", "registrations", "wire"]),
    ("backup", &["api", "identity", "view"]),
    ("status", &["api", "backup", "causes", "floor"]),
    ("reply_size", &["api", "wire"]),
    ("background", &["acl", "api", "changes", "reply_size", "store", "view"]),
    (
        "io",
        &[
            "api",
            "background",
            "backup",
            "check_run",
            "exec",
            "file",
            "identity",
            "notice",
            "packet",
            "rpc",
            "status",
            "store",
            "view",
            "wire",
        ],
    ),
    (
        "agent",
        &[
            "acl",
            "api",
            "authorize",
            "background",
            "backup",
            "causes",
            "changes",
            "config",
            "discovery",
            "error",
            "event",
            "exec",
            "file",
            "floor",
            "identity",
            "io",
            "jwt",
            "log_text",
            "keyring",
            "layout",
            "packet",
            "state_file",
            "registrations",
            "rpc",
            "prepared",
            "recovery",
            "reply_size",
            "server_info",
            "pool_view",
            "snapshot",
            "status",
            "store",
            "trust",
            "view",
            "wal",
            "watch",
            "wire",
        ],
    ),
];

#[test]
fn engine_modules_import_only_allowed_modules() {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_IMPORTS.iter().copied().collect();
    let source = root().join("core/engine/src");
    let mut used: BTreeSet<(String, String)> = BTreeSet::new();
    // Tests may import any module.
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
                let below = GROUPS.iter().find_map(|group| rest.strip_prefix(group)?.strip_prefix("::"));
                let is_flat = below.is_none() && module != "lib";
                let rest = below.unwrap_or(rest);
                let target: String = rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
                let is_top_level = source.join(&target).exists() || source.join(format!("{target}.rs")).exists();
                assert!(
                    !is_flat || is_top_level || !allowed.contains_key(target.as_str()),
                    "{} imports `{target}` by its public alias: name its folder",
                    file.display()
                );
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

/// Returns the code of each file below a folder of the engine, without comments and tests.
fn code_below(folder: &str) -> BTreeMap<PathBuf, String> {
    let source = root().join("core/engine/src");
    let code = rust_files(&source.join(folder)).into_iter().map(|file| {
        let text = fs::read_to_string(&file).expect("a source file");
        let lines = text.lines().take_while(|line| *line != "mod tests {").map(str::trim);
        let code: Vec<&str> = lines.filter(|line| !line.starts_with("//")).collect();
        (file.strip_prefix(&source).expect("a file of the engine").to_owned(), code.join("\n").replace("\n.", "."))
    });
    code.filter(|(file, _)| !file.to_string_lossy().contains("tests")).collect()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
}

#[test]
fn agent_methods_have_no_call_cycle_across_files() {
    let mut files = code_below("agent");
    files.retain(|_, code| code.contains("impl Agent {"));
    let mut defined = BTreeMap::new();
    let mut called = BTreeMap::new();
    for (file, code) in &files {
        let methods = code.split("fn ").skip(1).filter_map(|rest| words(rest).next());
        defined.insert(file, methods.collect::<BTreeSet<_>>());
        let uses = ["self.", "agent.", "Self::"].into_iter().flat_map(|receiver| code.split(receiver).skip(1));
        called.insert(file, uses.filter_map(|rest| Some(rest.split_once('(')?.0)).collect::<BTreeSet<_>>());
    }
    // Repeatedly remove the files that call no other remaining file. Files in a cycle are never removed.
    let mut layers = 0;
    while !called.is_empty() {
        let before: Vec<_> = called.keys().copied().collect();
        called.retain(|file, names| before.iter().any(|other| other != file && !names.is_disjoint(&defined[other])));
        assert!(called.len() < before.len(), "some of these files call each other in a loop: {before:?}");
        layers += 1;
    }
    assert!(layers > 3, "the check sees no calls");
}

#[test]
fn state_machines_do_not_use_calls_raft_or_each_other() {
    const MACHINES: [&str; 4] = ["Leadership", "Membership", "Services", "Storage"];
    for machine in MACHINES {
        for (file, code) in code_below(&format!("agent/{}", machine.to_lowercase())) {
            let file = file.display();
            for name in ["Calls", "OpenCall", "Stage", "Raft"] {
                assert!(!words(&code).any(|word| word == name), "{file} knows `{name}`: return an `Action` instead");
            }
            let others = MACHINES.iter().filter(|other| **other != machine).map(|other| other.to_lowercase());
            for name in others.chain(["Agent".to_owned()]) {
                let is_used = ["agent", "super"].iter().any(|parent| code.contains(&format!("{parent}::{name}")));
                assert!(!is_used, "{file} knows `{name}`: return an `Action` instead");
            }
        }
    }
}

/// `cargo package` copies only a crate's own folder, but follows the symbolic links in that folder.
#[test]
fn published_crates_include_only_their_own_files() {
    let mut checked = 0;
    for file in rust_files(&root()) {
        let package = file.ancestors().find(|folder| folder.join("Cargo.toml").exists()).expect("a package");
        let manifest = fs::read_to_string(package.join("Cargo.toml")).expect("a manifest");
        if manifest.lines().any(|line| line == "publish = false") {
            continue;
        }
        let text = fs::read_to_string(&file).expect("a source file");
        // Tokenizing is slow in a debug build.
        if !["include!", "include_", "#[path"].iter().any(|start| text.contains(start)) {
            continue;
        }
        let tokens: Vec<&str> = tokens::tokenize(&text).iter().map(|token| token.text).collect();
        for at in 0..tokens.len() {
            let (["include" | "include_str" | "include_bytes", "!", "(", rest @ ..]
            | ["#", "[", "path", "=", rest @ ..]) = &tokens[at..]
            else {
                continue;
            };
            let (path, depth) = match rest {
                ["concat", "!", "(", "env", "!", "(", _, ")", ",", path, ..] => (*path, 0),
                _ => (rest[0], file.strip_prefix(package).expect("a file of the package").iter().count() - 1),
            };
            let stays_inside = path.trim_matches('"').split('/').try_fold(depth, |depth, part| match part {
                ".." => depth.checked_sub(1),
                "" | "." => Some(depth),
                _ => Some(depth + 1),
            });
            assert!(stays_inside.is_some(), "{} includes {path} from outside its crate: use a link", file.display());
            checked += 1;
        }
    }
    assert!(checked > 10, "the check sees no includes");
}

/// The maximum length of a source file. Blank lines and comments do not count, so that removing them gains nothing.
const MAX_CODE_LINES: usize = 630;

#[test]
fn source_files_stay_within_the_line_limit() {
    for crate_folder in ["core", "sim", "runtime", "http", "cli", "tests"] {
        for file in rust_files(&root().join(crate_folder)) {
            let text = fs::read_to_string(&file).expect("a source file");
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count();
            assert!(lines <= MAX_CODE_LINES, "{} has {lines} lines of code: split it by subject", file.display());
        }
    }
}

/// Since `http` 1.6, the conversions from a string to a `HeaderValue` refuse text outside ASCII, which users may send.
/// The conversions from bytes accept it, and still refuse CR, LF and NUL.
#[test]
fn header_values_are_built_from_bytes() {
    let folders = ["runtime", "http", "cli", "sim/src/traffic/guest", "sim/src/commands/programs"];
    let mut found = Vec::new();
    for file in folders.into_iter().flat_map(|folder| rust_files(&root().join(folder))) {
        let text = fs::read_to_string(&file).expect("a source file");
        let is_test = file.strip_prefix(root()).expect("a file of the workspace").to_string_lossy().contains("tests");
        if !is_test && (text.contains("HeaderValue") || text.contains(".header(")) {
            found.extend(string_headers(&text).into_iter().map(|line| format!("{}:{line}", file.display())));
        }
    }
    assert!(found.is_empty(), "use `HeaderValue::from_bytes` or pass `.as_bytes()`: {found:#?}");

    let sample =
        "HeaderValue::from_str(a);\nb.header(f(a, b), c);\nb.header(a, c.as_bytes()).header(a, \"c\").header(a);";
    assert_eq!(string_headers(sample), [1, 2]);
}

/// Returns the lines that convert a string other than a literal to a header value.
fn string_headers(source: &str) -> Vec<usize> {
    let tokens = tokens::tokenize(source);
    let texts: Vec<&str> = tokens.iter().map(|token| token.text).collect();
    let converts = |at: &usize| match &texts[*at..] {
        ["HeaderValue", "::", "from_str" | "try_from", ..] | ["parse", "::", "<", "HeaderValue", ..] => true,
        [".", "header", "(", rest @ ..] => match second_argument(rest) {
            [] | [.., "as_bytes", "(", ")"] => false,
            [single] => !single.starts_with('"'),
            _ => true,
        },
        _ => false,
    };
    (0..texts.len()).filter(converts).map(|at| tokens[at].line).collect()
}

/// Returns the tokens of a call's second argument, given the tokens after the opening parenthesis.
fn second_argument<'t>(tokens: &'t [&'t str]) -> &'t [&'t str] {
    let (mut depth, mut start) = (0, None);
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth, start) {
            ("(" | "[" | "{", ..) => depth += 1,
            (",", 0, None) => start = Some(at + 1),
            ("," | ")", 0, _) => return &tokens[start.unwrap_or(at)..at],
            (")" | "]" | "}", ..) => depth -= 1,
            _ => {}
        }
    }
    &[]
}

#[test]
fn ci_script_runs_the_readme_commands() {
    let readme = fs::read_to_string(root().join("README.md")).expect("README.md");
    let script = fs::read_to_string(root().join(".ci/run")).expect(".ci/run");
    assert!(readme.contains("\ncargo test --workspace\n"), "README's test command has changed");
    assert!(script.contains("cargo test --workspace"), ".ci/run does not run README's test command");
    assert!(script.contains(".ci/readme"), ".ci/run does not run README's first command");
}

#[test]
fn ci_script_runs_the_tests_that_readmes_command_omits() {
    let read = |path: &Path| fs::read_to_string(path).expect("a file of the repository");
    assert!(read(&root().join(".ci/run")).contains("\" .ci/slow-tests\n"), ".ci/run does not run the slow tests");
    let script = read(&root().join(".ci/slow-tests"));
    for manifest in files(&root(), "toml").into_iter().filter(|file| file.ends_with("Cargo.toml")) {
        let text = read(&manifest);
        let library = text.split("\n[").find(|table| table.starts_with("lib]")).unwrap_or_default();
        let source = manifest.with_file_name("src");
        let is_omitted = library.contains("\ntest = false") && source.exists();
        if is_omitted && rust_files(&source).iter().any(|file| read(file).contains("#[test]")) {
            let name = text.lines().find_map(|line| line.strip_prefix("name = ")).expect("a package's name");
            let selection = format!("-p {} ", name.trim_matches('"'));
            assert!(script.contains(&selection), "nothing runs the unit tests of {name}");
        }
    }
}

/// Returns the text of a Markdown page without code blocks and inline code.
fn prose(page: &str) -> String {
    let outside = page.split("\n```").step_by(2);
    outside.flat_map(|text| text.split('`').step_by(2)).collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.split("\n```").step_by(2).flat_map(str::lines).filter(|line| line.starts_with('#'));
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let name = |heading: &str| heading.trim_start_matches('#').trim().to_lowercase().chars().filter(kept).collect();
    headings.map(|heading| -> String { name(heading) }).map(|name| name.replace(' ', "-")).collect()
}

#[test]
fn links_between_pages_resolve() {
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
fn pages_referenced_in_code_exist() {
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

/// The extensions of cited files. Files that exist only at run time, such as `peers.json`, have other extensions.
const CITED_KINDS: [&str; 7] = ["rs", "md", "txt", "py", "toml", "patch", "css"];

/// A comment may omit the leading folders of a path.
#[test]
fn files_cited_in_comments_exist() {
    let folders = [root(), root().join(".ci"), root().join(".cargo")];
    let known: Vec<PathBuf> =
        folders.iter().flat_map(|folder| CITED_KINDS.iter().flat_map(|kind| files(folder, kind))).collect();
    let mut by_name: BTreeMap<_, Vec<&PathBuf>> = BTreeMap::new();
    for file in &known {
        by_name.entry(file.file_name()).or_default().push(file);
    }
    let exists = |path: &Path| by_name.get(&path.file_name()).is_some_and(|it| it.iter().any(|it| it.ends_with(path)));

    let mut count = 0;
    let mut missing = Vec::new();
    for file in rust_files(&root()) {
        let text = fs::read_to_string(&file).expect("a source file");
        for path in text.lines().filter(|line| line.trim_start().starts_with("//")).flat_map(cited_files) {
            count += 1;
            if !exists(path) {
                missing.push(format!("{} cites {}", file.display(), path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "the repository lacks these files: {missing:#?}");
    assert!(count > 100, "the check sees only {count} citations");
}

/// Returns the paths that a line of a comment has in backticks, without any leading `../`.
fn cited_files(line: &str) -> impl Iterator<Item = &Path> {
    let quoted = line.split('`').skip(1).step_by(2);
    let words = quoted.filter(|text| text.chars().all(|c| c.is_alphanumeric() || "/-_.".contains(c)));
    let paths = words.map(|word| Path::new(word.trim_start_matches("../")));
    paths.filter(|path| path.extension().is_some_and(|extension| CITED_KINDS.iter().any(|kind| extension == *kind)))
}
