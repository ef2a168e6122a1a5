//! Sequence values, reserved from meta in blocks so that not every row waits for the Raft log.

use crate::commit_conditions::CommitConditions;
use crate::meta_client::MetaClient;
use crate::session_catalog::SessionCatalog;
use async_trait::async_trait;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::sequences::SequenceAllocator;
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The usual block size: the number of values that PostgreSQL may skip after a crash.
const BLOCK: u64 = 32;
/// A block leaves room for this many more, so that no frontend holds much of a small range.
const BLOCKS_LEFT: u64 = 64;
/// Maximum attempts under concurrent updates.
const ATTEMPTS: usize = 1000;

/// The unused values of a block.
#[derive(Default)]
struct CachedSequenceBlock {
    next: i64,
    left: u64,
    increment: i64,
    /// The sequence's version when it was reserved.
    version: u64,
}

/// The blocks that this frontend has reserved.
pub struct SequenceCache {
    coordinator: Arc<dyn MetaClient>,
    open: Mutex<BTreeMap<ObjectId, Arc<tokio::sync::Mutex<CachedSequenceBlock>>>>,
}

fn find(catalog: &Catalog, id: ObjectId) -> Result<(&Arc<Relation>, &Sequence)> {
    let found = catalog.relations.get(&id).and_then(|r| Some((r, r.sequence()?)));
    found.ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, "the sequence was dropped concurrently")
    })
}

fn sequence_exhausted(relation: &Relation, sequence: &Sequence) -> Error {
    let (end, value) =
        if sequence.increment > 0 { ("maximum", sequence.max) } else { ("minimum", sequence.min) };
    Error::user(
        SqlState("2200H"),
        format!("nextval: reached {end} value of sequence \"{}\" ({value})", relation.name),
    )
}

fn block_size(sequence: &Sequence) -> u64 {
    let end = if sequence.increment > 0 { sequence.max } else { sequence.min };
    let left =
        sequence.next.map_or(0, |next| next.abs_diff(end) / sequence.increment.unsigned_abs());
    BLOCK.min(left / BLOCKS_LEFT).max(sequence.cache as u64)
}

/// The warning for a CACHE that promises more order than the frontends of a cluster give.
pub(crate) fn ignored_cache(cache: i64) -> Option<String> {
    (cache < BLOCK as i64).then(|| {
        format!(
            "CACHE {cache} is ignored: each frontend reserves {BLOCK} values at a time, so values from different frontends are not in order"
        )
    })
}

impl SequenceCache {
    pub fn new(coordinator: Arc<dyn MetaClient>) -> Self {
        SequenceCache { coordinator, open: Mutex::default() }
    }

    fn block(&self, sequence: ObjectId) -> Arc<tokio::sync::Mutex<CachedSequenceBlock>> {
        self.open.lock().entry(sequence).or_default().clone()
    }

    /// Discards the cached block of an altered sequence.
    pub fn forget(&self, sequence: ObjectId) {
        self.open.lock().remove(&sequence);
    }

    /// The last value, and whether it was given out. What other frontends have reserved counts as
    /// given.
    pub fn position(&self, catalog: &Catalog, id: ObjectId) -> Result<(i64, bool)> {
        let (_, sequence) = find(catalog, id)?;
        let Some(reserved) = sequence.next else {
            return Ok((if sequence.increment > 0 { sequence.max } else { sequence.min }, true));
        };
        let is_newest = |open: &CachedSequenceBlock| {
            open.left > 0
                && open.version == sequence.version
                && open.next.wrapping_add(open.increment.wrapping_mul(open.left as i64)) == reserved
        };
        let next = self
            .block(id)
            .try_lock()
            .ok()
            .filter(|open| is_newest(open))
            .map_or(reserved, |open| open.next);
        Ok(if sequence.is_called {
            (next.saturating_sub(sequence.increment), true)
        } else {
            (next, false)
        })
    }

    /// Updates a sequence, retrying on conflict.
    async fn change<T>(
        &self,
        id: ObjectId,
        change: impl Fn(&Relation, &mut Sequence) -> Result<T>,
    ) -> Result<(T, Sequence)> {
        for _ in 0..ATTEMPTS {
            let catalog = self.coordinator.catalog();
            let (relation, from) = find(&catalog, id)?;
            let mut to = from.clone();
            let done = change(relation, &mut to)?;
            let change = CatalogChange::SetSequence {
                relation: id,
                from: Box::new(from.clone()),
                to: Box::new(to),
            };
            match self.coordinator.change_catalog(change).await {
                Err(e) if e.kind() == ErrorKind::Conflict => {}
                answer => return answer.map(|()| (done, from.clone())),
            }
        }
        Err(Error::new(
            ErrorKind::Conflict,
            SqlState::SERIALIZATION_FAILURE,
            "could not advance sequence due to concurrent updates",
        ))
    }
}

