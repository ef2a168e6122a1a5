//! The memory available to this process: the machine's, or less under a container's or systemd
//! unit's limit.

use std::fs::read_to_string;
use std::path::Path;

/// `root` is the directory that holds `proc` and `sys`.
pub(super) fn memory_bytes(root: &Path) -> u64 {
    let kib = read_to_string(root.join("proc/meminfo")).ok().and_then(|text| {
        let line = text.lines().find(|l| l.starts_with("MemTotal:"))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    });
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    groups
        .lines()
        .filter_map(|line| cgroup_limit(root, line))
        .fold(kib.map_or(4 << 30, |kib| kib * 1024), u64::min)
}

/// The lowest limit of a cgroup and its ancestors. `line` is `id:controllers:path`; cgroup v2 lists
/// no controllers.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        "memory" => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    groups
        .filter_map(|group| {
            read_to_string(root.join(mount).join(group).join(file)).ok()?.trim().parse().ok()
        })
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn available(cgroup: &str, limits: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in [("proc/meminfo", "MemTotal:   8 kB\n"), ("proc/self/cgroup", cgroup)]
            .iter()
            .chain(limits)
        {
            let file = root.path().join(name);
            std::fs::create_dir_all(file.parent().expect("nested")).expect("created");
            std::fs::write(file, text).expect("written");
        }
        memory_bytes(root.path())
    }

    #[test]
    fn the_lowest_limit_counts() {
        assert_eq!(available("0::/\n", &[("sys/fs/cgroup/memory.max", "max\n")]), 8192);
        assert_eq!(available("0::/\n", &[("sys/fs/cgroup/memory.max", "4096\n")]), 4096);
        assert_eq!(
            available(
                "0::/a/b\n",
                &[
                    ("sys/fs/cgroup/a/memory.max", "1024\n"),
                    ("sys/fs/cgroup/a/b/memory.max", "2048\n")
                ]
            ),
            1024
        );
        assert_eq!(
            available(
                "5:cpu:/\n4:memory:/docker/x\n",
                &[("sys/fs/cgroup/memory/memory.limit_in_bytes", "512\n")]
            ),
            512
        );
        assert_eq!(
            available(
                "4:memory:/\n",
                &[("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n")]
            ),
            8192
        );
    }
}
