//! Full-text search as PostgreSQL does it. `tests/text_search` compares the two.
//!
//! Reading order: `tokens` splits a text, `config` makes lexemes of the tokens, `queries` parses
//! what users type, `matching` is `@@`, and `rank` and `headline` present the matches.

mod config;
mod headline;
mod matching;
mod queries;
mod rank;
mod tokens;

pub use config::{DEFAULT_CONFIG, DocumentBuilder, TextSearchConfig};
pub use headline::{HeadlineOptions, headline};
pub use matching::QueryMatcher;
pub use queries::{phrase_query, plain_query, to_query, web_query};
pub use rank::{DEFAULT_WEIGHTS, cover_density_rank, frequency_rank};
