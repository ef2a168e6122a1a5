//! `numeric` as releases up to cabf067 computed it, with 38 digits on each side of the point. Only
//! their stored plans call this.
//!
//! A view retracts a row by computing it again, so these results must not change, not even in the
//! last digit.

pub(crate) mod arithmetic;
pub(crate) mod functions;
