//! The values of a session's variables: validation, and their lifetime in transactions.

use crate::variable_specs::{NO_ROLE, SPECS, VariableKind};
use crate::variables;
use eddyline_protocol::Catalog;
use eddyline_protocol::role::ROOT;
use eddyline_types::date_style::DateStyle;
use eddyline_types::vnode::VNODE_COUNT;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// As Postgres spells a reported name.
fn spelling(name: &'static str) -> &'static str {
    match name {
        "datestyle" => "DateStyle",
        "intervalstyle" => "IntervalStyle",
        "timezone" => "TimeZone",
        other => other,
    }
}

/// The variables of one session.
#[derive(Clone, Debug)]
pub struct SessionVariables {
    /// Effective values by lower-case name; shared with statements that were bound with them.
    values: Arc<BTreeMap<String, String>>,
    /// A hash index of `values` with parsed durations. Every statement reads a dozen of them.
    hashed: Arc<OnceLock<foldhash::HashMap<String, (String, u64)>>>,
    /// What RESET goes back to.
    initial: Arc<BTreeMap<String, String>>,
    /// Values before SET LOCAL in the running transaction.
    local: BTreeMap<String, Option<String>>,
    /// Values at the start of the transaction, for ROLLBACK.
    saved: Option<Arc<BTreeMap<String, String>>>,
    /// The values last sent in ParameterStatus.
    last_reported: BTreeMap<&'static str, String>,
    /// `values` at that time. While the pointer is the same, the comparison is skipped.
    reported_values: Option<Arc<BTreeMap<String, String>>>,
}

/// The variables at a savepoint, and which of them were local.
#[derive(Clone, Default)]
pub(crate) struct VariablesSavepoint {
    values: Arc<BTreeMap<String, String>>,
    local: BTreeMap<String, Option<String>>,
}

impl SessionVariables {
    /// Applies built-in defaults, server defaults, then startup parameters. Errors: 42704 for an
    /// unknown name, 22023 for a bad value.
    pub fn new(
        user: &str,
        is_superuser: bool,
        defaults: &[(String, String)],
        given: &[(String, String)],
    ) -> Result<Self> {
        let mut values: BTreeMap<String, String> =
            SPECS.iter().map(|s| (s.name.to_owned(), s.default.to_owned())).collect();
        values.insert("session_authorization".into(), user.to_owned());
        values.insert("is_superuser".into(), if is_superuser { "on" } else { "off" }.into());
        let mut variables = SessionVariables {
            values: Arc::new(values),
            hashed: Arc::default(),
            initial: Arc::default(),
            local: BTreeMap::new(),
            saved: None,
            last_reported: BTreeMap::new(),
            reported_values: None,
        };
        for (name, value) in defaults.iter().chain(given) {
            variables.set(name, value)?;
        }
        variables.initial = variables.values.clone();
        Ok(variables)
    }

    /// All effective values.
    pub fn all(&self) -> &Arc<BTreeMap<String, String>> {
        &self.values
    }

    fn values_mut(&mut self) -> &mut Arc<BTreeMap<String, String>> {
        self.hashed = Arc::default();
        &mut self.values
    }

    fn entry(&self, name: &str) -> Option<&(String, u64)> {
        let entry = |(name, value): (&String, &String)| {
            (name.clone(), (value.clone(), parse_millis(value).unwrap_or(0)))
        };
        let hashed = self.hashed.get_or_init(|| self.values.iter().map(entry).collect());
        hashed.get(name).or_else(|| hashed.get(canonical(name).as_str()))
    }

    /// A value; `None`: there is no such variable.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.entry(name).map(|(value, _)| value.as_str())
    }

    /// Whether a boolean variable is on.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name) == Some("on")
    }

    /// A duration variable in milliseconds; 0: none.
    pub fn millis(&self, name: &str) -> u64 {
        self.entry(name).map_or(0, |(_, millis)| *millis)
    }

    /// `streaming_parallelism`; 0: the default.
    pub fn shards(&self) -> Result<u32> {
        match self.get("streaming_parallelism").unwrap_or_default() {
            "default" | "adaptive" | "auto" | "0" => Ok(0),
            text => match text.parse() {
                Ok(shards) if (1..=VNODE_COUNT as u32).contains(&shards) => Ok(shards),
                _ => Err(Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!(
                        "streaming_parallelism must be default or between 1 and {VNODE_COUNT}, \
                         not {text}"
                    ),
                )),
            },
        }
    }

    /// Rows per second for the backfills of new jobs.
    pub fn backfill_rate_limit(&self) -> Option<u64> {
        let limit = |name: &str| self.get(name)?.trim().parse::<u64>().ok();
        limit("backfill_rate_limit")
            .or_else(|| limit("streaming_rate_limit").filter(|rows| *rows > 0))
    }

    /// Schemas in which names are looked up; `$user` counts only if there is such a schema.
    pub fn search_path(&self, user: &str, exists: impl Fn(&str) -> bool) -> Vec<String> {
        let path = self.get("search_path").unwrap_or_default();
        let parts =
            path.split(',').map(|part| part.trim().trim_matches('"')).filter(|p| !p.is_empty());
        parts
            .map(|part| if part == "$user" { user.to_owned() } else { part.to_owned() })
            .filter(|part| exists(part))
            .collect()
    }

    /// The value after SET. That of `DateStyle` depends on the one before.
    fn assigned(&self, name: &str, value: &str) -> Result<String> {
        let value = checked(name, value)?;
        let style = self
            .values
            .get(name)
            .filter(|_| name == "datestyle")
            .and_then(|before| DateStyle::of(before).with(&value));
        Ok(style.map_or(value, |style| style.to_string()))
    }

    /// Sets a variable until the session ends.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let name = canonical(name);
        let value = self.assigned(&name, value)?;
        self.local.remove(&name);
        Arc::make_mut(self.values_mut()).insert(name, value);
        Ok(())
    }

    /// Sets a variable until the transaction ends.
    pub fn set_local(&mut self, name: &str, value: &str) -> Result<()> {
        let name = canonical(name);
        let value = self.assigned(&name, value)?;
        let before = self.values.get(&name).cloned();
        self.local.entry(name.clone()).or_insert(before);
        Arc::make_mut(self.values_mut()).insert(name, value);
        Ok(())
    }

    /// The values at the start of the session.
    pub(crate) fn initial(&self) -> &Arc<BTreeMap<String, String>> {
        &self.initial
    }

    /// Sets a variable to what it was when the session started. `None` resets all but the role, as
    /// RESET ALL does.
    pub fn reset(&mut self, name: Option<&str>) -> Result<()> {
        let Some(name) = name else {
            let role = self
                .values
                .get("role")
                .filter(|role| Some(*role) != self.initial.get("role"))
                .cloned();
            *self.values_mut() = self.initial.clone();
            if let Some(role) = role {
                Arc::make_mut(self.values_mut()).insert("role".into(), role);
            }
            self.local.retain(|name, _| name == "role");
            return Ok(());
        };
        let name = canonical(name);
        self.local.remove(&name);
        match reset_value(&self.initial, &name)?.map(str::to_owned) {
            Some(value) => Arc::make_mut(self.values_mut()).insert(name, value),
            None => Arc::make_mut(self.values_mut()).remove(&name),
        };
        Ok(())
    }

    /// Resets a variable until the transaction ends.
    pub fn reset_local(&mut self, name: &str) -> Result<()> {
        let name = canonical(name);
        let before =
            self.local.get(&name).cloned().unwrap_or_else(|| self.values.get(&name).cloned());
        self.reset(Some(&name))?;
        self.local.insert(name, before);
        Ok(())
    }

    /// A transaction starts.
    pub fn begin(&mut self) {
        // A query string that contains BEGIN is a transaction from its first statement.
        if self.saved.is_none() {
            self.saved = Some(self.values.clone());
            self.local.clear();
        }
    }

    pub(crate) fn savepoint(&self) -> VariablesSavepoint {
        VariablesSavepoint { values: self.values.clone(), local: self.local.clone() }
    }

    pub(crate) fn roll_back_to(&mut self, savepoint: VariablesSavepoint) {
        self.restore(savepoint.values);
        self.local = savepoint.local;
    }

    /// Replaces the effective values.
    pub fn restore(&mut self, values: Arc<BTreeMap<String, String>>) {
        *self.values_mut() = values;
    }

    /// A transaction ends: SET LOCAL is undone, and after a rollback every SET of the transaction.
    pub fn end(&mut self, committed: bool) {
        let saved = self.saved.take();
        let local = std::mem::take(&mut self.local);
        if let (false, Some(saved)) = (committed, saved) {
            if !Arc::ptr_eq(&saved, &self.values) {
                *self.values_mut() = saved;
            }
            return;
        }
        for (name, before) in local {
            let values = Arc::make_mut(self.values_mut());
            match before {
                Some(value) => values.insert(name, value),
                None => values.remove(&name),
            };
        }
    }

    /// Name, value and description of all listed variables.
    pub fn show_all(&self) -> Vec<(&'static str, String, &'static str)> {
        let listed = self
            .values
            .iter()
            .filter_map(|(name, value)| Some((SPECS.iter().find(|s| s.name == name)?, value)));
        listed.map(|(s, value)| (spelling(s.name), value.clone(), s.description)).collect()
    }

    /// The reported variables that changed since the last call.
    pub fn take_reported(&mut self) -> Vec<(&'static str, String)> {
        let mut changed = Vec::new();
        if self
            .reported_values
            .as_ref()
            .is_some_and(|last_reported| Arc::ptr_eq(last_reported, &self.values))
        {
            return changed;
        }
        self.reported_values = Some(self.values.clone());
        for spec in SPECS.iter().filter(|s| s.reported) {
            let value = self.values.get(spec.name).cloned().unwrap_or_default();
            if self.last_reported.get(spec.name) != Some(&value) {
                self.last_reported.insert(spec.name, value.clone());
                changed.push((spelling(spec.name), value));
            }
        }
        changed
    }
}

