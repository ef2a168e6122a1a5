//! The values of one group in order, each with its signed count: a B-tree whose nodes know the sum
//! and the largest of their positive counts.
//!
//! Most groups have one or two values and need one short leaf. Full nodes are split and empty nodes
//! are removed.

use super::value::OrderedValue;
use eddyline_types::{Error, Result};

/// Most entries of a node.
const FANOUT: usize = 32;

/// An order-statistic B-tree from values to signed counts.
pub enum OrderedCounts {
    Leaf(Vec<(OrderedValue, i64)>),
    Inner(Vec<CountSubtree>),
}

/// A child of an inner node.
pub struct CountSubtree {
    /// Separator key: greater than all values of the previous child. Except in the first child,
    /// also a lower bound of this one.
    low: OrderedValue,
    total: i64,
    most: i64,
    node: OrderedCounts,
}

impl Default for OrderedCounts {
    fn default() -> Self {
        OrderedCounts::Leaf(Vec::new())
    }
}

impl CountSubtree {
    fn new(node: OrderedCounts) -> Self {
        let low = match &node {
            OrderedCounts::Leaf(entries) => entries[0].0.clone(),
            OrderedCounts::Inner(children) => children[0].low.clone(),
        };
        CountSubtree { low, total: node.total(), most: node.most(), node }
    }
}

fn child_of(children: &[CountSubtree], value: &OrderedValue) -> usize {
    children[1..].partition_point(|child| child.low <= *value)
}

/// The first or last item that passes a test.
fn first_or_last<T>(items: &[T], is_last: bool, test: impl Fn(&&T) -> bool) -> Option<&T> {
    if is_last { items.iter().rfind(test) } else { items.iter().find(test) }
}

impl OrderedCounts {
    /// Adds to a value's count; returns the counts before and after. `weight` is not 0.
    pub fn add(&mut self, value: &OrderedValue, weight: i64) -> Result<(i64, i64)> {
        let counts = self.add_below(value, weight)?;
        if let Some(upper) = self.split() {
            *self = OrderedCounts::Inner(vec![CountSubtree::new(std::mem::take(self)), upper]);
        } else if self.is_empty() {
            *self = OrderedCounts::default();
        }
        Ok(counts)
    }

    fn add_below(&mut self, value: &OrderedValue, weight: i64) -> Result<(i64, i64)> {
        match self {
            OrderedCounts::Leaf(entries) => {
                match entries.binary_search_by(|(other, _)| other.cmp(value)) {
                    Ok(at) => {
                        let old = entries[at].1;
                        entries[at].1 = old
                            .checked_add(weight)
                            .ok_or_else(|| Error::internal("weight overflow"))?;
                        if entries[at].1 == 0 {
                            entries.remove(at);
                        }
                        Ok((old, old + weight))
                    }
                    Err(at) => {
                        if entries.len() == entries.capacity() {
                            entries.reserve_exact(entries.len().clamp(1, 8));
                        }
                        entries.insert(at, (value.clone(), weight));
                        Ok((0, weight))
                    }
                }
            }
            OrderedCounts::Inner(children) => {
                let at = child_of(children, value);
                let child = &mut children[at];
                let (old, new) = child.node.add_below(value, weight)?;
                child.total = child.total.wrapping_add(new.max(0) - old.max(0));
                child.most = if new < old && old == child.most {
                    child.node.most()
                } else {
                    child.most.max(new)
                };
                if let Some(upper) = child.node.split() {
                    (child.total, child.most) = (child.node.total(), child.node.most());
                    children.insert(at + 1, upper);
                } else if child.node.is_empty() {
                    children.remove(at);
                }
                Ok((old, new))
            }
        }
    }

    /// Takes the upper half off a node that is too full.
    fn split(&mut self) -> Option<CountSubtree> {
        fn upper_half<T>(items: &mut Vec<T>) -> Option<Vec<T>> {
            let upper = (items.len() > FANOUT).then(|| items.split_off(FANOUT / 2))?;
            items.shrink_to_fit();
            Some(upper)
        }
        Some(CountSubtree::new(match self {
            OrderedCounts::Leaf(entries) => OrderedCounts::Leaf(upper_half(entries)?),
            OrderedCounts::Inner(children) => OrderedCounts::Inner(upper_half(children)?),
        }))
    }

    /// The count of a value.
    pub fn get(&self, value: &OrderedValue) -> i64 {
        match self {
            OrderedCounts::Leaf(entries) => entries
                .binary_search_by(|(other, _)| other.cmp(value))
                .map_or(0, |at| entries[at].1),
            OrderedCounts::Inner(children) => children[child_of(children, value)].node.get(value),
        }
    }

    /// The sum of the positive counts.
    pub fn total(&self) -> i64 {
        match self {
            OrderedCounts::Leaf(entries) => {
                entries.iter().map(|entry| entry.1.max(0)).fold(0, i64::wrapping_add)
            }
            OrderedCounts::Inner(children) => {
                children.iter().map(|child| child.total).fold(0, i64::wrapping_add)
            }
        }
    }

