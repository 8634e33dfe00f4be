//! The machine's name and the process's limits.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` of macOS, which may refuse a higher soft limit even if there is no hard limit.
const MACOS_OPEN_MAX: u64 = 10_240;

/// The machine's name, or `host` if it has none.
pub fn host_name() -> String {
    match rustix::system::uname().nodename().to_string_lossy().trim() {
        "" => "host".to_owned(),
        name => name.to_owned(),
    }
}

/// Raises the soft limit on open files as far as the system allows.
pub fn raise_file_limit() -> io::Result<()> {
    Ok(raise(getrlimit(Resource::Nofile), |limit| setrlimit(Resource::Nofile, limit))?)
}

fn raise(limit: Rlimit, mut set: impl FnMut(Rlimit) -> rustix::io::Result<()>) -> rustix::io::Result<()> {
    let raised = set(Rlimit { current: limit.maximum, ..limit });
    if raised.is_ok() || limit.maximum.is_some_and(|maximum| maximum <= MACOS_OPEN_MAX) {
        return raised;
    }
    set(Rlimit { current: limit.current.map(|current| current.max(MACOS_OPEN_MAX)), ..limit })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn the_file_limit_rises_where_an_infinite_one_is_refused() {
        for (current, maximum, expected) in
            [(1_024, Some(524_288), 524_288), (256, None, 10_240), (65_536, None, 65_536)]
        {
            let mut accepted = None;
            let fake_setrlimit = |limit: Rlimit| {
                accepted = Some(limit.current.ok_or(Errno::INVAL)?);
                Ok(())
            };
            raise(Rlimit { current: Some(current), maximum }, fake_setrlimit).unwrap();
            assert_eq!(accepted, Some(expected));
        }
    }
}