/// Lowercases a name and resolves RisingWave and SQL aliases.
fn canonical(name: &str) -> String {
    match name.to_lowercase().as_str() {
        "time zone" | "time_zone" => "timezone".into(),
        "names" => "client_encoding".into(),
        "transaction isolation level" => "transaction_isolation".into(),
        "rw_streaming_parallelism" => "streaming_parallelism".into(),
        other => other.to_owned(),
    }
}

/// The value that RESET gives a variable, out of `SessionVariables::initial`. A custom variable may
/// have none.
pub(crate) fn reset_value<'a>(
    initial: &'a BTreeMap<String, String>,
    name: &str,
) -> Result<Option<&'a str>> {
    let name = canonical(name);
    match initial.get(&name) {
        None if !name.contains('.') => Err(unknown(&name)),
        value => Ok(value.map(String::as_str)),
    }
}

fn unknown(name: &str) -> Error {
    Error::user(
        SqlState::UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
    .with_hint("SHOW ALL lists the parameters. A parameter of your own needs a dot in its name.")
}

/// The value in its canonical form.
pub(crate) fn checked(name: &str, value: &str) -> Result<String> {
    let Some(spec) = SPECS.iter().find(|s| s.name == name) else {
        // As in Postgres, a name with a dot is the user's own.
        return if name.contains('.') { Ok(value.to_owned()) } else { Err(unknown(name)) };
    };
    let invalid = || {
        Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"{name}\": \"{value}\""),
        )
    };
    match spec.kind {
        VariableKind::Text if name == "timezone" => {
            eddyline_types::time_zone::setting(value).ok_or_else(invalid)
        }
        VariableKind::Text if name == "default_text_search_config" => {
            eddyline_expr::text_search::TextSearchConfig::named(value)
                .map(|config| format!("pg_catalog.{}", config.name))
                .map_err(|_| invalid())
        }
        VariableKind::Text if name == "client_encoding" => {
            Ok(eddyline_types::client_encoding::ClientEncoding::named(value)?.name().to_owned())
        }
        VariableKind::Text if name == "datestyle" => {
            DateStyle::default().with(value).map(|_| value.to_owned()).ok_or_else(invalid)
        }
        VariableKind::Integer
            if name == "extra_float_digits"
                && !value.trim().parse().is_ok_and(|digits: i8| (-15..=3).contains(&digits)) =>
        {
            Err(invalid())
        }
        VariableKind::Text if name == "eddy_disabled_rule" => {
            let mut known = eddyline_expr::rules::LOGICAL
                .into_iter()
                .chain(eddyline_expr::rules::PHYSICAL)
                .chain([""]);
            known
                .find(|rule| rule.eq_ignore_ascii_case(value))
                .map(str::to_owned)
                .ok_or_else(invalid)
        }
        VariableKind::Text
            if name == "backfill_rate_limit"
                && value != "default"
                && value.trim().parse::<i64>().is_err() =>
        {
            Err(invalid())
        }
        VariableKind::Text => Ok(value.to_owned()),
        VariableKind::ReadOnly => Err(Error::user(
            SqlState::CANT_CHANGE_PARAM,
            format!("parameter \"{name}\" cannot be changed"),
        )),
        VariableKind::Integer => {
            value.trim().parse::<i64>().map(|v| v.to_string()).map_err(|_| invalid())
        }
        VariableKind::Range(least, most) => {
            match value.trim().parse::<i64>().map_err(|_| invalid())? {
                number if (least..=most).contains(&number) => Ok(number.to_string()),
                number => {
                    let message = format!(
                        "{number} is outside the valid range for parameter \"{name}\" ({least} .. \
                         {most})"
                    );
                    Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message))
                }
            }
        }
        VariableKind::Bool => match value.to_lowercase().as_str() {
            "on" | "true" | "t" | "yes" | "y" | "1" => Ok("on".into()),
            "off" | "false" | "f" | "no" | "n" | "0" => Ok("off".into()),
            _ => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("parameter \"{name}\" requires a Boolean value"),
            )),
        },
        VariableKind::Millis => parse_millis(value).map(show_millis).ok_or_else(invalid),
        VariableKind::Choice(choices) => {
            let lower = value.to_lowercase();
            let lower = match lower.as_str() {
                "true" | "yes" | "1" if choices.contains(&"on") => "on",
                "false" | "no" | "0" if choices.contains(&"off") => "off",
                other => other,
            };
            let found =
                choices.iter().find(|choice| **choice == lower).map(|choice| (*choice).to_owned());
            found.ok_or_else(|| {
                invalid().with_hint(format!("Available values: {}.", choices.join(", ")))
            })
        }
    }
}

