//! The memory that the process can still use, on its machine and in its control groups.

use std::{fs, path::Path};

/// All values are bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The machine's memory, or the lowest limit of a control group.
    pub total: u64,
    /// Includes the page cache, which the kernel can reclaim.
    pub available: u64,
    /// The process's own resident memory and its page tables, without mapped files.
    pub private: u64,
}

/// The file names and keys of one version of control groups.
struct Hierarchy {
    controller: &'static str,
    mount: &'static str,
    limits: &'static [&'static str],
    /// Includes the limit of a parent that the container cannot see, as on Amazon ECS.
    inherited_limit: Option<&'static str>,
    usage: &'static str,
    page_cache: [&'static str; 2],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        controller: "",
        mount: "sys/fs/cgroup",
        limits: &["memory.max", "memory.high"],
        inherited_limit: None,
        usage: "memory.current",
        page_cache: ["active_file", "inactive_file"],
    },
    Hierarchy {
        controller: "memory",
        mount: "sys/fs/cgroup/memory",
        limits: &["memory.limit_in_bytes"],
        inherited_limit: Some("hierarchical_memory_limit"),
        usage: "memory.usage_in_bytes",
        page_cache: ["total_active_file", "total_inactive_file"],
    },
];

/// `None` on a system without Linux's `/proc`.
pub fn measure_memory() -> Option<Memory> {
    measure_under(Path::new("/"))
}

/// The most memory mappings that a process may have, if the system limits them.
pub fn max_mappings() -> Option<u64> {
    read_number(Path::new("/proc/sys/vm/max_map_count"))
}

fn measure_under(root: &Path) -> Option<Memory> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let process = fs::read_to_string(root.join("proc/self/status")).ok()?;
    let installed = find_field(&machine, "MemTotal:")? << 10;
    let resident = find_field(&process, "RssAnon:").or_else(|| find_field(&process, "VmRSS:"))?;
    let mut memory = Memory {
        total: installed,
        available: find_field(&machine, "MemAvailable:")? << 10,
        private: (resident + find_field(&process, "VmPTE:").unwrap_or(0)) << 10,
    };
    // A kernel without control groups lacks the file.
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    for hierarchy in &HIERARCHIES {
        // A container may have its own group at the mount point, and no directory for the rest of the path.
        for group in hierarchy.find_group(&groups).into_iter().flat_map(Path::ancestors) {
            let directory = root.join(hierarchy.mount).join(group);
            let inherited = hierarchy.inherited_limit.and_then(|key| find_field(&read_statistics(&directory)?, key));
            let own = hierarchy.limits.iter().filter_map(|name| read_number(&directory.join(name)));
            let Some(limit) = own.chain(inherited).min().filter(|limit| *limit < installed) else { continue };
            let used = hierarchy.read_usage(&directory).unwrap_or(memory.private);
            memory.total = memory.total.min(limit);
            memory.available = memory.available.min(limit.saturating_sub(used));
        }
    }
    Some(memory)
}

impl Hierarchy {
    fn find_group<'a>(&self, groups: &'a str) -> Option<&'a Path> {
        groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == self.controller).then_some(Path::new(path))
        })
    }

    fn read_usage(&self, directory: &Path) -> Option<u64> {
        let statistics = read_statistics(directory)?;
        let cached = self.page_cache.iter().filter_map(|key| find_field(&statistics, key)).sum();
        Some(read_number(&directory.join(self.usage))?.saturating_sub(cached))
    }
}

fn read_statistics(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.join("memory.stat")).ok()
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn find_field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the total and the available bytes on a machine with 8,192 and 4,096.
    fn measure(files: &[(&str, &str)]) -> (u64, u64) {
        let root = tempfile::tempdir().expect("a directory");
        let machine = [("proc/meminfo", "MemTotal: 8 kB\nMemAvailable: 4 kB"), ("proc/self/status", "RssAnon:\t1 kB")];
        for (name, text) in machine.iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }
        let memory = measure_under(root.path()).expect("measured");
        (memory.total, memory.available)
    }

    #[test]
    fn a_group_without_a_limit_has_the_machines_memory() {
        assert_eq!(measure(&[("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "max\n")]), (8_192, 4_096));
    }

    #[test]
    fn a_parents_limit_applies_and_the_page_cache_is_available() {
        let files = [
            ("proc/self/cgroup", "0::/pod/host\n"),
            ("sys/fs/cgroup/pod/host/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/memory.max", "3000\n"),
            ("sys/fs/cgroup/pod/memory.high", "2000\n"),
            ("sys/fs/cgroup/pod/memory.current", "1900\n"),
            ("sys/fs/cgroup/pod/memory.stat", "anon 1400\ninactive_file 300\nactive_file 200\n"),
        ];
        assert_eq!(measure(&files), (2_000, 600));
    }

    #[test]
    fn the_limit_of_a_hidden_parent_applies() {
        let files = [
            ("proc/self/cgroup", "4:memory:/ecs/task/container\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "1500\n"),
            ("sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 2000\ntotal_inactive_file 300\n"),
        ];
        assert_eq!(measure(&files), (2_000, 800));
    }

    #[test]
    fn a_container_of_version_1_has_its_group_at_the_mount_point() {
        let files = [
            ("proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/abc\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "1500\n"),
            ("sys/fs/cgroup/memory/memory.stat", "inactive_file 1\ntotal_inactive_file 300\n"),
        ];
        assert_eq!(measure(&files), (2_000, 800));
    }
}