    /// The largest count, or 0.
    fn most(&self) -> i64 {
        match self {
            OrderedCounts::Leaf(entries) => entries.iter().map(|entry| entry.1).fold(0, i64::max),
            OrderedCounts::Inner(children) => {
                children.iter().map(|child| child.most).fold(0, i64::max)
            }
        }
    }

    /// The smallest or largest value whose count is at least `count`.
    fn outermost(&self, count: i64, is_largest: bool) -> Option<&OrderedValue> {
        match self {
            OrderedCounts::Leaf(entries) => {
                first_or_last(entries, is_largest, |entry| entry.1 >= count).map(|entry| &entry.0)
            }
            OrderedCounts::Inner(children) => {
                first_or_last(children, is_largest, |child| child.most >= count)?
                    .node
                    .outermost(count, is_largest)
            }
        }
    }

    /// The smallest or largest value whose count is positive.
    pub fn extreme(&self, is_largest: bool) -> Option<&OrderedValue> {
        self.outermost(1, is_largest)
    }

    /// The smallest or largest of the most frequent values.
    pub fn mode(&self, is_largest: bool) -> Option<&OrderedValue> {
        self.outermost(self.most().max(1), is_largest)
    }

    /// The value that has `rank` others before it, repeats included.
    pub fn nth(&self, mut rank: i64) -> Option<&OrderedValue> {
        let mut holds = |count: i64| {
            let is_here = rank < count;
            rank -= if is_here { 0 } else { count };
            is_here
        };
        match self {
            OrderedCounts::Leaf(entries) => {
                entries.iter().find(|entry| holds(entry.1.max(0))).map(|entry| &entry.0)
            }
            OrderedCounts::Inner(children) => {
                children.iter().find(|child| holds(child.total))?.node.nth(rank)
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        match self {
            OrderedCounts::Leaf(entries) => entries.is_empty(),
            OrderedCounts::Inner(children) => children.is_empty(),
        }
    }

    /// Bytes per value, including its share of spare capacity and inner nodes.
    pub fn entry_bytes(value: &OrderedValue) -> usize {
        size_of::<(OrderedValue, i64)>() * 4 / 3 + value.heap_bytes()
    }

    /// The sum of [`OrderedCounts::entry_bytes`].
    pub fn memory_bytes(&self) -> usize {
        match self {
            OrderedCounts::Leaf(entries) => {
                entries.iter().map(|entry| Self::entry_bytes(&entry.0)).sum()
            }
            OrderedCounts::Inner(children) => {
                children.iter().map(|child| child.node.memory_bytes()).sum()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::RngExt;
    use std::collections::BTreeMap;

    #[test]
    fn counts_are_those_of_a_map_however_many_values_there_are() {
        let mut random = eddyline_env::random::seeded(5);
        for many in [1, 5, 200, 3000] {
            let (mut counts, mut model) = (OrderedCounts::default(), BTreeMap::<i128, i64>::new());
            for _ in 0..3000 {
                let (value, weight) =
                    (random.random_range(0..many), random.random_range(-2..=2i64));
                if weight == 0 {
                    continue;
                }
                let old = model.get(&value).copied().unwrap_or(0);
                assert_eq!(
                    counts.add(&OrderedValue::Fixed(value), weight).unwrap(),
                    (old, old + weight)
                );
                model.insert(value, old + weight);
                model.retain(|_, count| *count != 0);
                assert_eq!(counts.get(&OrderedValue::Fixed(value)), old + weight);
                assert_eq!(counts.is_empty(), model.is_empty());
                let positive = || {
                    model
                        .iter()
                        .filter(|(_, count)| **count > 0)
                        .map(|(value, _)| OrderedValue::Fixed(*value))
                };
                assert_eq!(counts.extreme(false).cloned(), positive().next());
                assert_eq!(counts.extreme(true).cloned(), positive().next_back());
                let all: Vec<i128> = model
                    .iter()
                    .flat_map(|(value, count)| {
                        std::iter::repeat_n(*value, (*count).max(0) as usize)
                    })
                    .collect();
                let rank = random.random_range(0..=all.len());
                assert_eq!(counts.total(), all.len() as i64);
                assert_eq!(
                    counts.nth(rank as i64).cloned(),
                    all.get(rank).copied().map(OrderedValue::Fixed)
                );
                let runs = || all.chunk_by(|a, b| a == b);
                assert_eq!(
                    counts.mode(true).cloned(),
                    runs().max_by_key(|run| run.len()).map(|run| OrderedValue::Fixed(run[0]))
                );
                assert_eq!(
                    counts.mode(false).cloned(),
                    runs().rev().max_by_key(|run| run.len()).map(|run| OrderedValue::Fixed(run[0]))
                );
            }
        }
    }
}
