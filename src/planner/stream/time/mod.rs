//! Planning with time.
//!
//! [`monotone`] finds the expressions that carry a watermark, [`frames`] how far window functions
//! reach, and [`bounds`] the watermark of every column and the state that it cleans. [`inputs`]
//! plans where watermarks start, [`filter`] dynamic filters and EMIT ON WINDOW CLOSE, [`temporal`]
//! temporal joins.

pub(crate) mod bounds;
pub(super) mod clock_rewrites;
pub(crate) mod filter;
pub(crate) mod frames;
pub(crate) mod inputs;
pub(crate) mod join_bounds;
pub(crate) mod monotone;
pub(crate) mod temporal;
