//! Settings that are numbers, addresses, sizes and times.

use super::ConfigError;
use std::net::SocketAddr;
use std::time::Duration;

pub(super) fn address(key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
    use std::net::ToSocketAddrs;
    let found = text.to_socket_addrs().ok().and_then(|mut a| a.next());
    found.ok_or_else(|| ConfigError(format!("{key} must be host:port, not \"{text}\"")))
}

pub(super) fn number(key: &str, text: &str) -> Result<u64, ConfigError> {
    text.trim()
        .parse()
        .map_err(|_| ConfigError(format!("{key} must be a whole number, not \"{text}\"")))
}

fn split_unit(text: &str) -> Option<(u64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    Some((text[..end].parse().ok()?, text[end..].trim()))
}

pub(super) fn size(key: &str, text: &str) -> Result<u64, ConfigError> {
    let wrong =
        || ConfigError(format!("{key} must be a size such as 512MiB or 8GiB, not \"{text}\""));
    let (count, unit) = split_unit(text).ok_or_else(wrong)?;
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kib" | "k" => 1 << 10,
        "mib" | "m" => 1 << 20,
        "gib" | "g" => 1 << 30,
        "tib" | "t" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        _ => return Err(wrong()),
    };
    count.checked_mul(factor).ok_or_else(wrong)
}

/// Parses the interval of a periodic task.
pub(super) fn time(key: &str, text: &str) -> Result<Duration, ConfigError> {
    match duration(key, text)? {
        time if (1..=3_600_000).contains(&time.as_millis()) => Ok(time),
        _ => Err(ConfigError(format!("{key} must be between 1ms and 1h, not \"{text}\""))),
    }
}

/// Reads `100ms`, `5s`, `2min`, `6h`, `7d`.
pub(super) fn duration(key: &str, text: &str) -> Result<Duration, ConfigError> {
    let wrong =
        || ConfigError(format!("{key} must be a time such as 100ms, 5s or 1h, not \"{text}\""));
    let (count, unit) = split_unit(text).ok_or_else(wrong)?;
    let factor = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(wrong()),
    };
    // More than a century is a mistake.
    let millis = count.checked_mul(factor).filter(|ms| *ms < 100 * 366 * 86_400_000);
    millis.map(Duration::from_millis).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_have_units() {
        assert_eq!(size("k", "8GiB"), Ok(8 << 30));
        assert_eq!(size("k", "1500"), Ok(1500));
        assert!(size("k", "8 apples").is_err());
        assert!(size("k", "99999999999999999999").is_err());
        assert_eq!(time("k", "100ms"), Ok(Duration::from_millis(100)));
        assert_eq!(time("k", "2min"), Ok(Duration::from_secs(120)));
        assert!(time("k", "5").is_err());
        assert!(time("k", "0s").is_err());
        assert!(time("k", "2h").is_err());
        assert_eq!(duration("k", "0s"), Ok(Duration::ZERO));
        assert_eq!(duration("k", "7d"), Ok(Duration::from_secs(7 * 86_400)));
        assert!(duration("k", "99999999999999999999d").is_err());
    }
}