fn parse_millis(value: &str) -> Option<u64> {
    let value = value.trim().to_lowercase();
    let digits = value.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(value.len());
    let number: f64 = value[..digits].parse().ok()?;
    let factor = match value[digits..].trim() {
        "us" => 0.001,
        "" | "ms" => 1.0,
        "s" => 1e3,
        "min" => 60e3,
        "h" => 3600e3,
        "d" => 86400e3,
        _ => return None,
    };
    Some((number * factor).round())
        .filter(|millis| *millis < u64::MAX as f64)
        .map(|millis| millis as u64)
}

fn show_millis(millis: u64) -> String {
    match millis {
        0 => "0".into(),
        m if m % 60_000 == 0 => format!("{}min", m / 60_000),
        m if m % 1000 == 0 => format!("{}s", m / 1000),
        m => format!("{m}ms"),
    }
}

/// Fails unless the user may assume a role.
pub(crate) fn check_role(catalog: &Catalog, login: &str, role: &str) -> Result<()> {
    if role == login || role == NO_ROLE {
        return Ok(());
    }
    if role != ROOT && !catalog.roles.contains_key(role) {
        return Err(Error::user(
            SqlState::UNDEFINED_OBJECT,
            format!("role \"{role}\" does not exist"),
        ));
    }
    if catalog.is_superuser(login) || catalog.roles_of(login).contains(role) {
        return Ok(());
    }
    Err(Error::user(
        SqlState::INSUFFICIENT_PRIVILEGE,
        format!("permission denied to set role \"{role}\""),
    ))
}

