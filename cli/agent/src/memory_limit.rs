//! Finds the memory that this process may use, from which the engine derives the default quota for stored data.

use std::fs;
use std::path::Path;

use lictor_core::api::storage::Settings;
use rustix::process::{Resource, getrlimit};

/// Returns the memory limits, without a quota. The hard limit is the smallest of the process's resource limits, its
/// cgroups' limits and the physical memory.
pub(crate) fn detect() -> Settings {
    let resources = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    combine(resources.into_iter().flatten().min(), &|path| fs::read_to_string(path).ok())
}

fn combine(resource_limit: Option<u64>, read: ReadFile<'_>) -> Settings {
    let hard = [resource_limit, of_cgroups(read, "memory.max"), physical(read)].into_iter().flatten().min();

    let mut settings = Settings::default();
    settings.memory_limit = hard;
    settings.soft_memory_limit = of_cgroups(read, "memory.high").filter(|soft| hard.is_none_or(|hard| *soft < hard));
    settings.counts_reserved_memory = resource_limit.is_some() && resource_limit == hard;
    settings
}

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn physical(read: ReadFile<'_>) -> Option<u64> {
    let table = read(Path::new("/proc/meminfo"))?;
    let total = table.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the smallest limit of the process's cgroups and of their parents. `file` names the limit in cgroup
/// version 2. Version 1 does not throttle, so only its hard limit is read.
fn of_cgroups(read: ReadFile<'_>, file: &str) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => ("/sys/fs/cgroup", file),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        // A container may see the host's path, but have its own group mounted at the root. The walk ends there.
        let parents = Path::new(group.trim_start_matches('/')).ancestors();
        parents.filter_map(|group| read(&Path::new(mount).join(group).join(file))?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(files: &'static [(&str, &str)]) -> impl Fn(&Path) -> Option<String> {
        move |path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
    }

    #[test]
    fn smallest_limit_of_a_cgroup_and_its_parents_applies() {
        let unified = reader(&[
            ("/proc/self/cgroup", "0::/a/b/c\n"),
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "900\n"),
            ("/sys/fs/cgroup/a/memory.max", "700\n"),
        ]);
        assert_eq!(of_cgroups(&unified, "memory.max"), Some(700));

        let container = reader(&[
            ("/proc/self/cgroup", "5:cpu,cpuacct:/docker/x\n4:memory:/docker/x\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n"),
        ]);
        assert_eq!(of_cgroups(&container, "memory.max"), Some(500));
        assert_eq!(of_cgroups(&reader(&[("/proc/self/cgroup", "0::/\n")]), "memory.max"), None);
    }

    #[test]
    fn soft_limit_counts_only_below_the_hard_limit() {
        let read = reader(&[
            ("/proc/self/cgroup", "0::/a/b\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "900\n"),
            ("/sys/fs/cgroup/a/b/memory.high", "max\n"),
            ("/sys/fs/cgroup/a/memory.high", "700\n"),
        ]);
        let limits = |it: Settings| (it.memory_limit, it.soft_memory_limit, it.counts_reserved_memory);
        assert_eq!(limits(combine(None, &read)), (Some(900), Some(700), false));
        assert_eq!(limits(combine(Some(600), &read)), (Some(600), None, true));
    }

    #[test]
    fn physical_memory_is_read_in_kibibytes() {
        assert_eq!(physical(&reader(&[("/proc/meminfo", "MemTotal:       2 kB\nMemFree: 1 kB\n")])), Some(2048));
        assert_eq!(physical(&reader(&[])), None);
    }
}
