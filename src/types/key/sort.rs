//! Sorts encoded keys.

use crate::Result;
use arrow::array::{Array, BinaryArray, UInt32Array};
use arrow::buffer::{Buffer, OffsetBuffer};

/// Keys in ascending order.
#[derive(Debug, Default)]
pub struct KeyOrder {
    /// Positions; equal keys stay in their order.
    pub rows: Vec<u32>,
    /// For each of `rows` whether its key equals the one before; `None`: all keys differ.
    pub repeats: Option<Vec<bool>>,
}

impl KeyOrder {
    /// Whether the key of `rows[i]` equals that of `rows[i - 1]`.
    pub fn repeats(&self, i: usize) -> bool {
        self.repeats.as_ref().is_some_and(|r| r[i])
    }

    /// From numbers whose low 32 bits are the row.
    fn of_packed(sorted: &[u128], same: impl Fn(&[u128]) -> bool) -> Self {
        let repeats = sorted
            .windows(2)
            .any(&same)
            .then(|| std::iter::once(false).chain(sorted.windows(2).map(&same)).collect());
        KeyOrder { rows: sorted.iter().map(|packed| *packed as u32).collect(), repeats }
    }

    fn new<T>(sorted: Vec<(T, u32)>, same: impl Fn(&(T, u32), &(T, u32)) -> bool) -> Self {
        let any = sorted.windows(2).any(|w| same(&w[0], &w[1]));
        let repeats = any.then(|| {
            (0..sorted.len()).map(|i| i > 0 && same(&sorted[i - 1], &sorted[i])).collect()
        });
        KeyOrder { rows: sorted.into_iter().map(|(_, row)| row).collect(), repeats }
    }
}

/// Maximum key length for which constant byte positions are detected.
const MAX_FIXED: usize = 64;

/// The byte positions at which keys of one length differ; `None` if lengths differ or are large.
fn varying_bytes(keys: &BinaryArray) -> Option<Vec<usize>> {
    let offsets = keys.value_offsets();
    let width = usize::try_from(offsets.get(1)? - offsets[0]).ok()?;
    if width > MAX_FIXED || !offsets.windows(2).all(|w| (w[1] - w[0]) as usize == width) {
        return None;
    }
    let values = &keys.value_data()[offsets[0] as usize..][..width * keys.len()];
    Some(if values.is_empty() { Vec::new() } else { super::varying_bytes(values, width) })
}

/// Sorts keys. Equal-length keys are compared only on the bytes that vary, which are few for
/// numbers: up to 8 bytes by radix sort, up to 16 as one integer. Other keys are compared by a
/// prefix, then in full.
pub fn key_order(keys: &BinaryArray) -> KeyOrder {
    let varying = varying_bytes(keys);
    let word = |key: &[u8], at: &[usize]| {
        at.iter().fold(0u64, |packed, i| packed << 8 | u64::from(key[*i]))
    };
    let pack = |key: &[u8], at: &[usize]| {
        u128::from(word(key, &at[..8])) << (8 * (at.len() - 8)) | u128::from(word(key, &at[8..]))
    };
    match varying {
        Some(at) if at.len() <= 8 => {
            let packed = (0..keys.len()).map(|i| (word(keys.value(i), &at), i as u32)).collect();
            KeyOrder::new(radix_sort(packed, at.len()), |a, b| a.0 == b.0)
        }
        Some(at) if at.len() <= 12 => {
            let packed =
                (0..keys.len()).map(|i| pack(keys.value(i), &at) << 32 | i as u128).collect();
            KeyOrder::of_packed(&bucket_sort(packed, 8 * at.len() as u32 + 24), |pair| {
                pair[0] >> 32 == pair[1] >> 32
            })
        }
        Some(at) if at.len() <= 16 => {
            let mut packed: Vec<(u128, u32)> =
                (0..keys.len()).map(|i| (pack(keys.value(i), &at), i as u32)).collect();
            packed.sort_unstable();
            KeyOrder::new(packed, |a, b| a.0 == b.0)
        }
        Some(at) => {
            let packed =
                (0..keys.len()).map(|i| pack(keys.value(i), &at[..12]) << 32 | i as u128).collect();
            let mut sorted = bucket_sort(packed, 120);
            let whole = |packed: &u128| keys.value(*packed as u32 as usize);
            sorted.chunk_by_mut(|a, b| a >> 32 == b >> 32).for_each(|ties| ties.sort_by_key(whole));
            KeyOrder::of_packed(&sorted, |pair| {
                pair[0] >> 32 == pair[1] >> 32 && whole(&pair[0]) == whole(&pair[1])
            })
        }
        None => {
            let prefix = |key: &[u8]| {
                let mut bytes = [0; 16];
                let n = key.len().min(16);
                bytes[..n].copy_from_slice(&key[..n]);
                u128::from_be_bytes(bytes)
            };
            let mut packed: Vec<(u128, u32)> =
                (0..keys.len()).map(|i| (prefix(keys.value(i)), i as u32)).collect();
            let whole = |row: u32| keys.value(row as usize);
            packed.sort_unstable_by(|a, b| {
                a.0.cmp(&b.0).then_with(|| whole(a.1).cmp(whole(b.1))).then(a.1.cmp(&b.1))
            });
            KeyOrder::new(packed, |a, b| a.0 == b.0 && whole(a.1) == whole(b.1))
        }
    }
}