/// Validates a `set_config` call as it is evaluated, before its statement can commit.
pub(crate) fn check(
    catalog: &Catalog,
    login: &str,
    initial: &BTreeMap<String, String>,
    name: &str,
    value: Option<&str>,
) -> Result<Option<String>> {
    let value = if value.is_some() { value } else { variables::reset_value(initial, name)? };
    let Some(value) = value else { return Ok(None) };
    if name == "role" {
        check_role(catalog, login, value)?;
    }
    variables::checked(name, value).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variable_specs::SERVER_VERSION;

    fn variables() -> SessionVariables {
        SessionVariables::new("root", true, &[], &[]).expect("defaults are valid")
    }

    #[test]
    fn values_are_checked_and_shown_in_one_form() {
        let mut v = variables();
        v.set("Statement_Timeout", "90000").expect("a duration");
        assert_eq!(
            (v.get("statement_timeout"), v.millis("statement_timeout")),
            (Some("90s"), 90_000)
        );
        v.set("background_ddl", "TRUE").expect("a boolean");
        assert!(v.is_on("background_ddl"));
        v.set("synchronous_commit", "false").expect("a choice");
        assert_eq!(v.get("synchronous_commit"), Some("off"));
        assert_eq!(
            v.set("no_such", "1").expect_err("unknown").sqlstate(),
            SqlState::UNDEFINED_OBJECT
        );
        assert_eq!(
            v.set("server_version", "1").expect_err("fixed").sqlstate(),
            SqlState::CANT_CHANGE_PARAM
        );
        assert_eq!(
            v.set("read_freshness", "soon").expect_err("no choice").sqlstate(),
            SqlState::INVALID_PARAMETER_VALUE
        );
        v.set("my.own", "x").expect("a custom variable");
        assert_eq!(v.get("my.own"), Some("x"));
    }

    #[test]
    fn transactions_undo_what_is_theirs() {
        let mut v = variables();
        v.set("extra_float_digits", "2").expect("an integer");
        v.begin();
        v.set_local("extra_float_digits", "3").expect("an integer");
        v.set("timezone", "Europe/Berlin").expect("text");
        v.end(true);
        assert_eq!(
            (v.get("extra_float_digits"), v.get("TimeZone")),
            (Some("2"), Some("Europe/Berlin"))
        );
        v.begin();
        v.set("timezone", "UTC").expect("text");
        v.end(false);
        assert_eq!(v.get("timezone"), Some("Europe/Berlin"));
    }

    #[test]
    fn the_client_is_told_once() {
        let mut v = variables();
        assert!(
            v.take_reported()
                .iter()
                .any(|(name, value)| *name == "server_version" && value == SERVER_VERSION)
        );
        assert!(v.take_reported().is_empty());
        v.set("time zone", "Asia/Tokyo").expect("text");
        assert_eq!(v.take_reported(), vec![("TimeZone", "Asia/Tokyo".to_owned())]);
    }

    #[test]
    fn the_search_path_leaves_out_what_does_not_exist() {
        let mut v = variables();
        assert_eq!(v.search_path("root", |s| s == "public"), ["public"]);
        v.set("search_path", "a, \"B c\"").expect("text");
        assert_eq!(v.search_path("root", |_| true), ["a", "B c"]);
    }
}
