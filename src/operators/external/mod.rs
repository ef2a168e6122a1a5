//! Functions that another process computes. An operator puts its calls into a [`queue`], which a
//! task of the shard serves. [`deferred`] is the operator that does not wait for the results, and
//! [`usage`] what its calls have used of their budget.

pub mod deferred;
pub mod queue;
pub mod usage;