/// Sorts numbers whose highest byte (the vnode of a table key) is at bit `shift`. Bucketing by it
/// keeps the remaining work in cache.
fn bucket_sort(mut from: Vec<u128>, shift: u32) -> Vec<u128> {
    if from.len() < 1024 || from.is_sorted() {
        from.sort_unstable();
        return from;
    }
    let (digit, mut next) = (|packed: &u128| usize::from((packed >> shift) as u8), [0usize; 256]);
    from.iter().for_each(|packed| next[digit(packed)] += 1);
    let mut sum = 0;
    next.iter_mut().for_each(|count| sum += std::mem::replace(count, sum));
    let mut to = vec![0; from.len()];
    for packed in &from {
        to[next[digit(packed)]] = *packed;
        next[digit(packed)] += 1;
    }
    to.chunk_by_mut(|a, b| digit(a) == digit(b)).for_each(<[u128]>::sort_unstable);
    to
}

/// Sorts by the lowest `bytes` bytes of the first part; stable.
fn radix_sort(mut from: Vec<(u64, u32)>, bytes: usize) -> Vec<(u64, u32)> {
    if from.is_sorted_by_key(|e| e.0) {
        return from;
    }
    if from.len() < 256 {
        from.sort_unstable();
        return from;
    }
    let mut to = vec![(0, 0); from.len()];
    if from.len() < 1 << 16 || bytes < 2 {
        radix_passes(&mut from, &mut to, 0..bytes);
        return if bytes.is_multiple_of(2) { from } else { to };
    }
    // The highest byte first, so that the other passes happen in the cache.
    radix_passes(&mut from, &mut to, bytes - 1..bytes);
    let mut start = 0;
    for bucket in to.chunk_by_mut(|a, b| (a.0 ^ b.0) >> (8 * (bytes - 1)) == 0) {
        radix_passes(bucket, &mut from[start..start + bucket.len()], 0..bytes - 1);
        start += bucket.len();
    }
    if bytes.is_multiple_of(2) { from } else { to }
}

/// Each pass moves the entries to the other slice.
fn radix_passes<'a>(
    mut from: &'a mut [(u64, u32)],
    mut to: &'a mut [(u64, u32)],
    bytes: std::ops::Range<usize>,
) {
    for byte in bytes {
        let digit = |e: &(u64, u32)| (e.0 >> (8 * byte)) as usize & 0xff;
        let mut next = [0usize; 256];
        from.iter().for_each(|e| next[digit(e)] += 1);
        let mut sum = 0;
        for n in &mut next {
            sum += std::mem::replace(n, sum);
        }
        for e in from.iter() {
            let slot = &mut next[digit(e)];
            to[*slot] = *e;
            *slot += 1;
        }
        std::mem::swap(&mut from, &mut to);
    }
}

/// Keys at the given positions.
pub fn take_keys(keys: &BinaryArray, rows: &UInt32Array) -> Result<BinaryArray> {
    /// A copy of a constant size needs no call, so the cache misses of several overlap.
    const SHORT_KEY: usize = 32;
    let (offsets, all) = (keys.value_offsets(), keys.value_data());
    let spans: Vec<_> = rows
        .values()
        .iter()
        .map(|row| (offsets[*row as usize] as u32, keys.value_length(*row as usize) as u32))
        .collect();
    let lengths = || spans.iter().map(|(_, len)| *len as usize);
    let mut bytes = Vec::with_capacity(lengths().sum::<usize>() + SHORT_KEY);
    for (rest, len) in spans.iter().map(|(start, len)| (&all[*start as usize..], *len as usize)) {
        let end = bytes.len() + len;
        match rest.first_chunk::<SHORT_KEY>().filter(|_| len <= SHORT_KEY) {
            Some(padded) => bytes.extend_from_slice(padded),
            None => bytes.extend_from_slice(&rest[..len]),
        }
        bytes.truncate(end);
    }
    Ok(BinaryArray::try_new(OffsetBuffer::from_lengths(lengths()), Buffer::from_vec(bytes), None)?)
}

/// Keys in ascending order, and the position that each had.
pub fn sorted(keys: &BinaryArray) -> Result<(BinaryArray, Vec<u32>)> {
    let order = UInt32Array::from(key_order(keys).rows);
    Ok((take_keys(keys, &order)?, order.values().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn keys_of_all_shapes_are_put_in_order() {
        let mut random = rand::rngs::SmallRng::seed_from_u64(3);
        for (most, longest, values) in [
            (2000, 1, 3u8),
            (2000, 9, 255),
            (400_000, 3, 255),
            (400_000, 4, 255),
            (3000, 15, 255),
            (3000, 15, 1),
            (2000, 22, 255),
            (300, 12, 255),
            (2000, 40, 255),
            (500, 40, 2),
            (20_000, 26, 1),
            (10, 80, 255),
            (0, 1, 1),
        ] {
            for fixed in [true, false] {
                let keys: Vec<Vec<u8>> = (0..most)
                    .map(|_| {
                        let length = if fixed { longest } else { random.random_range(0..=longest) };
                        (0..length)
                            .map(|i| if i % 3 == 1 { 7 } else { random.random_range(0..=values) })
                            .collect()
                    })
                    .collect();
                let array = BinaryArray::from_iter_values(&keys);
                let order = key_order(&array);
                let mut expected: Vec<u32> = (0..keys.len() as u32).collect();
                expected.sort_by_key(|i| &keys[*i as usize]);
                assert_eq!(order.rows, expected);
                for i in 1..keys.len() {
                    assert_eq!(
                        order.repeats(i),
                        keys[expected[i - 1] as usize] == keys[expected[i] as usize]
                    );
                }
                let taken = take_keys(&array, &UInt32Array::from(expected.clone())).unwrap();
                assert!(
                    taken
                        .iter()
                        .zip(&expected)
                        .all(|(k, i)| k == Some(keys[*i as usize].as_slice()))
                );
            }
        }
    }
}
