//! What all readers and writers of Parquet files share.

mod encoder;
mod footer;

pub use encoder::ParquetEncoder;
pub use footer::{reader_metadata, row_bytes};
