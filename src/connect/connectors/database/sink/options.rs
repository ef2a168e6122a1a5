//! The options of connectors `postgres`, `mysql` and `jdbc`.

use crate::connectors::database::TableName;
use crate::connectors::database::login::{DatabaseDialect, DatabaseLogin};
use crate::options::{OptionReader, invalid};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::cdc::AUTO_SCHEMA_CHANGE;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

const URL: &str = "jdbc.url";

/// Where a sink writes.
pub(super) struct TargetOptions {
    pub dialect: DatabaseDialect,
    pub login: DatabaseLogin,
    pub table: TableName,
    pub progress: TableName,
    /// Positions among the sink's columns. Empty: rows are appended.
    pub key: Vec<usize>,
    pub creates_table: bool,
    /// Missing columns are added to the target, and narrow ones widened.
    pub changes_schema: bool,
}

/// Translates the options of a `jdbc` sink to those of `postgres` or `mysql`.
fn from_jdbc(
    given: &BTreeMap<String, String>,
) -> Result<(DatabaseDialect, BTreeMap<String, String>)> {
    // The URL may contain a password, so the error omits it.
    let wrong = || {
        invalid(
            URL,
            "...",
            "'jdbc:postgresql://host:port/database' or 'jdbc:mysql://host:port/database'",
        )
    };
    let text = OptionReader::new(given).required(URL, "the JDBC URL of the target")?;
    let url = text
        .strip_prefix("jdbc:")
        .and_then(|url| reqwest::Url::parse(url).ok())
        .ok_or_else(wrong)?;
    let dialect = match url.scheme() {
        "postgresql" => DatabaseDialect::Postgres,
        "mysql" | "mariadb" => DatabaseDialect::MySql,
        _ => return Err(wrong()),
    };
    let decoded = |text: &str| {
        form_urlencoded::parse(text.as_bytes()).map(|(name, _)| name).collect::<String>()
    };
    let host = url.host_str().ok_or_else(wrong)?.trim_matches(['[', ']']);
    let mut options = BTreeMap::from([
        ("host".to_owned(), host.to_owned()),
        ("database".to_owned(), decoded(url.path().trim_start_matches('/'))),
    ]);
    options.extend(url.port().map(|port| ("port".to_owned(), port.to_string())));
    options.extend(legacy_ssl_mode(&url).map(|mode| ("ssl.mode".to_owned(), mode.to_owned())));
    for (name, value) in url.query_pairs() {
        if let Some(option) = option_of_parameter(&name, &value)? {
            options.insert(option.to_owned(), value.into_owned());
        }
    }
    let renamed = |name: &String| {
        ["table", "schema"]
            .into_iter()
            .find(|short| *name == format!("{short}.name"))
            .map_or(name.clone(), str::to_owned)
    };
    options.extend(
        given
            .iter()
            .filter(|(name, _)| *name != URL)
            .map(|(name, value)| (renamed(name), value.clone())),
    );
    Ok((dialect, options))
}

/// As in the drivers, `sslmode` overrides these older parameters.
fn legacy_ssl_mode(url: &reqwest::Url) -> Option<&'static str> {
    let flag = |wanted: &str| {
        url.query_pairs()
            .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
            .map(|(_, value)| !value.eq_ignore_ascii_case("false"))
    };
    match (flag("ssl"), flag("useSSL"), flag("requireSSL"), flag("verifyServerCertificate")) {
        (Some(false), ..) | (_, Some(false), ..) => Some("disabled"),
        (Some(true), ..) | (.., Some(true)) => Some("verify-full"),
        (_, Some(true), ..) | (_, _, Some(true), _) => Some("required"),
        _ => None,
    }
}

