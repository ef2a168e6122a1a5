//! The placeholder of `openai_chat()` in logical plans. Planners extract its calls from
//! expressions, so it is never evaluated.

use super::types::ArgType;
use super::{Overload, ResultType};
use eddyline_types::Error;

/// Its name in SQL.
pub const CHAT: &str = "openai_chat";
/// What the binder makes of it. The arguments are a NULL of the result type, that type's encoded
/// definition, the options and the prompt.
pub const BOUND_CHAT: &str = "eddy_openai_chat";

pub(super) fn all() -> Vec<Overload> {
    vec![Overload {
        name: BOUND_CHAT,
        args: &[ArgType::Any, ArgType::Bytea, ArgType::Jsonb, ArgType::Text],
        variadic: false,
        returns: ResultType::Like,
        kernel: |_| {
            Err(Error::unsupported("openai_chat() is not supported here").with_hint(
                "Call it in the select list of a materialized view or sink, or in a SELECT with a \
                 constant or a parameter as its prompt.",
            ))
        },
    }]
}
