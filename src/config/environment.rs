//! Settings from `EDDYLINE_*` environment variables.
//!
//! Other programs use the prefix too: a Kubernetes Service named `eddyline` injects
//! `EDDYLINE_SERVICE_HOST`. An unknown variable is therefore not an error.

use figment::providers::Env;
use figment::value::{Dict, Map, Value};
use figment::{Metadata, Profile, Provider};

const PREFIX: &str = "EDDYLINE_";

/// Variables with our prefix that are read elsewhere.
const NOT_SETTINGS: &[&str] = &["failpoints", "config", "url"];

fn variables() -> Vec<(String, String)> {
    Env::prefixed(PREFIX)
        .ignore(NOT_SETTINGS)
        .iter()
        .map(|(name, value)| (name.to_string(), value))
        .collect()
}

fn defaults() -> Dict {
    Value::serialize(super::defaults())
        .ok()
        .and_then(Value::into_dict)
        .expect("the settings are a struct of plain values")
}

/// Names of the variables that have our prefix and no meaning.
pub fn unknown_variables() -> Vec<String> {
    let defaults = defaults();
    let unknown = variables().into_iter().filter(|(name, _)| !defaults.contains_key(name));
    unknown.map(|(name, _)| format!("{PREFIX}{}", name.to_uppercase())).collect()
}

/// The variables that name a setting.
pub(super) struct EnvironmentProvider;

impl Provider for EnvironmentProvider {
    fn metadata(&self) -> Metadata {
        Env::prefixed(PREFIX).metadata()
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let defaults = defaults();
        let settings = variables().into_iter().filter_map(|(name, text)| {
            let is_text = defaults.get(&name)?.as_str().is_some();
            let Ok(parsed) = text.parse::<Value>();
            // A password such as `0123` or `true` stays text.
            Some((
                name,
                if is_text && parsed.as_str().is_none() { Value::from(text) } else { parsed },
            ))
        });
        Ok(Profile::Default.collect(settings.collect()))
    }
}
