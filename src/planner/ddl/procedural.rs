//! The definition of a function in JavaScript or Python, or on a server.

use super::functions;
use super::signatures::{FunctionSignature, declared_signature};
use eddyline_protocol::function::{
    FunctionDef, FunctionLanguage, FunctionReturns, FunctionVolatility, ProceduralDef,
};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::user_functions::invalid_definition;
use eddyline_sql::bind::utility::feed::duration;
use eddyline_sql::parse::FunctionTree;
use eddyline_sql::statement::BoundStatement;
use eddyline_types::sql_types::TypeIdentity;
use eddyline_types::value_parse::parse_bool;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

const DEFAULT_TIMEOUT_MS: u64 = 10_000;
const MAX_TIMEOUT_MS: u64 = 3_600_000;
/// The least, the default and the most. A worker's memory includes its libraries.
const JAVASCRIPT_MEMORY: [u64; 3] = [4 << 20, 64 << 20, 4 << 30];
const PYTHON_MEMORY: [u64; 3] = [256 << 20, 2 << 30, 1 << 40];
/// What a role that is no superuser may ask for: a script runs inside the server.
const UNPRIVILEGED_MEMORY: u64 = 256 << 20;

fn invalid_option(name: &str, value: &str, expected: &str) -> Error {
    Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("option \"{name}\" must be {expected}, not \"{value}\""),
    )
}

fn size(text: &str) -> Option<u64> {
    let (count, unit) = text.trim().split_at(text.trim().find(|c: char| !c.is_ascii_digit())?);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "mb" | "mib" => 20,
        "gb" | "gib" => 30,
        _ => return None,
    };
    count.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// RisingWave also takes `host:port`.
fn server_url(link: &str) -> Result<String> {
    let (scheme, address) = link.split_once("://").unwrap_or(("http", link));
    let is_address = |address: &&str| {
        !address.is_empty()
            && address.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c))
    };
    match (scheme, Some(address.trim_end_matches('/')).filter(is_address)) {
        ("http" | "grpc", Some(address)) => Ok(format!("http://{address}")),
        ("https", Some(address)) => Ok(format!("https://{address}")),
        _ => Err(invalid_definition("USING LINK needs an address such as 'http://host:8815'")),
    }
}

fn language(tree: &FunctionTree) -> Result<FunctionLanguage> {
    match (&tree.link, tree.language.as_deref()) {
        (Some(_), _) if tree.is_aggregate => {
            Err(Error::unsupported("an aggregate with USING LINK is not supported"))
        }
        // The language of a server makes no difference.
        (Some(link), None | Some("python" | "java" | "link")) => {
            server_url(link).map(FunctionLanguage::Link)
        }
        (None, Some("javascript")) => Ok(FunctionLanguage::JavaScript),
        (None, Some("python")) => Ok(FunctionLanguage::Python),
        (None, Some("link")) => Err(invalid_definition("no server specified")),
        (None, None) => Err(invalid_definition("no language specified")),
        (Some(_), Some(other)) => {
            Err(Error::unsupported(format!("USING LINK in language {other} is not supported")))
        }
        (None, Some(other)) => {
            Err(Error::unsupported(format!("aggregates in language {other} are not supported"))
                .with_hint("Use LANGUAGE javascript or LANGUAGE python."))
        }
    }
}

fn apply_options(
    definition: &mut ProceduralDef,
    options: &BTreeMap<String, String>,
    takes_batches: bool,
) -> Result<()> {
    let is_link = matches!(definition.language, FunctionLanguage::Link(_));
    let [least, default, most] = if definition.language == FunctionLanguage::Python {
        PYTHON_MEMORY
    } else {
        JAVASCRIPT_MEMORY
    };
    definition.memory_bytes = default;
    for (name, value) in options {
        match name.as_str() {
            "timeout" => {
                let millis = Some(duration(name, value)?.as_millis() as u64)
                    .filter(|millis| *millis <= MAX_TIMEOUT_MS);
                definition.timeout_ms =
                    millis.ok_or_else(|| invalid_option(name, value, "at most 1 hour"))?;
            }
            "memory_limit" if !is_link => {
                let bytes = size(value).filter(|bytes| (least..=most).contains(bytes));
                let expected = || format!("a size from {}MB to {}GB", least >> 20, most >> 30);
                definition.memory_bytes =
                    bytes.ok_or_else(|| invalid_option(name, value, &expected()))?;
            }
            "batch" if !is_link && takes_batches => {
                definition.is_batched =
                    parse_bool(value).map_err(|_| invalid_option(name, value, "true or false"))?;
            }
            // RisingWave's name for what every server's function does here.
            "always_retry_on_network_error" if is_link && parse_bool(value).unwrap_or(false) => {}
            _ => {
                return Err(Error::unsupported(format!(
                    "option \"{name}\" is not supported for this function"
                ))
                .with_hint(
                    "The options are timeout; memory_limit in JavaScript and Python; and batch \
                     for their scalar functions with arguments.",
                ));
            }
        }
    }
    Ok(())
}

fn check_privileges(binder: &Binder<'_>, definition: &ProceduralDef) -> Result<()> {
    let what = match definition.language {
        _ if binder.context.catalog.is_superuser(binder.context.user) => return Ok(()),
        FunctionLanguage::JavaScript if definition.memory_bytes <= UNPRIVILEGED_MEMORY => {
            return Ok(());
        }
        FunctionLanguage::JavaScript => {
            format!("a memory_limit above {}MB", UNPRIVILEGED_MEMORY >> 20)
        }
        FunctionLanguage::Python => "language python".to_owned(),
        FunctionLanguage::Link(_) => "USING LINK".to_owned(),
    };
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied for {what}"))
        .with_hint("Only superusers may use it."))
}

pub(crate) fn bind_create(binder: &Binder<'_>, tree: &FunctionTree) -> Result<BoundStatement> {
    let name = binder.qualified(&tree.name)?.name;
    let FunctionSignature { arguments, returns, identities } =
        declared_signature(binder, &name, &tree.arguments, tree.returns.as_ref())?;
    let is_scalar = matches!(returns, FunctionReturns::Value(_));
    let is_user_defined = |of: &TypeIdentity| matches!(of, TypeIdentity::User(_));
    if !is_scalar && identities.iter().skip(arguments.len()).any(is_user_defined) {
        return Err(Error::unsupported(
            "only a function in SQL can return a set with a user-defined type",
        ));
    }
    if tree.is_aggregate && !is_scalar {
        return Err(invalid_definition("an aggregate cannot return a set"));
    }
    let mut definition = ProceduralDef {
        language: language(tree)?,
        volatility: tree.volatility.unwrap_or(FunctionVolatility::Volatile),
        is_aggregate: tree.is_aggregate,
        is_batched: false,
        timeout_ms: DEFAULT_TIMEOUT_MS,
        memory_bytes: 0,
        revision: 0,
    };
    apply_options(
        &mut definition,
        &tree.options.clone().unwrap_or_default(),
        is_scalar && !tree.is_aggregate && !arguments.is_empty(),
    )?;
    check_privileges(binder, &definition)?;
    let body = tree.body.clone().or(tree.link.as_ref().map(|_| name.clone()));
    let body = body.ok_or_else(|| invalid_definition("no function body specified"))?;
    let function = FunctionDef {
        needs_schema: false,
        identities,
        name,
        arguments,
        returns,
        body,
        strict: tree.strict == Some(true),
        procedural: Some(definition),
    };
    functions::create(binder, &tree.name, function, tree.or_replace, tree.if_not_exists)
}