impl SequenceCache {
    /// The next numbers, and the sequence's version when the first was reserved.
    async fn take(&self, sequence: ObjectId, count: usize) -> Result<(Vec<i64>, u64)> {
        if !self.coordinator.is_current() {
            self.coordinator.synchronize().await?;
        }
        let block = self.block(sequence);
        let mut open = block.lock().await;
        let version = find(&self.coordinator.catalog(), sequence)?.1.version;
        if open.version != version {
            open.left = 0;
        }
        let mut numbers = Vec::with_capacity(count);
        loop {
            let given = open.left.min((count - numbers.len()) as u64);
            for _ in 0..given {
                numbers.push(open.next);
                // A value that wraps is past the block's end and never used.
                open.next = open.next.wrapping_add(open.increment);
            }
            open.left -= given;
            let missing = (count - numbers.len()) as u64;
            if missing == 0 {
                return Ok((numbers, version));
            }
            let (taken, Sequence { increment, version, .. }) = self
                .change(sequence, |relation, s| {
                    s.take(missing.max(block_size(s)))
                        .ok_or_else(|| sequence_exhausted(relation, s))
                })
                .await?;
            *open =
                CachedSequenceBlock { next: taken.first, left: taken.count, increment, version };
        }
    }

    async fn set(&self, sequence: ObjectId, value: i64, is_called: bool) -> Result<()> {
        let block = self.block(sequence);
        let mut open = block.lock().await;
        let change = |relation: &Relation, s: &mut Sequence| {
            s.succeed(&s.clone(), &self.coordinator.catalog());
            set(relation, s, value, is_called)
        };
        self.change(sequence, change).await?;
        open.left = 0;
        self.coordinator.publish().await;
        Ok(())
    }
}

fn set(relation: &Relation, sequence: &mut Sequence, value: i64, is_called: bool) -> Result<()> {
    let Sequence { min, max, .. } = *sequence;
    if !(min..=max).contains(&value) {
        let message = format!(
            "setval: value {value} is out of bounds for sequence \"{}\" ({min}..{max})",
            relation.name
        );
        return Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, message));
    }
    sequence.set(value, is_called);
    Ok(())
}

/// Allocates from the shared cache, or from the session's catalog if its transaction has altered
/// the sequence.
pub(crate) struct SessionSequenceAllocator {
    pub catalog: Arc<SessionCatalog>,
    pub sequence_cache: Arc<SequenceCache>,
    pub conditions: Arc<CommitConditions>,
}

impl SessionSequenceAllocator {
    fn change<T>(
        &self,
        id: ObjectId,
        change: impl FnOnce(&Relation, &mut Sequence) -> Result<T>,
    ) -> Option<Result<T>> {
        self.catalog.advance(id, |catalog| {
            let (relation, from) = find(catalog, id)?;
            let mut to = from.clone();
            change(relation, &mut to).map(|result| (from.clone(), to, result))
        })
    }
}

#[async_trait]
impl SequenceAllocator for SessionSequenceAllocator {
    async fn take(&self, sequence: ObjectId, count: usize) -> Result<Vec<i64>> {
        let next = |relation: &Relation, s: &mut Sequence| {
            s.take(1).map(|taken| taken.first).ok_or_else(|| sequence_exhausted(relation, s))
        };
        match self.change(sequence, |relation, s| (0..count).map(|_| next(relation, s)).collect()) {
            Some(own) => own,
            None => {
                let (numbers, version) = self.sequence_cache.take(sequence, count).await?;
                self.conditions.note_sequence(sequence, version);
                Ok(numbers)
            }
        }
    }

    async fn set(&self, sequence: ObjectId, value: i64, is_called: bool) -> Result<()> {
        match self.change(sequence, |relation, s| set(relation, s, value, is_called)) {
            Some(own) => own,
            None => {
                self.conditions.forget_sequence(sequence);
                self.sequence_cache.set(sequence, value, is_called).await
            }
        }
    }
}