/// The option that a parameter of the URL sets. `None` if it is accepted and sets none.
fn option_of_parameter(name: &str, value: &str) -> Result<Option<&'static str>> {
    let is = |values: &[&str]| values.iter().any(|known| value.eq_ignore_ascii_case(known));
    Ok(match name.to_lowercase().as_str() {
        "user" => Some("user"),
        "password" => Some("password"),
        "sslmode" => Some("ssl.mode"),
        "sslrootcert" => Some("ssl.root.cert"),
        "currentschema" => Some("schema"),
        "ssl" | "usessl" | "requiressl" | "verifyservercertificate"
            if is(&["true", "false", ""]) =>
        {
            None
        }
        // These ask for what the sink does in any case.
        "allowpublickeyretrieval"
        | "useunicode"
        | "autoreconnect"
        | "rewritebatchedstatements"
        | "rewritebatchedinserts"
        | "tcpkeepalive"
            if is(&["true"]) =>
        {
            None
        }
        "characterencoding" if is(&["utf8", "utf-8", "utf8mb4"]) => None,
        "servertimezone" | "connectiontimezone" if is(&["UTC", "GMT"]) => None,
        // It concerns only reads.
        "zerodatetimebehavior" => None,
        "preparethreshold" if is(&["0"]) => None,
        "stringtype" if is(&["unspecified"]) => None,
        _ => {
            return Err(invalid(
                URL,
                &format!("...{name}=..."),
                "parameters such as user, password, sslmode, useSSL, sslrootcert and \
                     currentSchema",
            ));
        }
    })
}

/// The parameter `sslrootcert` of a `jdbc` sink's URL, unless an option overrides it.
pub(crate) fn jdbc_root_certificates(spec: &ConnectorSpec) -> Option<String> {
    from_jdbc(&spec.options)
        .ok()?
        .1
        .remove("ssl.root.cert")
        .filter(|_| !spec.options.contains_key("ssl.root.cert"))
}

impl TargetOptions {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let (dialect, given) = match spec.connector.as_str() {
            "jdbc" => from_jdbc(&spec.options)?,
            "mysql" => (DatabaseDialect::MySql, spec.options.clone()),
            _ => (DatabaseDialect::Postgres, spec.options.clone()),
        };
        if !matches!(spec.format.as_str(), "" | "plain" | "upsert") || !spec.encode.is_empty() {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "a sink into a database writes rows, not messages",
            )
            .with_hint("Use type = 'upsert' or 'append-only', without FORMAT and ENCODE."));
        }
        let mut options = OptionReader::new(&given);
        crate::sink::planner_options(&mut options);
        let login = DatabaseLogin::parse(&mut options, dialect, ["host", "user", "database"])?;
        let default_schema =
            if dialect == DatabaseDialect::Postgres { "public" } else { &login.database };
        let schema = options.text("schema").unwrap_or(default_schema).to_owned();
        let table = |name: &str| match name
            .split_once('.')
            .filter(|_| !given.contains_key("schema"))
        {
            Some((schema, name)) => TableName { schema: schema.to_owned(), name: name.to_owned() },
            None => TableName { schema: schema.clone(), name: name.to_owned() },
        };
        let target = table(options.required("table", "the name of the target table")?);
        let progress = options
            .text("progress.table")
            .map_or(TableName { name: "eddyline_sink_progress".into(), ..target.clone() }, table);
        let key = match spec.format.as_str() {
            "upsert" => options.required("primary_key", "the key columns of the target table")?,
            _ => options.text("primary_key").unwrap_or_default(),
        };
        let position = |name: &str| {
            spec.columns
                .iter()
                .position(|column| column.name == name)
                .ok_or_else(|| invalid("primary_key", name, "columns of the sink"))
        };
        let key: Vec<usize> = key
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(position)
            .collect::<Result<_>>()?;
        if key.is_empty() && spec.format == "upsert" {
            return Err(invalid("primary_key", "", "columns of the sink"));
        }
        let creates_table = options.flag("create_table_if_not_exists", false)?;
        let changes_schema = options.flag(AUTO_SCHEMA_CHANGE, false)?;
        if changes_schema && spec.format != "upsert" {
            return Err(Error::unsupported(
                "auto.schema.change needs type = 'upsert': a new column is filled by sending all \
                 rows again",
            ));
        }
        options.finish(&format!("connector \"{}\"", spec.connector))?;
        Ok(TargetOptions {
            dialect,
            login,
            table: target,
            progress,
            key,
            creates_table,
            changes_schema,
        })
    }
}
