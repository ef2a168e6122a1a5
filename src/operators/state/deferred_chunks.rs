//! Defers chunks with non-resident keys, so that their state is read in one batch, in key order.

use eddyline_types::Chunk;

/// Deferred rows that trigger a read.
const ROWS: usize = 1 << 18;
/// Deferred bytes that trigger a read, unless the memory limit is small.
const BYTES: usize = 32 << 20;

/// Chunks that wait for their state to be loaded.
#[derive(Default)]
pub struct DeferredChunks {
    /// Each chunk with its input port.
    chunks: Vec<(usize, Chunk)>,
    rows: usize,
    bytes: usize,
    closing: bool,
}

impl DeferredChunks {
    /// Defers a chunk.
    pub fn push(&mut self, port: usize, chunk: Chunk) {
        self.rows += chunk.num_rows();
        self.bytes += chunk.size_bytes();
        self.chunks.push((port, chunk));
    }

    /// Makes the chunks due because a barrier arrived.
    pub fn close(&mut self) {
        self.closing = !self.chunks.is_empty();
    }

    /// Whether their state should be read now.
    pub fn is_due(&self) -> bool {
        self.closing
            || self.rows >= ROWS
            || self.bytes >= BYTES.min(crate::process_memory_limit() / 32)
    }

    /// The deferred chunks with their ports.
    pub fn chunks(&self) -> &[(usize, Chunk)] {
        &self.chunks
    }

    /// Takes all chunks once their state is loaded.
    pub fn take(&mut self) -> Vec<(usize, Chunk)> {
        std::mem::take(self).chunks
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }
}
