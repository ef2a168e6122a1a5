//! Error conversion to and from DataFusion.

use datafusion::error::DataFusionError;
use eddyline_types::Error;

pub use eddyline_expr::errors::from_datafusion;

/// Wraps an error for DataFusion. [`from_datafusion`] unwraps it unchanged.
pub fn into_datafusion(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
