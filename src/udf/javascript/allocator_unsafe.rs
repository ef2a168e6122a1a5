//! The allocator of an engine, which reserves its memory in the ledger.

use eddyline_ledger::MemoryReservation;
use eddyline_types::Error;
use parking_lot::Mutex;
use rquickjs::allocator::{Allocator, RustAllocator};
use std::ptr::null_mut;
use std::sync::Arc;

/// The reservation changes in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// The header of an allocation, and its average rounding.
const OVERHEAD_BYTES: usize = 16;

/// An engine's memory, shared with the handle of its thread.
pub(super) struct EngineMemory {
    /// `None`: the engine was evicted.
    pub reservation: Mutex<Option<MemoryReservation>>,
    /// Set when the ledger refuses. A script may catch the engine's own error.
    pub refusal: Mutex<Option<Error>>,
}

pub(super) struct LedgerAllocator {
    memory: Arc<EngineMemory>,
    used: usize,
    reserved: usize,
}

impl LedgerAllocator {
    pub fn new(memory: Arc<EngineMemory>) -> Self {
        LedgerAllocator { memory, used: 0, reserved: 0 }
    }

    /// Makes the reservation fit what is used and `more`. Returns whether it does.
    fn reserve(&mut self, more: usize) -> bool {
        let wanted = self.used.saturating_add(more);
        if wanted <= self.reserved && self.reserved - wanted < 2 * STEP_BYTES {
            return true;
        }
        let bytes = wanted.saturating_add(STEP_BYTES).min(isize::MAX as usize / 2);
        let resized = self.memory.reservation.lock().as_mut().map(|held| held.resize(bytes));
        if let Some(Err(error)) = resized {
            *self.memory.refusal.lock() = Some(error);
            return false;
        }
        self.reserved = bytes;
        true
    }

    /// # Safety
    /// `pointer` is null, or a live allocation of [`RustAllocator`].
    #[allow(unsafe_code)]
    unsafe fn size_of(pointer: *mut u8) -> usize {
        if pointer.is_null() {
            return 0;
        }
        // SAFETY: by this function's contract.
        OVERHEAD_BYTES + unsafe { RustAllocator::usable_size(pointer) }
    }

    #[allow(unsafe_code)]
    fn allocate(&mut self, size: usize, allocate: impl FnOnce() -> *mut u8) -> *mut u8 {
        let pointer = if self.reserve(size) { allocate() } else { null_mut() };
        // SAFETY: both callers allocate with `RustAllocator`.
        self.used += unsafe { Self::size_of(pointer) };
        pointer
    }
}

// SAFETY: every pointer is null or comes from `RustAllocator`, which also resizes and frees it.
#[allow(unsafe_code)]
unsafe impl Allocator for LedgerAllocator {
    fn alloc(&mut self, size: usize) -> *mut u8 {
        self.allocate(size, || RustAllocator.alloc(size))
    }

    fn calloc(&mut self, count: usize, size: usize) -> *mut u8 {
        let Some(bytes) = count.checked_mul(size) else { return null_mut() };
        self.allocate(bytes, || RustAllocator.calloc(count, size))
    }

    unsafe fn dealloc(&mut self, pointer: *mut u8) {
        // SAFETY: the caller passes an allocation of this allocator.
        unsafe {
            self.used -= Self::size_of(pointer);
            RustAllocator.dealloc(pointer);
        }
        if self.used < self.reserved {
            self.reserve(0);
        }
    }

    unsafe fn realloc(&mut self, pointer: *mut u8, size: usize) -> *mut u8 {
        // SAFETY: the caller passes an allocation of this allocator, which stays valid on failure.
        unsafe {
            let before = Self::size_of(pointer);
            let fits = self.reserve(size.saturating_sub(before));
            let moved = if fits { RustAllocator.realloc(pointer, size) } else { null_mut() };
            if !moved.is_null() {
                self.used = self.used - before + Self::size_of(moved);
            }
            moved
        }
    }

    unsafe fn usable_size(pointer: *mut u8) -> usize {
        // SAFETY: the caller passes an allocation of this allocator.
        unsafe { RustAllocator::usable_size(pointer) }
    }
}
