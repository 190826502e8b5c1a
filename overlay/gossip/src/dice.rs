//! A random number generator. The same seed gives the same numbers.

/// SplitMix64 (Steele, Lea, Flood 2014). It is fast, and good enough to choose members.
#[derive(Clone, Debug)]
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a number below `bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // Use the high half of the product. This needs no division, and the bias is negligible.
        ((u128::from(self.roll()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a position in a list of this length; 0 if the list is empty.
    pub fn place(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Shuffles a list (Fisher-Yates).
    pub fn shuffle<T>(&mut self, list: &mut [T]) {
        for last in (1..list.len()).rev() {
            list.swap(last, self.place(last + 1));
        }
    }
}

/// Mixes the bits of a number.
pub fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_indexes_cover_the_range_and_stay_within_it() {
        let mut dice = Dice::new(7);
        let mut seen = [0; 5];
        for _ in 0..1_000 {
            seen[dice.place(5)] += 1;
        }
        assert!(seen.iter().all(|n| *n > 150), "{seen:?}");
        assert_eq!(dice.place(0), 0);
    }

    #[test]
    fn a_shuffle_keeps_all_items_and_the_seed_determines_the_order() {
        let deal = |seed| {
            let mut cards: Vec<u32> = (0..52).collect();
            Dice::new(seed).shuffle(&mut cards);
            cards
        };
        assert_eq!(deal(1), deal(1));
        assert_ne!(deal(1), deal(2));
        let mut sorted = deal(1);
        sorted.sort_unstable();
        assert_eq!(sorted, (0..52).collect::<Vec<_>>());
    }
}
