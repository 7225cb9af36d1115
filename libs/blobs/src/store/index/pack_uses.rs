//! The last uses of a pack's chunks, in at most three bits per chunk.

use super::UseTime;

const GROUPS_MAX: usize = 3;
/// Uses within the same period of this length share a group.
const PERIOD_NANOSECONDS: u64 = 600_000_000_000;

/// Groups of chunks, each a time followed by a bitmap of positions in the pack.
///
/// A chunk's time may be later than its last use, but never earlier. A chunk that was not used has
/// none, so that garbage is collected however often the chunks beside it are read.
#[derive(Debug, Default)]
pub(super) struct PackUses(Box<[u64]>);

impl PackUses {
    pub(super) fn record(&mut self, chunk_count: u32, position: u16, time: UseTime) {
        let (group_len, word, bit) = layout(chunk_count, position);
        for group in self.0.chunks_mut(group_len) {
            if group[0] / PERIOD_NANOSECONDS == time.0 / PERIOD_NANOSECONDS {
                group[0] = group[0].max(time.0);
                group[word] |= bit;
                return;
            }
        }

        let mut new_group = vec![0; group_len];
        (new_group[0], new_group[word]) = (time.0, bit);
        let mut groups: Vec<Vec<u64>> = self.0.chunks(group_len).map(<[u64]>::to_vec).collect();
        groups.push(new_group);
        groups.sort();

        // Merge the closest two, and of equal pairs the latest. An old group then keeps its time, so
        // that its chunks leave the grace period.
        if groups.len() > GROUPS_MAX
            && let Some(i) = (0..GROUPS_MAX).rev().min_by_key(|i| groups[i + 1][0] - groups[*i][0])
        {
            let earlier = groups.remove(i);
            groups[i].iter_mut().zip(earlier).skip(1).for_each(|(later, bits)| *later |= bits);
        }
        self.0 = groups.concat().into();
    }

    pub(super) fn last_use(&self, chunk_count: u32, position: u16) -> UseTime {
        let (group_len, word, bit) = layout(chunk_count, position);
        let groups = self.0.chunks(group_len).filter(|group| group[word] & bit != 0);
        UseTime(groups.map(|group| group[0]).max().unwrap_or(0))
    }
}

/// Returns the length of a group, and the word and bit of `position` in it.
fn layout(chunk_count: u32, position: u16) -> (usize, usize, u64) {
    let words = chunk_count.div_ceil(64).max(1) as usize;
    (1 + words, 1 + usize::from(position / 64) % words, 1 << (position % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_use_is_forgotten_and_a_busy_chunk_does_not_protect_the_others() {
        let hour = |count: u64| UseTime(count * 6 * PERIOD_NANOSECONDS);
        let mut uses = PackUses::default();
        uses.record(180, 179, hour(1));
        for count in 2..100 {
            uses.record(180, 178, hour(count));
            assert_eq!(uses.last_use(180, 178), hour(count));
        }
        assert!((hour(1)..hour(4)).contains(&uses.last_use(180, 179)));
        assert_eq!((uses.last_use(180, 177), uses.0.len()), (hour(0), 12));
    }
}
